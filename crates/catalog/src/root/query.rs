//! Answers reads from the root's in-memory state.

use super::Root;
use super::rows::Session;
use ashlar_types::{ClusterMap, LivingSession, PAGE_ENTRIES_MAX, RootAnswer, RootQuery, SessionId};
use std::ops::Bound;

impl Root {
    /// Answers a read.
    pub fn query(&self, query: &RootQuery) -> RootAnswer {
        if self.head.cluster.is_none() {
            return RootAnswer::NotBootstrapped;
        }
        match query {
            RootQuery::Map { newer_than } => {
                let newer = newer_than.is_none_or(|known| known < self.map.epoch);
                RootAnswer::Map(newer.then(|| Box::new(ClusterMap::clone(&self.map))))
            }
            RootQuery::WholeMap { newer_than } => {
                let newer = newer_than.is_none_or(|known| known < self.map.epoch);
                let map = || Box::new(ClusterMap::clone(&self.map).into());
                RootAnswer::WholeMap(newer.then(map))
            }
            RootQuery::Ranges => {
                let mut ranges: Vec<_> = self.ranges.values().cloned().collect();
                ranges.sort_by(|left, right| left.interval.start.cmp(&right.interval.start));
                RootAnswer::Ranges(ranges)
            }
            RootQuery::Bucket(name) => RootAnswer::Bucket(self.buckets.get(name.as_str()).cloned()),
            RootQuery::Buckets { after, limit } => {
                let from = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let limit = (*limit).min(PAGE_ENTRIES_MAX) as usize;
                let found = self.buckets.range::<str, _>((from, Bound::Unbounded));
                RootAnswer::Buckets(found.take(limit).map(|(_, bucket)| bucket.clone()).collect())
            }
            RootQuery::BucketsBeingDeleted => RootAnswer::Buckets(self.fenced_buckets()),
            RootQuery::Sessions => RootAnswer::Sessions(
                self.sessions.iter().map(|(&id, session)| (id, session.node)).collect(),
            ),
            RootQuery::LivingSessions => {
                let living = |(&id, &Session { node, incarnation }): (&SessionId, &Session)| {
                    LivingSession { id, node, incarnation }
                };
                let sessions = self.sessions.iter().map(living).collect();
                RootAnswer::LivingSessions { floor: self.session_floor, sessions }
            }
            RootQuery::Replicas => RootAnswer::Replicas(self.replicas()),
            RootQuery::ReplicasUnless(known) => self.replicas_unless(*known),
            RootQuery::Topology(known) => {
                RootAnswer::Topology(Box::new(self.topology_since(*known).0))
            }
            RootQuery::TopologyAndPolicy(known) => self.topology_and_policy_since(*known),
            RootQuery::VotersFollowProfile => {
                RootAnswer::VotersFollowProfile(self.voters_follow_profile)
            }
            RootQuery::ApplyVersions => RootAnswer::ApplyVersions(self.versions),
            RootQuery::Quota(bucket) => RootAnswer::Quota(self.quota(*bucket)),
            RootQuery::Setting { name, bucket, kind } => {
                RootAnswer::Setting(self.setting(name, *bucket, *kind))
            }
            RootQuery::PastSettings(name, bucket, point) => {
                let found = self.open_bucket(name, *bucket);
                RootAnswer::PastSettings(found.map(|found| self.past_settings(&found, *point)))
            }
            RootQuery::SettingChanges(bucket) => {
                RootAnswer::SettingChanges(self.setting_logs.changes(*bucket))
            }
            RootQuery::Time => RootAnswer::Time(self.head.time_ms),
            RootQuery::Journal(query) => RootAnswer::Journal(self.journal_query(query)),
            RootQuery::Spared => RootAnswer::Spared(self.holds().sessions_below()),
            RootQuery::KeptGarbage => RootAnswer::KeptGarbage(self.holds().legacy_garbage()),
            RootQuery::Holds => RootAnswer::Holds(self.holds()),
            RootQuery::Transfer(range) => {
                RootAnswer::Transfer(self.pending_transfer(*range).cloned().map(Box::new))
            }
            RootQuery::Estate(range) => {
                RootAnswer::Estate(self.ended.get(range).cloned().flatten())
            }
            RootQuery::DailyUsage { after } => RootAnswer::DailyUsage(self.metering.page(after)),
            RootQuery::MountPoints(node) => {
                RootAnswer::MountPoints(self.mount_points.get(node).cloned().unwrap_or_default())
            }
            RootQuery::InlineLimit(node) => self.inline_limit(*node),
            RootQuery::Removals => RootAnswer::Removals(self.removals.iter().copied().collect()),
            RootQuery::AcceptedLosses(extents) => {
                RootAnswer::AcceptedLosses(self.losses.among(extents))
            }
            RootQuery::HistoryWork(now_ms) => RootAnswer::HistoryWork(self.history_work(*now_ms)),
            RootQuery::InventoryWork(calendar) => {
                RootAnswer::InventoryWork(self.inventory_work(*calendar))
            }
            RootQuery::TransformTargets(account) => {
                RootAnswer::TransformTargets(self.transform_targets(account.as_deref()))
            }
            RootQuery::Pauses => RootAnswer::Pauses(self.pauses_now()),
        }
    }
}
