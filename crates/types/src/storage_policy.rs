//! The storage policy: the classes of the disks, and which content uses device classes and compression.
//!
//! The root stores it beside the cluster map. Every change advances the map's epoch, and reaches the nodes with the map.

use crate::devices::{DeviceClass, Table};
use crate::{BucketId, DiskId, Epoch, PlacementGroup, Profile, Versioned};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Restricts content to a device class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeviceRule {
    /// The erasure code.
    pub profile: Profile,
    /// The class.
    pub device: DeviceClass,
    /// The class that takes new content while `device` cannot.
    pub spill_to: Option<DeviceClass>,
}

impl DeviceRule {
    /// Creates the rule.
    pub fn new(profile: Profile, device: DeviceClass, spill_to: Option<DeviceClass>) -> Self {
        Self { profile, device, spill_to }
    }

    /// The table of its profile and class.
    pub fn table(self) -> Table {
        Table::new(self.profile, Some(self.device))
    }

    /// The tables of `profile` on the rule's classes, in order of preference.
    pub fn tables_of(self, profile: Profile) -> impl Iterator<Item = Table> {
        let devices = [self.device].into_iter().chain(self.spill_to);
        devices.map(move |device| Table::new(profile, Some(device)))
    }

    /// The tables that it can use. Small extents, and writes during an outage, use three copies if there are enough disks.
    pub fn tables(self) -> impl Iterator<Item = Table> {
        let copies = Some(Profile::RS_1_2).filter(|&copies| copies != self.profile);
        [self.profile].into_iter().chain(copies).flat_map(move |profile| self.tables_of(profile))
    }
}

/// Which content is compressed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Compression {
    /// None.
    #[default]
    Off,
    /// Content without encryption.
    Zstd,
    /// Also content that is then encrypted. Its stored length reveals how well it compresses.
    ZstdWithEncrypted,
}

/// See the module's documentation. Rules and compression are keyed by a bucket or a reserved id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoragePolicy {
    /// The disks that have a class.
    pub disks: BTreeMap<DiskId, DeviceClass>,
    /// By bucket, storage class, [`BucketId::DEFAULT`] or [`BucketId::SMALL`]. A rule replaces the entry in
    /// [`crate::ClusterMap::profiles`].
    pub rules: BTreeMap<BucketId, DeviceRule>,
    /// By bucket or [`BucketId::DEFAULT`].
    pub compression: BTreeMap<BucketId, Compression>,
}

/// The value of one key of a [`StoragePolicy`], or `None` if it has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PolicyEntry {
    /// The class of a disk.
    Disk(DiskId, Option<DeviceClass>),
    /// A device rule.
    Rule(BucketId, Option<DeviceRule>),
    /// A compression setting.
    Compression(BucketId, Option<Compression>),
}

impl Versioned for PolicyEntry {
    const NAME: &'static str = "storage policy entry";
    const VERSION: u8 = 1;
}

impl StoragePolicy {
    /// Sets or removes an entry.
    pub fn set(&mut self, entry: PolicyEntry) {
        fn set<K: Ord, V>(table: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
            match value {
                Some(value) => table.insert(key, value),
                None => table.remove(&key),
            };
        }
        match entry {
            PolicyEntry::Disk(disk, class) => set(&mut self.disks, disk, class),
            PolicyEntry::Rule(id, rule) => set(&mut self.rules, id, rule),
            PolicyEntry::Compression(id, setting) => set(&mut self.compression, id, setting),
        }
    }

    /// All entries that have a value.
    pub fn entries(&self) -> impl Iterator<Item = PolicyEntry> {
        let disks = self.disks.iter().map(|(&id, &it)| PolicyEntry::Disk(id, Some(it)));
        let rules = self.rules.iter().map(|(&id, &it)| PolicyEntry::Rule(id, Some(it)));
        let compression = self.compression.iter();
        disks
            .chain(rules)
            .chain(compression.map(|(&id, &it)| PolicyEntry::Compression(id, Some(it))))
    }

    /// The setting of a bucket, or else the cluster's default.
    pub fn compression_of(&self, bucket: BucketId) -> Compression {
        let own = self.compression.get(&bucket);
        own.or_else(|| self.compression.get(&BucketId::DEFAULT)).copied().unwrap_or_default()
    }

    /// The tables that any rule can use.
    pub fn tables(&self) -> BTreeSet<Table> {
        self.rules.values().flat_map(|rule| rule.tables()).collect()
    }
}

/// A change of the [`StoragePolicy`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PolicyOp {
    /// Sets the class of a disk.
    SetDiskClass(DiskId, DeviceClass),
    /// The same, unless the disk has a class. A different result of a later detection must not move data.
    DetectDiskClass(DiskId, DeviceClass),
    /// Sets a rule, and opens its groups.
    SetRule {
        /// See [`StoragePolicy::rules`].
        id: BucketId,
        /// The rule.
        rule: DeviceRule,
        /// The map epoch from which `added` was planned. It is refused at any other.
        base: Epoch,
        /// The groups that the rule's tables lack.
        added: Vec<PlacementGroup>,
    },
    /// Removes a rule.
    RemoveRule(BucketId),
    /// Sets or removes a compression setting.
    SetCompression(BucketId, Option<Compression>),
}
