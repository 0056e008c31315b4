//! An entry comes to the same for ever (R9): a log is replayed by later releases, and releases run mixed. So each version of
//! apply has one story here, whose results and states are kept in `old_entries.txt`.
//!
//! A line is an entry: which machine, by which version, the operation, what it came to; then the hashes of the entry and of the
//! result, and that of the state behind it. Where only the last two differ, apply has changed, and needs a new version. A new
//! operation comes at the end of a story, so that no line of before changes.
//!
//! The test fails with the whole file as it is now, of which this takes what a new version or operation adds:
//!
//! ```text
//! cargo test -p ashlar-catalog r9_an_old_entry 2>&1 |
//!     sed -n '/^now it is:$/,/^which differs/{//!p}' > crates/catalog/src/tests/old_entries.txt
//! ```
//!
//! What git shows of it then are added lines, and no others.

use super::attributes::{retag, self_copy, tagged, tagged_put, tagged_upload};
use super::deleted::delete_by;
use super::root::{Roots, boot, disk, range};
use super::settings::{create_bucket, create_shared_bucket, set_tags};
use super::support::*;
use crate::KNOWN_VERSIONS;
use crate::txn::row_hash;
use ashlar_types::*;
use bytes::Bytes;
use std::fmt::Debug;

const LEFT: RangeId = RangeId(1);

#[test]
fn r9_an_old_entry_comes_to_the_same_for_ever() {
    let ranges = (1..=KNOWN_VERSIONS.ranges).flat_map(of_ranges);
    let now: Vec<String> = ranges.chain((1..=KNOWN_VERSIONS.root).flat_map(of_root)).collect();
    let kept: Vec<&str> = include_str!("old_entries.txt").lines().collect();
    let differs = |&line: &usize| now.get(line).map(String::as_str) != kept.get(line).copied();
    let first = (0..=now.len()).find(differs).unwrap_or_default();
    assert!(
        now == kept,
        "now it is:\n{}\nwhich differs from line {} on: {:?} was {:?}",
        now.join("\n"),
        first + 1,
        now.get(first),
        kept.get(first)
    );
}

fn line(machine: &str, op: &impl Debug, came: &str, bytes: [Vec<u8>; 2], state: u128) -> String {
    let [entry, result] = bytes.map(|bytes| format!("{:032x}", row_hash(b"", &bytes)));
    // half of a hash tells one from another
    format!("{machine} {} -> {came}: {} {} {state:032x}", name(op), &entry[..16], &result[..16])
}

/// The name of a variant.
fn name(value: &impl Debug) -> String {
    format!("{value:?}").chars().take_while(|letter| letter.is_alphanumeric()).collect()
}

/// What a range writes down of the entries that it applies.
struct Log {
    range: Replicas,
    version: u32,
    /// That of the bucket.
    epoch: Epoch,
    lines: Vec<String>,
}

impl Log {
    /// An entry of one command. `None`: no log of that version has such a one.
    fn entry(&mut self, of: RangeId, caller: Option<Caller>, mut op: RangeOp) -> Option<Outcome> {
        if op.apply_version() > self.version {
            return None;
        }
        op.set_bucket_epoch(self.epoch);
        let command = Command { caller, op };
        let outcome = self.range.apply_to(of, false, vec![command.clone()]).remove(0);
        let came = match &outcome {
            Outcome::Applied(applied) => name(applied),
            Outcome::Refused(refusal) => format!("refused, {}", name(refusal)),
        };
        let reply = CommandReply { index: 0, outcome: outcome.clone() };
        let bytes = [encode(&command), encode(&reply)];
        let ranges = std::iter::once(&self.range.range).chain(&self.range.children);
        let state = ranges.fold(0, |sum: u128, range| sum.wrapping_add(range.state_hash()));
        let machine = format!("ranges {}", self.version);
        self.lines.push(line(&machine, &command.op, &came, bytes, state));
        Some(outcome)
    }

    fn duty(&mut self, of: RangeId, op: RangeOp) -> Option<Outcome> {
        self.entry(of, None, op)
    }

    /// A client's command, to the range that has its key.
    fn client(&mut self, op: RangeOp) {
        let caller = self.range.caller();
        let of = self.range.range_at(op.key().unwrap()).id;
        self.entry(of, Some(caller), op);
    }

