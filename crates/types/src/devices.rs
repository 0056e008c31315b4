//! Device classes, and the tables of placement groups that are restricted to one.

use crate::{ClusterMap, PgId, PlacementGroup, Profile};
use serde::{Deserialize, Serialize};
use std::fmt;

/// From this id on, the last decimal digit of a group's id is the number of its device class, or 0.
const FIRST_CLASS_GROUP: u32 = 1_000_000_000;

/// A kind of disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum DeviceClass {
    /// Flash.
    Ssd,
    /// A hard disk.
    Hdd,
}

impl DeviceClass {
    /// Every class.
    pub const ALL: &[Self] = &[Self::Ssd, Self::Hdd];

    /// Its number in stored formats, where 0 means no class.
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::Ssd => 1,
            Self::Hdd => 2,
        }
    }

    pub(crate) fn with_number(number: u32) -> Option<Self> {
        Self::ALL.iter().copied().find(|class| u32::from(class.number()) == number)
    }

    /// Its name in commands and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ssd => "ssd",
            Self::Hdd => "hdd",
        }
    }
}

impl fmt::Display for DeviceClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Text that is not a device class.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{}' is not a device class: expected ssd or hdd", .0.escape_debug())]
pub struct BadDeviceClass(String);

impl std::str::FromStr for DeviceClass {
    type Err = BadDeviceClass;

    fn from_str(text: &str) -> Result<Self, BadDeviceClass> {
        let found = Self::ALL.iter().find(|class| class.name().eq_ignore_ascii_case(text));
        found.copied().ok_or_else(|| BadDeviceClass(text.to_owned()))
    }
}

impl PgId {
    /// The class to which the group's disks are restricted. It is part of the id, so that an extent's record states it.
    pub fn device(self) -> Option<DeviceClass> {
        DeviceClass::with_number(self.0.checked_sub(FIRST_CLASS_GROUP)? % 10)
    }

    /// The lowest id from this one on that a group on `device` can have.
    #[must_use]
    pub fn next_on(self, device: Option<DeviceClass>) -> Self {
        if device.is_none() && self.0 < FIRST_CLASS_GROUP {
            return self;
        }
        let (from, digit) = (self.0.max(FIRST_CLASS_GROUP), device.map_or(0, DeviceClass::number));
        Self(from + (10 + u32::from(digit) - from % 10) % 10)
    }
}

/// Identifies the placement groups of one profile on one device class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Table {
    /// The erasure code.
    pub profile: Profile,
    /// `None`: the groups use all disks.
    pub device: Option<DeviceClass>,
}

impl Table {
    /// The table of `profile` on `device`.
    pub fn new(profile: Profile, device: Option<DeviceClass>) -> Self {
        Self { profile, device }
    }
}

impl From<Profile> for Table {
    fn from(profile: Profile) -> Self {
        Self::new(profile, None)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.profile)?;
        self.device.map_or(Ok(()), |device| write!(f, " on {device}"))
    }
}

impl PlacementGroup {
    /// The table to which it belongs.
    pub fn table(&self) -> Table {
        Table::new(self.profile, self.id.device())
    }
}

impl ClusterMap {
    /// The groups of a table, in order of their ids.
    pub fn groups_in(&self, table: Table) -> impl Iterator<Item = &PlacementGroup> {
        self.groups.values().filter(move |group| group.table() == table)
    }
}

#[cfg(test)]
mod tests {
    use super::DeviceClass::{Hdd, Ssd};
    use super::*;

    #[test]
    fn ids_ascend_and_state_the_class() {
        let mut next = PgId(11);
        let ids = [None, Some(Hdd), Some(Ssd), Some(Hdd), None, None].map(|device| {
            let id = next.next_on(device);
            assert_eq!(id.device(), device);
            next = PgId(id.0 + 1);
            id.0
        });
        assert_eq!(
            ids,
            [11, 1_000_000_002, 1_000_000_011, 1_000_000_012, 1_000_000_020, 1_000_000_030]
        );
    }
}
