//! A version as it travels between clusters, and the command that merges it into a bucket.

use crate::{
    Attribute, AttributeKind, Attributes, BucketId, Checksum, Content, Description, Epoch, Etag,
    ForeignId, Generation, KeyPoint, ObjectId, PartSummary, UploadId, VersionId, VersionName,
};
use serde::{Deserialize, Serialize};

/// The greatest time in a position: the year 2248.
pub const TIME_MS_MAX: u64 = (1 << 43) - 1;
/// The greatest position that is accepted from another cluster. It leaves space below the hashed ids of [`ForeignId`].
pub const POSITION_MAX: Generation = Generation(3 << 62);
/// The attributes that can change after a version is written, and whose changes are replicated.
pub const MUTABLE_ATTRIBUTES: [AttributeKind; 4] = [
    AttributeKind::Tags,
    AttributeKind::StorageClass,
    AttributeKind::Retention,
    AttributeKind::LegalHold,
];

/// The generation of a new version in a replicated bucket: 44 bits of time, a counter of 4 bits and the site.
///
/// It is greater than `newest`, whatever the clock says. Part of apply: changing it needs a new apply version.
pub fn position_after(newest: Generation, time_ms: u64, site: u16) -> Generation {
    let tick = (time_ms.min(TIME_MS_MAX) << 4).max((newest.0 >> 16) + 1);
    Generation(tick << 16 | u64::from(site))
}

/// Whether a lifecycle rule has added this delete marker. It then directly follows the expired version, and so precedes its own time.
pub fn is_expiration_marker(position: Generation, modified_ms: u64) -> bool {
    !precedes_positions(position) && (position.0 >> 20) + 1000 < modified_ms
}

/// Whether a generation is from before its bucket was replicated. A position is greater from February 1970 on.
pub fn precedes_positions(generation: Generation) -> bool {
    generation.0 < 1 << 52
}

/// The replication state of a version or of a staged upload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stamps {
    /// In a replica, its position. In a staged upload, the position of the version that it becomes.
    pub replica_of: Option<Generation>,
    /// The position of the last change to each of [`MUTABLE_ATTRIBUTES`], or 0. Extending a retention does not count.
    positions: [Generation; 4],
}

impl Stamps {
    /// The position of the last change to an attribute.
    pub fn get(&self, kind: AttributeKind) -> Generation {
        Self::index(kind).map_or(Generation(0), |index| self.positions[index])
    }

    /// Raises that position.
    pub fn raise(&mut self, kind: AttributeKind, position: Generation) {
        if let Some(index) = Self::index(kind) {
            self.positions[index] = self.positions[index].max(position);
        }
    }

    /// Replaces that position.
    pub fn set(&mut self, kind: AttributeKind, position: Generation) {
        if let Some(index) = Self::index(kind) {
            self.positions[index] = position;
        }
    }

    fn index(kind: AttributeKind) -> Option<usize> {
        MUTABLE_ATTRIBUTES.iter().position(|known| *known == kind)
    }
}

impl Attributes {
    /// The position of the last change to the ACL, or 0.
    pub fn acl_stamp(&self) -> Generation {
        match self.get(AttributeKind::AclStamp) {
            Some(Attribute::AclStamp(position)) => *position,
            _ => Generation(0),
        }
    }

    /// The replication state, which is empty unless it is stored.
    pub fn stamps(&self) -> Stamps {
        match self.get(AttributeKind::Stamps) {
            Some(Attribute::Stamps(stamps)) => stamps.clone(),
            _ => Stamps::default(),
        }
    }
}

/// An object version or a delete marker, without its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaVersion {
    /// Its generation, which is the same in every cluster.
    pub position: Generation,
    /// [`VersionId::tag`]; `None` for the version `null`.
    pub tag: Option<u64>,
    /// Its time, in milliseconds since 1970.
    pub modified_ms: u64,
    /// `None` for a delete marker.
    pub object: Option<ReplicaObject>,
    /// Those of [`ReplicaVersion::ATTRIBUTES`] and [`ReplicaVersion::SITE_ATTRIBUTES`].
    pub attributes: Attributes,
}

/// See [`ReplicaVersion::object`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaObject {
    /// The length of the plaintext.
    pub size: u64,
    /// The entity tag.
    pub etag: Etag,
    /// The checksums.
    pub checksums: Vec<Checksum>,
    /// Content headers and user metadata.
    pub description: Description,
    /// Whether it was uploaded in parts.
    pub has_parts: bool,
}