    fn fence(&mut self, op: impl Fn(BucketId, Epoch) -> RangeOp) {
        let epoch = self.epoch.next();
        if let Some(Outcome::Applied(_)) = self.duty(LEFT, op(BUCKET, epoch)) {
            self.epoch = epoch;
        }
    }

    fn versioning(&mut self, versioning: Versioning) {
        self.fence(|bucket, epoch| {
            let state = BucketState::Open;
            RangeOp::SetBucket(BucketRow { bucket, epoch, state, versioning })
        });
    }
}

fn of_ranges(version: u32) -> Vec<String> {
    let range = Replicas::applying_by(version);
    let mut log = Log { range, version, epoch: EPOCH, lines: Vec::new() };
    fences(&mut log);
    objects(&mut log);
    uploads(&mut log);
    extents_of_objects(&mut log);
    sessions(&mut log);
    parts(&mut log, RangeId(2));
    quotas(&mut log);
    if version >= MERGE_VERSIONS.ranges {
        // from version 5 on also what had a quota ends
        parts(&mut log, RangeId(3));
    }
    versions(&mut log);
    // what was remembered of the upload expires
    log.range.now_ms += 30 * 24 * 3_600_000;
    log.duty(LEFT, RangeOp::ReportHash);
    if version >= SETTINGS_VERSIONS.ranges {
        attributes(&mut log);
    }
    if version >= MIGRATION_VERSIONS.ranges {
        migration(&mut log);
    }
    if version >= FEED_VERSIONS.ranges {
        feed(&mut log, super::feed::recorded_commands());
    }
    if version >= NOTIFICATION_VERSIONS.ranges {
        feed(&mut log, super::consumers::recorded_commands());
    }
    if version >= REPLICATION_VERSIONS.ranges {
        feed(&mut log, super::replication::recorded_commands());
    }
    if version >= HISTORY_VERSIONS.ranges {
        history(&mut log, super::history::recorded_commands());
    }
    if version >= UNDO_VERSIONS.ranges {
        history(&mut log, super::history::recorded_undo_commands());
    }
    if version >= DELIVERY_VERSIONS.ranges {
        feed(&mut log, super::consumers::refused::recorded_commands());
    }
    if version >= SCALE_VERSIONS.ranges {
        feed(&mut log, super::summaries::recorded_commands());
        feed(&mut log, super::move_inline::recorded_commands());
        transfer(&mut log, RangeId(2));
    }
    if version >= STORAGE_POLICY_VERSIONS.ranges {
        feed(&mut log, super::compression::recorded_commands());
    }
    log.lines
}

/// A range with an object, an upload and garbage merges into its neighbour.
fn transfer(log: &mut Log, child: RangeId) {
    super::merge::split(&mut log.range, LEFT, child, "m");
    log.client(put_op("x", 2, extents(10..12, 5)));
    log.client(put_op("x", 3, inline("right")));
    log.client(create_upload("y", 4));
    log.duty(child, RangeOp::EndWithRows(child));
    let answer = log.range.query_of(child, &RangeQuery::Transfer);
    let RangeAnswer::Transfer(state) = answer else { panic!("no transfer state") };
    let TransferState::Ended(rows) = *state else { panic!("the range has not ended") };
    let join = RangeOp::JoinWithRows(log.range.range.descriptor().epoch, rows);
    log.duty(LEFT, join.clone());
    log.duty(LEFT, join);
    log.duty(LEFT, RangeOp::JoinTold { gone: child });
}

fn history(log: &mut Log, commands: Vec<RangeOp>) {
    (log.range, log.epoch) = (Replicas::applying_by(log.version), EPOCH);
    for op in commands {
        if let RangeOp::SetBucket(row) = &op {
            log.epoch = row.epoch;
        }
        let caller = log.range.caller();
        log.entry(LEFT, Some(caller), op);
    }
}

fn feed(log: &mut Log, commands: Vec<RangeOp>) {
    (log.range, log.epoch) = (Replicas::applying_by(log.version), EPOCH);
    for op in commands {
        let caller = log.range.caller();
        log.entry(LEFT, Some(caller), op);
    }
}

fn migration(log: &mut Log) {
    log.range = Replicas::applying_by(log.version);
    log.versioning(Versioning::On);
    for op in super::migration::recorded_commands() {
        let caller = log.range.caller();
        log.entry(LEFT, Some(caller), op);
    }
}

