//! Applies log entries: dispatches each command, remembers its answer and updates the hashes.

use super::rows::{Answer, ApplyVersionsRow, RootHash, VoterPolicyRow, field, row_key};
use super::{IDS_PER_ENTRY, Judged, Root, done, first_id_at, replicas, topology};
use crate::txn::Txn;
use crate::{CatalogError, View, Writes};
use ashlar_types::{
    ApplyVersions, Epoch, NodeId, RangeId, RootBatch, RootCommand, RootOp, RootOutcome,
    RootRefusal, SCALE_VERSIONS, SessionId, UNDO_VERSIONS, encode,
};

/// How many answers are remembered: minutes of the root's traffic.
const ANSWERS_KEPT: usize = 4096;

impl Root {
    /// Applies one entry. Returns each command's outcome, and the rows to write in one batch with
    /// the caller's rows under [`crate::system_key`]. Drop the root after an error.
    pub fn apply(
        &mut self,
        view: &dyn View,
        index: u64,
        batch: &RootBatch,
    ) -> Result<(Vec<RootOutcome>, Writes), CatalogError> {
        let mut txn = Txn::new(view);
        let (state, epoch) = (self.topology_state(), self.map.epoch);
        let mut outcomes = Vec::with_capacity(batch.commands.len());
        for (position, command) in (0_u64..).zip(&batch.commands) {
            // An id that is never used twice: the caller proposes far fewer commands an entry than this.
            let id = first_id_at(index).saturating_add(position);
            let outcome = if position < IDS_PER_ENTRY {
                self.command(&mut txn, id, command)
            } else {
                RootOutcome::Refused(RootRefusal::NoSuchRange)
            };
            outcomes.push(outcome);
            self.check_known()?;
        }
        self.head.map_epoch = self.map.epoch;
        self.head.wide = self.map.wide;
        txn.put(row_key(field::HEAD, &[]), &self.head);
        let writes = self.finish(txn)?;
        self.record_changes(state, epoch, &writes);
        Ok((outcomes, writes))
    }

    /// Returns the writes, and updates the hashes.
    pub(super) fn finish(&mut self, txn: Txn<'_>) -> Result<Writes, CatalogError> {
        for (row, written) in &txn.written().0 {
            if let Some(hash) = self.partial_hash(row) {
                *hash = hash.wrapping_add(txn.hash_change(row, written.as_ref())?);
            }
        }
        let (mut writes, hash) = txn.finish(self.hash)?;
        self.hash = hash;
        writes.put(row_key(field::HASH, &[]), encode(&RootHash(hash)));
        Ok(writes)
    }

    /// The hash of the directory or of the map, if the row belongs to one of them.
    pub(super) fn partial_hash(&mut self, row: &[u8]) -> Option<&mut u128> {
        if replicas::is_of_directory(row) {
            return Some(&mut self.replicas_hash);
        }
        topology::is_of_map(row).then_some(&mut self.map_hash)
    }

    fn command(&mut self, txn: &mut Txn<'_>, id: u64, command: &RootCommand) -> RootOutcome {
        let known = self.nonces.get(&command.nonce).and_then(|order| self.answers.get(order));
        if let Some(answer) = known {
            return answer.outcome.clone();
        }
        let bootstrap = matches!(command.op, RootOp::Bootstrap { .. });
        let judged = if self.head.cluster.is_none() && !bootstrap {
            Err(RootRefusal::NotBootstrapped)
        } else {
            self.admit(&command.op).and_then(|op| self.recorded_operation(txn, id, op))
        };
        let outcome = judged.unwrap_or_else(RootOutcome::Refused);
        self.remember(txn, command.nonce, &outcome);
        outcome
    }

    /// Applies an operation, and records it for the other site and in the settings history.
    fn recorded_operation(&mut self, txn: &mut Txn<'_>, id: u64, op: &RootOp) -> Judged {
        let (op, request) = match op {
            RootOp::Attributed { time_ms, principal, op } => {
                (&**op, Some((*time_ms, principal.as_str())))
            }
            _ => (op, None),
        };
        let before =
            op.changed_setting().and_then(|(name, setting)| self.setting_before(name, setting));
        let outcome = self.operation(txn, id, op)?;
        self.journal_for_peer(txn, op);
        self.record_setting(txn, before, request);
        if let (RootOp::AdvanceTime { .. }, Some((time_ms, _))) = (op, request) {
            self.setting_logs.date_starts(txn, time_ms);
        }
        Ok(outcome)
    }