impl ReplicaVersion {
    /// The attributes that every destination gets.
    pub const ATTRIBUTES: &[AttributeKind] = &[
        AttributeKind::Tags,
        AttributeKind::StorageClass,
        AttributeKind::Encryption,
        AttributeKind::Retention,
        AttributeKind::LegalHold,
        AttributeKind::ForeignId,
        AttributeKind::Stamps,
    ];

    /// The attributes that only the other site gets, because no other cluster has the same accounts.
    pub const SITE_ATTRIBUTES: &[AttributeKind] = &[AttributeKind::Acl, AttributeKind::AclStamp];

    /// Whether it has any of [`Self::SITE_ATTRIBUTES`].
    pub fn has_site_attributes(&self) -> bool {
        Self::SITE_ATTRIBUTES.iter().any(|kind| self.attributes.get(*kind).is_some())
    }

    /// Removes [`Self::SITE_ATTRIBUTES`].
    pub fn remove_site_attributes(&mut self) {
        self.attributes = std::mem::take(&mut self.attributes).select(Self::ATTRIBUTES);
    }

    /// The name by which requests address it.
    pub fn name(&self) -> VersionName {
        let native = |tag| VersionName::Id(VersionId { generation: self.position, tag });
        let foreign = self.attributes.foreign_id().map(ForeignId::name);
        self.tag.map_or(VersionName::Null, |tag| foreign.unwrap_or_else(|| native(tag)))
    }
}

/// The permanent removal of a version. For `null`, it also covers every lower position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// The position of the removed version.
    pub position: Generation,
    /// Its name.
    pub name: VersionName,
    /// The position at which its legal hold was last changed, or 0. The hold was off afterwards.
    pub hold_position: Generation,
    /// A lifecycle rule has removed it, so only the other site gets the tombstone.
    pub is_expiration: bool,
}

/// See [`crate::RangeOp::Replicate`]. It can be repeated, and commutes with other commands of its kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replicate {
    /// The key.
    pub at: KeyPoint,
    /// The bucket's configuration epoch as the gateway knows it.
    pub bucket_epoch: Epoch,
    /// The sending bucket.
    pub source: BucketId,
    /// A version returns if it was deleted before this time, and in this bucket only.
    pub resync_ms: u64,
    /// The change.
    pub change: ReplicaChange,
}

/// See [`Replicate::change`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaChange {
    /// Adds a version, or merges its attributes into the stored one. Without content, a missing object returns
    /// [`crate::Applied::ContentNeeded`].
    Version(ReplicaVersion, Option<ReplicaContent>),
    /// Removes a version.
    Tombstone(Tombstone),
    /// Removes a version whose governance retention was bypassed at this position.
    Bypassed(Tombstone, Generation),
}

impl ReplicaChange {
    pub(crate) fn apply_version(&self) -> u32 {
        let is_new = match self {
            Self::Version(version, _) => version.has_site_attributes(),
            Self::Tombstone(_) => false,
            Self::Bypassed(..) => true,
        };
        if is_new { crate::DELIVERY_VERSIONS.ranges } else { crate::REPLICATION_VERSIONS.ranges }
    }
}

/// The stored content of a new replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaContent {
    /// A fresh random id. Apply replaces its low half with the version's tag.
    pub object: ObjectId,
    /// Where the bytes are.
    pub location: Location,
}

/// See [`ReplicaContent::location`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Location {
    /// In extents that the command brings.
    Plain(Content),
    /// In all parts of a staged upload, whose encryption the object takes.
    Parts(UploadId, Vec<(PartSummary, ObjectId)>),
}

/// Why a bucket does not take a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ReplicaRefusal {
    /// The sender is not among the bucket's sources.
    #[error("the destination does not accept this source; run `ashlar replication resync`")]
    NotLinked,
    /// The version has an id or a lock, or is a delete marker.
    #[error("the destination needs versioning to be enabled")]
    NeedsVersioning,
    /// Only buckets that both had objects before they were linked can get here.
    #[error("the destination has a different version with the same id or position")]
    Conflict,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_follows_the_clock_but_never_precedes_the_newest() {
        let first = position_after(Generation(7), 1000, 5);
        assert_eq!(first, Generation(1000 << 20 | 5));
        assert_eq!(position_after(first, 3, 2), Generation(1000 << 20 | 1 << 16 | 2));
        assert!(position_after(Generation(0), u64::MAX, u16::MAX) < POSITION_MAX);
    }
}