fn attributes(log: &mut Log) {
    log.client(tagged_put("t", 20, "one"));
    for (key, value) in [("t", Some("two")), ("t", None), ("a", None), ("absent", None)] {
        log.client(RangeOp::ChangeAttribute(retag(key, None, value)));
    }
    log.client(tagged_upload("t", 21, "three"));
    log.client(put_part("t", 21, 1, 211, inline("part")));
    log.client(RangeOp::CompleteUpload(Box::new(complete("t", 21, 22, &[(1, 4, 211)]))));
    log.versioning(Versioning::Off);
    log.client(self_copy("t", log.range.range.generation(), Some(tagged("four"))));
    for op in super::encryption::encrypted_writes() {
        log.client(op);
    }
}

fn fences(log: &mut Log) {
    log.client(create_upload("u", 5));
    log.client(put_part("u", 5, 1, 51, extents(1..2, 5)));
    let (bucket, epoch) = (BUCKET, log.epoch.next());
    log.duty(LEFT, RangeOp::RefuseBucket { bucket, epoch });
    log.fence(|bucket, epoch| RangeOp::FenceBucket { bucket, epoch });
    log.client(put_op("a", 1, extents(2..3, 5)));
    log.fence(|bucket, epoch| RangeOp::UnfenceBucket { bucket, epoch });
    log.client(put_op("a", 1, inline("text")));
    log.fence(|bucket, epoch| RangeOp::FenceBucket { bucket, epoch });
}

fn objects(log: &mut Log) {
    log.client(put_op("b", 2, extents(10..13, 5)));
    let generation = log.range.range.generation();
    log.client(RangeOp::Redescribe(Box::new(Redescribe {
        at: at("b"),
        bucket_epoch: EPOCH,
        condition: WriteCondition::Present,
        generation,
        modified_ms: 3,
        description: Description {
            headers: vec![(ContentHeader::Type, "text/plain".into())],
            metadata: vec![("name".into(), "value".into())],
        },
        checksums: Vec::new(),
        token: token(1),
    })));
    let absent = |counter, token| {
        let condition = WriteCondition::Absent;
        let content = extents(counter..counter + 1, 5);
        RangeOp::Put(Box::new(Put { condition, token, ..put("c", 3, content) }))
    };
    log.client(absent(13, token(2)));
    // a client's own retry, and somebody else
    log.client(absent(14, token(2)));
    log.client(absent(15, token(3)));
    // so many that they lie in rows of their own, and are freed together
    log.client(put_op("b", 4, extents(20..120, 5)));
    log.client(delete("b", WriteCondition::Always));
    log.client(delete("b", WriteCondition::Present));
    let caller = log.range.caller();
    let (seq, content) = (caller.seq, extents(120..121, 5));
    let abandon = RangeOp::Abandon(Abandon { at: at("b"), seq, content: content.clone() });
    log.entry(LEFT, Some(caller), abandon);
    log.entry(LEFT, Some(caller), put_op("b", 5, content));
    log.client(put_op("d", 6, inline("text")));
    delete_twice(log, &WriteCondition::Present);
}

/// From version 6 on a client's own retry is answered as it was.
fn delete_twice(log: &mut Log, condition: &WriteCondition) {
    for _ in 0..2 {
        log.client(RangeOp::Delete(delete_by(4, "d", condition.clone())));
    }
}

fn uploads(log: &mut Log) {
    log.client(create_upload("u", 7));
    log.client(put_part("u", 7, 1, 71, extents(130..131, 5)));
    log.client(put_part("u", 7, 2, 72, inline("end")));
    log.client(put_part("u", 7, 3, 73, extents(131..132, 5)));
    let done = complete("u", 7, 8, &[(1, 5, 71), (2, 3, 72)]);
    log.client(RangeOp::CompleteUpload(Box::new(done.clone())));
    log.client(RangeOp::CompleteUpload(Box::new(done)));
    log.client(create_upload("u", 9));
    log.client(put_part("u", 9, 1, 91, extents(132..133, 5)));
    log.client(abort("u", 9));
    log.client(create_upload("u", 10));
    for number in 1..4_u16 {
        log.client(put_part("u", 10, number, 100 + u128::from(number), inline("part")));
    }
    // from version 6 on the last one goes with the next entry
    log.client(abort("u", 10));
    log.client(create_upload("u", 12));
    for number in 1..6_u16 {
        log.client(put_part("u", 12, number, 120 + u128::from(number), inline("part")));
    }
    // and so do the last ones that this does not name
    log.client(RangeOp::CompleteUpload(Box::new(complete("u", 12, 15, &[(2, 4, 122)]))));
}

