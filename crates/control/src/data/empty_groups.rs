//! Removes closed placement groups once they are empty.
//!
//! A group closes when no bucket uses its profile or the cluster has outgrown it. A wide group that
//! stayed in the map could prevent its disks from being drained.
//!
//! A group is empty when all its disks list no shards at the epoch at which it was closed. After
//! such a listing a disk rejects writes with older epochs (R12), and no write starts in a closed
//! group, so the group stays empty (D2).
//!
//! A group without parity dates from a single-disk cluster. If its only disk dies, no other disk
//! can show that it was empty. It is therefore removed only after an audit has found no references
//! to it. The same applies to a group that has lost more than m disks, until their slots are
//! reassigned.

use crate::data::audit::Auditor;
use crate::data::emptiness::is_empty;
use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_client::{Client, Failure};
use ashlar_host::Host;
use ashlar_types::{BUCKET_PROFILES_APPLY_VERSION, Epoch, PgId, PlacementGroup, RootOp};
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(30);
/// A check makes every disk scan its index once per group, so the pause after it is this multiple
/// of its duration.
const REST_TIMES: u32 = 3;

/// The root leader's worker that removes empty groups.
pub(crate) struct EmptyGroups {
    pub(crate) host: Host,
    pub(crate) client: Client,
    pub(crate) auditor: Arc<Auditor>,
}

impl Worker for EmptyGroups {
    type State = ();
    const NAME: &'static str = "remove empty groups";
    const SCOPE: Scope = Scope::RootLeader;

    fn schedule(&self) -> Schedule {
        Schedule::every(LOOK_EVERY)
    }

    async fn step(&mut self, (): &mut Self::State, step: Step) -> anyhow::Result<Next> {
        // A failed scan can cost as much as a complete one, so it is followed by the same delay.
        if let Err(failure) = self.look().await {
            tracing::debug!(%failure, "cannot remove empty placement groups");
        }
        Ok(Next::After(LOOK_EVERY.max((self.host.clock.now() - step.now) * REST_TIMES)))
    }
}

impl EmptyGroups {
    async fn look(&self) -> Result<(), Failure> {
        let map = self.client.map();
        // The local report suffices, because the root leader runs the audits.
        let report = self.auditor.report();
        let left = |group: &PlacementGroup| report.as_ref()?.left_in(group);
        let closed: Vec<&PlacementGroup> =
            map.groups.values().filter(|one| may_end(one, left(one))).collect();
        let is_known = async || -> Result<bool, Failure> {
            Ok(self.client.apply_versions().await?.root >= BUCKET_PROFILES_APPLY_VERSION)
        };
        if closed.is_empty() || !is_known().await? {
            return Ok(());
        }
        // After a restore the map may assign slots to their former disks, so empty disks prove
        // nothing.
        if self.client.holds().await?.recovery().is_some() {
            return Ok(());
        }
        let mut empty: Vec<(PgId, Epoch)> = Vec::new();
        for group in closed {
            if is_empty(&map, group, left(group), |ask| self.client.list_shards(ask)).await {
                empty.push((group.id, group.epoch));
            }
        }
        if !empty.is_empty() {
            let count = empty.len();
            self.client.root(RootOp::StrikeOffGroups(empty)).await?;
            self.client.want_map();
            tracing::info!(count, "removed empty closed placement groups");
        }
        Ok(())
    }
}

