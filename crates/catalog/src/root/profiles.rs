//! Per-bucket storage profiles, their placement groups, and the removal of unused groups
//! (`docs/adr/0030`).
//!
//! Invariant: every profile that a bucket uses has open groups, so any holder of the cluster map
//! can write to the bucket.

use super::rows::{GroupRow, field, row_key};
use super::{Judged, Root};
use crate::txn::Txn;
use ashlar_types::{
    BucketId, BucketName, ClusterMap, Epoch, PgId, PlacementGroup, Profile, RootOutcome,
    RootRefusal, Versioned,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The profile of a bucket that has one of its own.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProfileRow {
    pub(crate) bucket: BucketId,
    pub(crate) profile: Profile,
}

impl Versioned for ProfileRow {
    const NAME: &'static str = "profile row";
    const VERSION: u8 = 1;
}

/// Every removed group has a lower id.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupFloorRow(pub(crate) PgId);

impl Versioned for GroupFloorRow {
    const NAME: &'static str = "group floor row";
    const VERSION: u8 = 1;
}

impl Root {
    /// Sets the profile and opens its groups in one entry, so that new content can always be
    /// placed.
    pub(super) fn set_profile(
        &mut self,
        txn: &mut Txn<'_>,
        (name, id): (&BucketName, BucketId),
        profile: Option<Profile>,
        base: Epoch,
        added: &[PlacementGroup],
    ) -> Judged {
        let bucket = self.open_bucket(name, id)?;
        self.assign_profile(txn, id, profile, base, added)?;
        self.remove_rule(txn, id);
        Ok(RootOutcome::Bucket(bucket))
    }

    pub(super) fn set_class_profile(
        &mut self,
        txn: &mut Txn<'_>,
        class: BucketId,
        profile: Option<Profile>,
        base: Epoch,
        added: &[PlacementGroup],
    ) -> Judged {
        if !class.is_class() {
            return Err(RootRefusal::NoSuchBucket);
        }
        self.assign_profile(txn, class, profile, base, added)?;
        self.remove_rule(txn, class);
        Ok(super::done())
    }

    fn assign_profile(
        &mut self,
        txn: &mut Txn<'_>,
        id: BucketId,
        profile: Option<Profile>,
        base: Epoch,
        added: &[PlacementGroup],
    ) -> Result<(), RootRefusal> {
        if self.map.profiles.get(&id).copied() == profile {
            return Ok(());
        }
        let Some(profile) = profile else {
            self.remove_profile(txn, id);
            return Ok(());
        };
        if base != self.map.epoch {
            return Err(RootRefusal::StaleMap { known: self.map.epoch });
        }
        let mut map = ClusterMap::clone(&self.map);
        map.profiles.insert(id, profile);
        let changed = crate::placed::open_tables(&mut map, &[profile.into()], added)
            .map_err(RootRefusal::BadPlacement)?;
        for group in changed {
            txn.put(row_key(field::GROUP, &group.id.0.to_be_bytes()), &GroupRow(group));
        }
        txn.put(row_key(field::PROFILE, &id.0.to_be_bytes()), &ProfileRow { bucket: id, profile });
        map.epoch = map.epoch.next();
        self.map = Arc::new(map);
        Ok(())
    }

    /// Also called when the bucket is deleted. The groups remain until the planner finds them
    /// unused.
    pub(super) fn remove_profile(&mut self, txn: &mut Txn<'_>, bucket: BucketId) {
        if self.map.profiles.contains_key(&bucket) {
            self.change_map().profiles.remove(&bucket);
            txn.remove(row_key(field::PROFILE, &bucket.0.to_be_bytes()));
        }
    }

    /// Removes all the groups or none. The epoch check detects a group that was reopened or began
    /// to move after it was found empty.
    pub(super) fn strike_off_groups(
        &mut self,
        txn: &mut Txn<'_>,
        groups: &[(PgId, Epoch)],
    ) -> Judged {
        let is_there = |(id, _): &&(PgId, Epoch)| !self.map.is_struck_off(*id);
        let ending: Vec<(PgId, Epoch)> = groups.iter().filter(is_there).copied().collect();
        for &(id, epoch) in &ending {
            let known = self.map.groups.get(&id);
            if !known.is_some_and(|group| group.epoch == epoch && !group.open) {
                let known = known.map(|group| group.epoch);
                return Err(RootRefusal::StaleGroup { group: id, known });
            }
        }
        let Some(last) = ending.iter().map(|(id, _)| id.0).max() else { return Ok(super::done()) };
        let map = self.change_map();
        for (id, _) in ending {
            map.groups.remove(&id);
            txn.remove(row_key(field::GROUP, &id.0.to_be_bytes()));
        }
        map.group_floor = map.group_floor.max(PgId(last.saturating_add(1)));
        txn.put(row_key(field::GROUP_FLOOR, &[]), &GroupFloorRow(map.group_floor));
        Ok(super::done())
    }
}