/// Shards are missed, made again and lost; a copy takes the place of an extent.
fn extents_of_objects(log: &mut Log) {
    let seen = |missing: &[u8]| extent(140, 5, missing);
    let slots = |slot| [Slot(slot)].into_iter().collect();
    let owner = || ExtentOwner::Object { at: at("e"), object: ObjectId(6) };
    log.client(put_op("e", 6, Content { extents: vec![seen(&[2])], tail: Bytes::new() }));
    log.duty(LEFT, RangeOp::Repaired { extent: seen(&[2]), slots: slots(2) });
    let lost = MarkLost { owner: owner(), extent: seen(&[]), slots: slots(3) };
    log.duty(LEFT, RangeOp::MarkLost(Box::new(lost)));
    log.client(recode(owner(), seen(&[3]), recoded(&seen(&[3]), 141, &[])));
}

fn sessions(log: &mut Log) {
    let living = vec![SessionId(60)];
    log.duty(LEFT, RangeOp::RaiseSessionFloor { floor: SessionId(90), living });
    let late = Caller { session: SessionId(50), ..log.range.caller() };
    log.entry(LEFT, Some(late), delete("a", WriteCondition::Always));
    let orphan = |session| {
        let id = ExtentId { session: SessionId(session), counter: 1 };
        Orphan { id, pg: PgId(1), profile: Profile::RS_4_2 }
    };
    log.duty(LEFT, RangeOp::QueueOrphans { orphans: vec![orphan(50)] });
    log.duty(LEFT, RangeOp::QueueOrphans { orphans: vec![orphan(60)] });
    let extents = (1..21).map(|counter| ExtentId { session: SESSION, counter }).collect();
    log.duty(LEFT, RangeOp::CollectDone { extents });
}

/// A range splits while it is written to; its right side is emptied, ends, and is joined again.
fn parts(log: &mut Log, child: RangeId) {
    let split = || SplitAt { child, at: at("v") };
    log.duty(LEFT, RangeOp::PrepareSplit(split()));
    log.client(put_op("w", 9, inline("right")));
    steps(log);
    log.duty(LEFT, RangeOp::Split(split()));
    log.client(delete("w", WriteCondition::Always));
    steps(log);
    log.duty(LEFT, RangeOp::SplitTold { child });
    let Some(Outcome::Applied(Applied::Ended(estate))) = log.duty(child, RangeOp::End(child))
    else {
        return;
    };
    let base = log.range.range.descriptor().epoch;
    log.duty(LEFT, RangeOp::Join(Box::new(Join { base, estate: *estate })));
    log.duty(LEFT, RangeOp::JoinTold { gone: child });
}

/// Of all steps the last one is kept: its state is what all have made.
fn steps(log: &mut Log) {
    let (before, more) = (log.lines.len(), Applied::Stepped { more: true });
    let more = Some(Outcome::Applied(more));
    while log.duty(LEFT, RangeOp::StepSplit) == more {}
    let last = log.lines.pop();
    log.lines.truncate(before);
    log.lines.extend(last);
}

fn quotas(log: &mut Log) {
    let step = |number, change| RangeOp::ChangeSlice(SliceStep { at: at("a"), number, change });
    log.duty(LEFT, step(1, SliceChange::Recall));
    log.client(put_op("q", 10, inline("more")));
    log.duty(LEFT, step(2, SliceChange::Grant(100)));
    log.client(put_op("q", 10, inline("more")));
    log.client(create_upload("q", 11));
    log.client(put_part("q", 11, 1, 111, inline("part")));
    log.duty(LEFT, step(1, SliceChange::Recall));
    log.duty(LEFT, step(3, SliceChange::End));
}

fn versions(log: &mut Log) {
    log.versioning(Versioning::On);
    log.client(put_op("a", 12, inline("second")));
    log.client(put_op("a", 13, extents(150..151, 5)));
    log.client(delete("a", WriteCondition::Always));
    let (at, bucket_epoch, version) = (at("a"), EPOCH, VersionName::Null);
    log.client(RangeOp::DeleteVersion(DeleteVersion { at, bucket_epoch, version }));
    log.versioning(Versioning::Suspended);
    log.client(put_op("a", 14, inline("null")));
    log.client(delete("a", WriteCondition::Always));
    delete_twice(log, &WriteCondition::Always);
}