/// Whether a group is a candidate for removal. `left` is its extent count from the last audit, if
/// it was closed then.
fn may_end(group: &PlacementGroup, left: Option<u64>) -> bool {
    !group.open && group.moving.is_none() && (group.profile.parity > 0 || left == Some(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::emptiness::are_enough;
    use crate::data::emptiness::has_none;
    use crate::fixture::{set, two_disk_nodes};
    use ashlar_types::{
        BucketId, DiskId, DiskState, ExtentId, ListShards, ListedShard, Profile, SessionId,
        ShardsListed, Slot,
    };
    use futures::future::ready;

    type Answer = Result<ShardsListed, String>;

    fn extent(counter: u64) -> ExtentId {
        ExtentId { session: SessionId(1), counter }
    }

    fn shard(counter: u64) -> ListedShard {
        let (profile, bucket) = (Profile::RS_2_1, BucketId(5));
        ListedShard { extent: extent(counter), profile, bucket, length: 1, crc: 0 }
    }

    fn closed(profile: Profile, homes: Vec<DiskId>) -> PlacementGroup {
        PlacementGroup { id: PgId(2), profile, epoch: Epoch(4), homes, moving: None, open: false }
    }

    /// Whether a closed group with `left` references and these disk replies is found empty. `None`
    /// stands for a dead disk.
    async fn ends(profile: Profile, left: Option<u64>, answers: &[Option<Answer>]) -> bool {
        let mut map = two_disk_nodes(&["a", "b", "c"]);
        let homes = [10, 20, 30].map(DiskId);
        for (home, _) in homes.iter().zip(answers).filter(|(_, answer)| answer.is_none()) {
            set(&mut map, home.0, DiskState::Dead);
        }
        let list = |ask: ListShards| {
            let home = homes.iter().position(|home| *home == ask.disk).unwrap();
            ready(answers[home].clone().expect("nobody asks a lost disk"))
        };
        let group = closed(profile, homes[..answers.len()].to_vec());
        may_end(&group, left) && is_empty(&map, &group, left, list).await
    }

    /// The reply of an empty disk, and the replies that leave a doubt.
    fn answers() -> (Answer, [Answer; 4]) {
        let page = |shards| Ok(ShardsListed::Page { shards, next: None });
        let (away, late, out) =
            (Err("away".to_owned()), Ok(ShardsListed::NotYet), Ok(ShardsListed::UnknownDisk));
        (page(vec![]), [page(vec![shard(1)]), away, late, out])
    }

    #[tokio::test]
    async fn d2_a_group_without_parity_stays_while_its_disk_may_have_anything() {
        let (nothing, others) = answers();
        assert!(ends(Profile::RS_1_0, Some(0), &[Some(nothing)]).await);
        assert!(ends(Profile::RS_1_0, Some(0), &[None]).await, "its disk is lost");
        for other in others {
            assert!(!ends(Profile::RS_1_0, Some(0), &[Some(other.clone())]).await, "{other:?}");
        }
    }

    #[tokio::test]
    async fn d2_an_uncounted_group_ends_only_if_all_living_homes_and_more_than_m_have_nothing() {
        let (nothing, others) = answers();
        let nothing = Some(nothing);
        let two = [nothing.clone(), nothing.clone()];
        let with = |third: Option<Answer>| [two.as_slice(), &[third]].concat();
        assert!(ends(Profile::RS_2_1, None, &with(nothing.clone())).await);
        assert!(
            ends(Profile::RS_2_1, None, &with(None)).await,
            "an extent has two shards at least"
        );
        assert!(!ends(Profile::RS_2_1, None, &[nothing, None, None]).await);
        for other in others {
            assert!(!ends(Profile::RS_2_1, None, &with(Some(other.clone()))).await, "{other:?}");
        }
    }

    #[tokio::test]
    async fn l1_a_group_that_has_lost_more_than_m_disks_ends_when_nothing_is_named_in_it() {
        let (nothing, others) = answers();
        let homes = [Some(nothing), None, None];
        assert!(ends(Profile::RS_2_1, Some(0), &homes).await);
        for left in [None, Some(1)] {
            assert!(!ends(Profile::RS_2_1, left, &homes).await, "{left:?}");
        }
        for other in others {
            let homes = [Some(other.clone()), None, None];
            assert!(!ends(Profile::RS_2_1, Some(0), &homes).await, "{other:?}");
        }
    }

    /// Lists a disk with ten extents per page, 35 extents of other groups, and optionally `own`.
    async fn is_found_empty(own: Option<u64>) -> bool {
        let (disk, group, slot) = (DiskId(1), PgId(2), Slot(3));
        let ask = ListShards { disk, group, slot, epoch: Epoch(4), after: None, limit: 1 };
        let list = |ask: ListShards| async move {
            let from = ask.after.map_or(0, |after| after.counter + 1);
            let shards = own.filter(|own| (from..from + 10).contains(own)).map(shard);
            let next = (from + 10 < 35).then(|| extent(from + 9));
            Ok(ShardsListed::Page { shards: shards.into_iter().collect(), next })
        };
        has_none(ask, list).await
    }

    #[test]
    fn l1_a_group_without_parity_ends_with_its_disk_when_an_audit_has_found_nothing_in_it() {
        let single = closed(Profile::RS_1_0, vec![DiskId(1)]);
        assert!(may_end(&single, Some(0)) && are_enough(&single, 0, Some(0)));
        assert!(!may_end(&single, Some(1)) && !may_end(&single, None));
        let open = PlacementGroup { open: true, ..single };
        assert!(!may_end(&open, Some(0)));
        let wide = closed(Profile::RS_2_1, vec![DiskId(1)]);
        assert!(may_end(&wide, None));
        assert!(are_enough(&wide, 2, None) && !are_enough(&wide, 1, None));
    }

    #[tokio::test]
    async fn a_home_of_many_shards_is_asked_to_the_end_of_its_list() {
        assert!(is_found_empty(None).await, "none of these is of the group");
        for own in [0, 9, 10, 34] {
            assert!(!is_found_empty(Some(own)).await, "{own}");
        }
    }
}