    fn remember(&mut self, txn: &mut Txn<'_>, nonce: u128, outcome: &RootOutcome) {
        if self.answers.len() >= ANSWERS_KEPT
            && let Some((order, oldest)) = self.answers.pop_first()
        {
            self.nonces.remove(&oldest.nonce);
            txn.remove(row_key(field::ANSWER, &order.to_be_bytes()));
        }
        let order = self.head.next_answer;
        self.head.next_answer += 1;
        let answer = Answer { nonce, outcome: outcome.clone() };
        txn.put(row_key(field::ANSWER, &order.to_be_bytes()), &answer);
        self.nonces.insert(nonce, order);
        self.answers.insert(order, answer);
    }

    fn operation(&mut self, txn: &mut Txn<'_>, id: u64, op: &RootOp) -> Judged {
        match op {
            RootOp::Bootstrap { cluster, nodes, ranges, region } => {
                self.bootstrap(txn, *cluster, nodes, ranges, region)
            }
            RootOp::IssueToken { hash, expires_ms } => self.issue_token(txn, *hash, *expires_ms),
            RootOp::Join { token, now_ms, name, zone, address, roles } => {
                self.take_token(txn, token, *now_ms)?;
                Ok(self.join(txn, NodeId(id), name, zone, address, roles))
            }
            RootOp::Boot { node, incarnation, address, disks } => {
                self.boot(txn, *node, *incarnation, address, disks)
            }
            RootOp::SetDiskState { disk, state } => self.set_disk_state(txn, *disk, *state),
            RootOp::Place(diff) => self.place(txn, diff),
            RootOp::CreateBucketWith { name, bucket, owner, created_ms, settings } => {
                self.create_bucket(txn, name, *bucket, owner, *created_ms, settings)
            }
            RootOp::CreateBucket { name, bucket, owner, created_ms } => {
                self.create_bucket(txn, name, *bucket, owner, *created_ms, &[])
            }
            RootOp::DeleteBucketBegin { name, bucket } => self.delete_begin(txn, name, *bucket),
            RootOp::DeleteBucketDone { name, bucket, epoch } => {
                self.delete_done(txn, name, *bucket, *epoch)
            }
            RootOp::DeleteBucketRollBack { name, bucket, epoch } => {
                self.delete_roll_back(txn, name, *bucket, *epoch)
            }
            RootOp::OpenSession { node, incarnation } => {
                self.open_session(txn, SessionId(id), *node, *incarnation)
            }
            RootOp::EndSession { session } => {
                self.end_session(txn, *session);
                Ok(done())
            }
            RootOp::AdvanceTime { now_ms } => {
                self.advance_time(txn, *now_ms);
                Ok(done())
            }
            // No release has proposed this. Voters change through replica moves.
            RootOp::SetVoters { .. } => Err(RootRefusal::NoSuchRange),
            RootOp::BeginMove(step) => {
                self.change_group(txn, |map| crate::placed::begin_move(map, step))
            }
            RootOp::Switch(step) => self.change_group(txn, |map| crate::placed::switch(map, step)),
            RootOp::LoseDisks { base, disks } => self.lose_disks(txn, *base, disks),
            RootOp::ReviveDisks { base, disks } => self.revive_disks(txn, *base, disks),
            RootOp::SetMountPoints { node, paths } => self.set_mount_points(txn, *node, paths),
            RootOp::JudgeDisk { disk, from, to } => self.judge_disk(txn, *disk, *from, *to),
            // Like a node id, the id derives from the log index, so it is unique.
            RootOp::ReserveRange => Ok(RootOutcome::Range(RangeId(id))),
            RootOp::Split(done) => self.split(txn, done),
            RootOp::BeginReplicaMove { voters, step } => self.begin_replica_move(txn, voters, step),
            RootOp::EndReplicaMove(step) => self.end_replica_move(txn, step),
            RootOp::CancelReplicaMove(step) => self.cancel_replica_move(txn, step),
            RootOp::DrainReplicas { node, drain } => self.drain_replicas(txn, *node, *drain),
            RootOp::RemoveNode(node) => self.remove_node(txn, *node),
            RootOp::RaiseApplyVersions { base, to } => self.raise_apply_versions(txn, *base, *to),
            RootOp::SetVersioning { name, bucket, versioning } => {
                self.set_versioning(txn, name, *bucket, *versioning)
            }
            RootOp::ChangeSetting { name, bucket, change } => {
                self.change_setting(txn, name, *bucket, change)
            }
            RootOp::ReplaceSetting { name, bucket, expected, change } => {
                let kind =
                    expected.as_ref().map_or_else(|| change.kind(), |setting| setting.kind());
                if self.setting(name, *bucket, kind)?.as_ref() != expected.as_deref() {
                    return Err(RootRefusal::BucketBusy);
                }
                self.change_setting(txn, name, *bucket, change)
            }
            RootOp::EndRange(estate) => self.end_range(txn, estate),
            RootOp::EndRangeWithRows(transfer) => self.end_range_with_rows(txn, transfer),
            RootOp::Merge(merged) => self.merge(txn, merged),
            RootOp::Identity(op) => self.identity_op(txn, op),
            // The callers have removed one wrapper of each kind.
            RootOp::Follow { .. } | RootOp::Attributed { .. } => Err(RootRefusal::StaleFence),
            RootOp::AddDisk(disk) => self.add_disk(txn, disk),
            RootOp::SetQuota { name, bucket, after, limit } => {
                self.set_quota(txn, name, *bucket, *after, *limit)
            }
            RootOp::SetProfile { name, bucket, profile, base, added } => {
                self.set_profile(txn, (name, *bucket), *profile, *base, added)
            }
            RootOp::SetClassProfile { class, profile, base, added } => {
                self.set_class_profile(txn, *class, *profile, *base, added)
            }
            RootOp::Policy(op) => self.change_policy(txn, op),
            RootOp::StrikeOffGroups(groups) => self.strike_off_groups(txn, groups),
            RootOp::BeginSliceStep { bucket, after, at, change } => {
                self.begin_slice_step(txn, *bucket, *after, at, *change)
            }
            RootOp::EndSliceStep { bucket, number, changed, next } => {
                self.end_slice_step(txn, *bucket, *number, *changed, next.as_ref())
            }
            RootOp::Hold(op) => self.change_holds(txn, id, op),
            RootOp::EndSparing => {
                self.release_automatic_holds(txn);
                Ok(done())
            }
            RootOp::KeepGarbage(kept) => {
                self.finish_backup(txn, id, kept);
                Ok(done())
            }
            RootOp::RecordUsage(report) => {
                self.metering.record(txn, report);
                Ok(done())
            }
            RootOp::ScheduleRemoval(removal) => self.schedule_removal(txn, *removal),
            RootOp::AcceptLosses(extents) => {
                self.losses.accept(txn, extents);
                Ok(done())
            }
            RootOp::PauseWork { kind, for_ms, all } => {
                self.pause_work(txn, *kind, *for_ms, *all);
                Ok(done())
            }
            RootOp::SetInlineLimit { node, bytes } => {
                self.set_inline_limit(txn, *node, *bytes);
                Ok(done())
            }
            RootOp::ResumeWork(kind) => {
                self.resume_work(txn, *kind);
                Ok(done())
            }
            RootOp::TurnMove { step, incarnation } => {
                self.change_group(txn, |map| crate::placed::turn_move(map, step, *incarnation))
            }
        }
    }

    /// Requires an unchanged map epoch: a node that has joined or booted since all nodes were
    /// polled may support only older versions.
    fn raise_apply_versions(
        &mut self,
        txn: &mut Txn<'_>,
        base: Epoch,
        to: ApplyVersions,
    ) -> Judged {
        if self.versions.include(&to) {
            return Ok(done());
        }
        if base != self.map.epoch {
            return Err(RootRefusal::StaleMap { known: self.map.epoch });
        }
        let ApplyVersions { root, ranges } = self.versions;
        self.versions = ApplyVersions { root: root.max(to.root), ranges: ranges.max(to.ranges) };
        txn.put(row_key(field::APPLY_VERSIONS, &[]), &ApplyVersionsRow(self.versions));
        // Every release raises the versions after the bootstrap, so only a new cluster takes this step.
        if root == ApplyVersions::FIRST.root && to.root >= SCALE_VERSIONS.root {
            self.voters_follow_profile = true;
            txn.put(row_key(field::VOTER_POLICY, &[]), &VoterPolicyRow(true));
        }
        if root < UNDO_VERSIONS.root {
            self.start_setting_logs(txn);
        }
        Ok(done())
    }
}