/// What the root writes down.
struct RootLog {
    roots: Roots,
    version: u32,
    lines: Vec<String>,
}

impl RootLog {
    fn entry(&mut self, op: RootOp) -> Option<RootOutcome> {
        if op.apply_version() > self.version {
            return None;
        }
        let command = RootCommand { nonce: 0, op: op.clone() };
        let outcome = self.roots.send(op);
        let came = match &outcome {
            RootOutcome::Refused(refusal) => format!("refused, {}", name(refusal)),
            other => name(other),
        };
        let bytes = [encode(&command), encode(&outcome)];
        let machine = format!("root {}", self.version);
        let state = self.roots.root.state_hash();
        self.lines.push(line(&machine, &command.op, &came, bytes, state));
        Some(outcome)
    }

    fn map_epoch(&self) -> Epoch {
        self.roots.root.map().epoch
    }
}

fn of_root(version: u32) -> Vec<String> {
    let mut log = RootLog { roots: Roots::bootstrapped(), version, lines: Vec::new() };
    let to = ApplyVersions { root: version, ranges: ApplyVersions::FIRST.ranges };
    log.entry(RootOp::RaiseApplyVersions { base: log.map_epoch(), to });
    members(&mut log);
    placement(&mut log);
    buckets(&mut log);
    directory(&mut log, |estate| RootOp::EndRange(Box::new(estate)));
    log.entry(RootOp::KeepGarbage(vec![KeptFrom { at: at("a"), generation: Generation(3) }]));
    log.entry(RootOp::EndSparing);
    let (kind, for_ms, all) = (WorkKind::Scrub, Some(1_000), false);
    log.entry(RootOp::PauseWork { kind, for_ms, all });
    log.entry(RootOp::ResumeWork(kind));
    if version >= TURNED_MOVES_APPLY_VERSION {
        turned_moves(&mut log);
    }
    if version >= SETTINGS_VERSIONS.root {
        log.entry(set_tags(8, Some("one")));
        log.entry(create_bucket(8));
        log.entry(set_tags(8, Some("one")));
        log.entry(set_tags(8, None));
        log.entry(RootOp::AddDisk(disk(99, 1)));
        log.entry(RootOp::SetDiskState { disk: DiskId(99), state: DiskState::Draining });
        log.entry(RootOp::ScheduleRemoval(Removal::Disk(DiskId(99))));
        log.entry(create_shared_bucket("shared", 81));
        identities(&mut log);
    }
    if version >= TENANT_VERSIONS.root {
        log.entry(super::settings::replace_tags(8, None));
        log.entry(super::settings::replace_tags(8, None));
        account_quotas(&mut log);
    }
    if version >= REPLICATION_VERSIONS.root {
        sites(&mut log);
    }
    if version >= HISTORY_VERSIONS.root {
        history_setting(&mut log);
    }
    if version >= INCIDENT_VERSIONS.root {
        named_holds(&mut log);
        log.entry(RootOp::AcceptLosses(vec![ExtentId { session: SessionId(1), counter: 2 }]));
    }
    if version >= UNDO_VERSIONS.root {
        pinned_time(&mut log);
    }
    if version >= SCALE_VERSIONS.root {
        transfer_and_inline_limit(&mut log);
    }
    if version >= STORAGE_POLICY_VERSIONS.root {
        log.roots = super::profiles::with_bucket();
        for op in super::profiles::recorded_policy_changes(log.map_epoch()) {
            log.entry(op);
        }
    }
    log.lines
}

fn transfer_and_inline_limit(log: &mut RootLog) {
    log.roots = Roots::bootstrapped();
    log.entry(RootOp::RaiseApplyVersions { base: log.map_epoch(), to: SCALE_VERSIONS });
    directory(log, |estate| {
        let rows = vec![(b"c".to_vec(), vec![9])];
        RootOp::EndRangeWithRows(Box::new(Transfer::new(estate, vec![BUCKET], rows)))
    });
    for bytes in [1024, u64::MAX] {
        log.entry(RootOp::SetInlineLimit { node: NodeId(1), bytes });
    }
}

fn pinned_time(log: &mut RootLog) {
    log.entry(RootOp::RaiseApplyVersions { base: log.map_epoch(), to: UNDO_VERSIONS });
    let mut history = history::History::default();
    (history.keep_ms, history.since_ms) = (5, Some(1));
    history.begin_snapshot("s", history::Origin::Pinned { time_ms: 2 }, 3).unwrap();
    log.entry(super::history::set_history(BucketId(8), history));
    let op = Box::new(set_tags(8, Some("one")));
    log.entry(RootOp::Attributed { time_ms: 4, principal: "ann".into(), op });
}

fn named_holds(log: &mut RootLog) {
    log.entry(RootOp::KeepGarbage(vec![KeptFrom { at: at("a"), generation: Generation(3) }]));
    log.entry(RootOp::RaiseApplyVersions { base: log.map_epoch(), to: INCIDENT_VERSIONS });
    for name in [None, Some("named"), Some("named")] {
        log.entry(super::holds::add(name, 4));
    }
    log.entry(RootOp::Hold(holds::HoldOp::Release(vec![0])));
    log.entry(RootOp::EndSparing);
}

fn history_setting(log: &mut RootLog) {
    log.roots = Roots::bootstrapped();
    log.entry(create_bucket(8));
    let mut history = history::History::default();
    history.set_keep(5, 1);
    log.entry(super::history::set_history(BucketId(8), history));
    log.entry(RootOp::PauseWork { kind: WorkKind::Restore, for_ms: None, all: false });
}

fn sites(log: &mut RootLog) {
    use super::site::{follow, set_role};
    log.entry(set_role(&log.roots, site::SiteRole::Secondary, 7));
    let create = || create_shared_bucket("copied", 10);
    for op in [create(), follow(6, create()), follow(7, create())] {
        log.entry(op);
    }
}

fn account_quotas(log: &mut RootLog) {
    use super::account_quotas::{deletion, limit_account, limit_bucket};
    log.entry(limit_bucket(8));
    for op in deletion(8) {
        log.entry(op);
    }
    log.entry(limit_account(&log.roots, account_quota::Resource::Buckets, 0));
    log.entry(create_bucket(9));
    log.entry(limit_account(&log.roots, account_quota::Resource::SettingBytes, 0));
    log.entry(create_bucket(9));
    log.entry(set_tags(9, Some("one")));
}

fn identities(log: &mut RootLog) {
    use super::identities::{change, delete, key, used};
    log.entry(change(0, [key("a"), key("b"), delete("b")]));
    log.entry(change(0, [delete("a")]));
    log.entry(used("a", 7));
    log.entry(RootOp::Identity(journal::IdentityOp::ReleaseLease {
        node: NodeId(1),
        incarnation: 1,
    }));
}

fn members(log: &mut RootLog) {
    log.entry(boot(1, (1..=6).map(|id| disk(id, 1)).collect()));
    log.entry(RootOp::AddDisk(disk(7, 1)));
    log.entry(RootOp::IssueToken { hash: [1; 32], expires_ms: 100 });
    let joined = log.entry(RootOp::Join {
        token: [1; 32],
        now_ms: 1,
        name: "two".into(),
        zone: "z".into(),
        address: "a:2".into(),
        roles: vec![Role::Meta],
    });
    let Some(RootOutcome::Joined(node)) = joined else { panic!("{joined:?}") };
    let (range, from, to) = (LEFT, Vec::new(), vec![node]);
    let step = ReplicaMove { range, from, to };
    let voters = vec![NodeId(1)];
    log.entry(RootOp::BeginReplicaMove { voters: voters.clone(), step: step.clone() });
    log.entry(RootOp::CancelReplicaMove(step.clone()));
    log.entry(RootOp::BeginReplicaMove { voters, step: step.clone() });
    log.entry(RootOp::EndReplicaMove(step));
    log.entry(RootOp::DrainReplicas { node, drain: true });
    log.entry(RootOp::RemoveNode(node));
    log.entry(RootOp::AdvanceTime { now_ms: 50 });
    let opened = log.entry(RootOp::OpenSession { node: NodeId(1), incarnation: 1 });
    let Some(RootOutcome::Session(session)) = opened else { panic!("{opened:?}") };
    log.entry(RootOp::EndSession { session });
}

fn placement(log: &mut RootLog) {
    let group = PlacementGroup {
        id: PgId(1),
        profile: Profile::RS_2_1,
        epoch: Epoch(1),
        homes: [1, 2, 3].map(DiskId).to_vec(),
        moving: None,
        open: true,
    };
    let (base, added) = (log.map_epoch(), vec![group]);
    log.entry(RootOp::Place(PlacementDiff { base, added, ..PlacementDiff::default() }));
    let step =
        |epoch| SlotMove { group: PgId(1), epoch: Epoch(epoch), slot: Slot(0), to: DiskId(4) };
    log.entry(RootOp::BeginMove(step(1)));
    log.entry(RootOp::Switch(step(2)));
    let (from, to) = (DiskState::Healthy, DiskState::Suspect);
    log.entry(RootOp::JudgeDisk { disk: DiskId(5), from, to });
    log.entry(RootOp::SetDiskState { disk: DiskId(6), state: DiskState::Draining });
    log.entry(RootOp::LoseDisks { base: log.map_epoch(), disks: vec![DiskId(5)] });
}

/// A slot is sent elsewhere by the disk to which it moves, and then back to its home.
fn turned_moves(log: &mut RootLog) {
    let step = |epoch, to| {
        let (group, epoch, slot, to) = (PgId(1), Epoch(epoch), Slot(0), DiskId(to));
        SlotMove { group, epoch, slot, to }
    };
    log.entry(RootOp::BeginMove(step(3, 7)));
    for (step, incarnation) in [(step(4, 1), 0), (step(4, 1), 1), (step(5, 4), 1)] {
        log.entry(RootOp::TurnMove { step, incarnation });
    }
}

fn buckets(log: &mut RootLog) {
    let (name, bucket) = (BucketName::parse("photos").unwrap(), BUCKET);
    let (of, owner) = (|| name.clone(), "me".to_owned());
    log.entry(RootOp::CreateBucket { name: of(), bucket, owner, created_ms: 1 });
    log.entry(RootOp::SetVersioning { name: of(), bucket, versioning: Versioning::On });
    log.entry(RootOp::SetQuota { name: of(), bucket, after: 0, limit: Some(100) });
    let ended = |number, is| {
        let changed = SliceChanged { was: 0, is };
        RootOp::EndSliceStep { bucket, number, changed, next: None }
    };
    log.entry(ended(1, 30));
    let (at, change) = (at("a"), SliceChange::Grant(20));
    log.entry(RootOp::BeginSliceStep { bucket, after: 1, at, change });
    log.entry(ended(2, 20));
    // from version 5 on nothing stays granted of what a range had that has ended since
    log.entry(RootOp::SetQuota { name: of(), bucket, after: 2, limit: None });
    log.entry(ended(3, 0));
    let (profile, base, added) = (Some(Profile::RS_2_1), log.map_epoch(), Vec::new());
    log.entry(RootOp::SetProfile { name: of(), bucket, profile, base, added });
    let (base, closed) = (log.map_epoch(), vec![PgId(1)]);
    log.entry(RootOp::Place(PlacementDiff { base, closed, ..PlacementDiff::default() }));
    let epoch = log.roots.root.map().groups[&PgId(1)].epoch;
    log.entry(RootOp::StrikeOffGroups(vec![(PgId(1), epoch)]));
    for is_taken_back in [true, false] {
        let begun = log.entry(RootOp::DeleteBucketBegin { name: of(), bucket });
        let Some(RootOutcome::Bucket(begun)) = begun else { panic!("{begun:?}") };
        let epoch = begun.row.epoch;
        log.entry(match is_taken_back {
            true => RootOp::DeleteBucketRollBack { name: of(), bucket, epoch },
            false => RootOp::DeleteBucketDone { name: of(), bucket, epoch },
        });
    }
}

fn directory(log: &mut RootLog, end: fn(Estate) -> RootOp) {
    let at = |epoch, range| RangeDescriptor { epoch: Epoch(epoch), ..range };
    let right = at(2, range(9, 50, Some(100)));
    log.entry(RootOp::ReserveRange);
    let left = at(2, range(1, 0, Some(50)));
    log.entry(RootOp::Split(SplitDone { left, right: right.clone() }));
    let estate = Estate {
        range: right,
        generation: Generation(4),
        time_ms: 5,
        floor: SessionId(0),
        living: Vec::new(),
        buckets: Vec::new(),
    };
    log.entry(end(estate));
    let whole = at(4, range(1, 0, Some(100)));
    log.entry(RootOp::Merge(MergeDone { base: Epoch(2), whole, gone: RangeId(9) }));
}
