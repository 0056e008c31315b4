//! Apply versions, which determine how nodes apply log entries (`docs/adr/0022`).

use crate::history::HistoryOp;
use crate::notification::ConsumerOp;
use crate::{
    ChecksumAlgorithm, MERGE_VERSIONS, NodeId, PAUSE_APPLY_VERSION, RangeOp, RootOp,
    SPLIT_APPLY_VERSION, Versioned, Versioning,
};
use serde::{Deserialize, Serialize};

/// The apply versions of the root and of data ranges: the newest that a binary supports, or those
/// that a cluster uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyVersions {
    /// The root's version. 1: initial. 2: the root stores the cluster's apply versions. 3:
    /// versioning. 4: quotas, merges of empty ranges, adding disks to running nodes, restore from
    /// backup. 5: bucket profiles; pausing background jobs; no grants from a removed quota. 6: a
    /// move's target can redirect it. 7: bucket settings. 8: account quotas; bucket quotas outlast
    /// their buckets. 9: migration records and more identity kinds. 10: the change feed setting.
    /// 11: notification rules and targets. 12: the replication setting, and sites. 13: the settings
    /// for history, inventories, access logs and transforms.
    pub root: u32,
    /// The data ranges' version. 1: initial. 2: splits. 3: versioning. 4: quotas, merges of empty
    /// ranges. 5: only a current quota slice, not a past one, prevents a merge; extents freed by a
    /// fence get their own generation. 6: a retried delete gets its original result; all ranges
    /// refuse a bucket before any aborts its uploads; large part lists are freed over several
    /// entries. 7: object attributes, paged part lists. 8: the parts of all open uploads are
    /// counted; worker cursors. 9: migration. 10: change feeds. 11: consumers of change feeds. 12:
    /// bucket replication. 13: history, bucket snapshots and search. 15: shared content, and the
    /// history of attributes.
    pub ranges: u32,
}

/// The first versions with object versioning (`docs/adr/0023`).
pub const OBJECT_VERSIONS: ApplyVersions = ApplyVersions { root: 3, ranges: 3 };
/// The first root version that supports restore from backup (`docs/adr/0024`).
pub const RESTORE_APPLY_VERSION: u32 = 4;

/// The first root version that can add disks to a running node (`docs/adr/0028`).
pub const ADD_DISK_APPLY_VERSION: u32 = 4;
/// The first versions with bucket quotas (`docs/adr/0027`).
pub const QUOTAS: ApplyVersions = ApplyVersions { root: 4, ranges: 4 };
/// The first versions in which only a current quota slice, not a past one, keeps a range from
/// ending (`docs/adr/0025`).
pub const ENDED_QUOTAS: ApplyVersions = ApplyVersions { root: 5, ranges: 5 };
/// The first range version that distinguishes extents freed by a fence from those freed earlier
/// (D2).
pub const SWEEP_APPLY_VERSION: u32 = 5;
/// The first range version in which a retried delete gets its original result (C7).
pub const RETRIED_DELETES_APPLY_VERSION: u32 = 6;
/// The first range version that can refuse a bucket and keep its uploads.
pub const REFUSED_BUCKETS_APPLY_VERSION: u32 = 6;
/// The first range version that frees parts over several log entries.
pub const FREED_PARTS_APPLY_VERSION: u32 = 6;
/// The first root version with per-bucket profiles (`docs/adr/0030`).
pub const BUCKET_PROFILES_APPLY_VERSION: u32 = 5;
/// The first root version in which a move's target can redirect it (`docs/adr/0012`).
pub const TURNED_MOVES_APPLY_VERSION: u32 = 6;
/// The first versions with bucket settings and object attributes.
pub const SETTINGS_VERSIONS: ApplyVersions = ApplyVersions { root: 7, ranges: 7 };
/// The first versions that store long part lists in pages and answer [`crate::RangeQuery::ObjectSpan`].
pub const PAGED_MANIFEST_VERSIONS: ApplyVersions = SETTINGS_VERSIONS;
/// The first versions with account quotas.
pub const TENANT_VERSIONS: ApplyVersions = ApplyVersions { root: 8, ranges: 8 };
/// The first versions that support migration from another store.
pub const MIGRATION_VERSIONS: ApplyVersions = ApplyVersions { root: 9, ranges: 9 };
/// The first versions with change feeds.
pub const FEED_VERSIONS: ApplyVersions = ApplyVersions { root: 10, ranges: 10 };
/// The first versions with bucket notifications.
pub const NOTIFICATION_VERSIONS: ApplyVersions = ApplyVersions { root: 11, ranges: 11 };
/// The first versions with bucket replication and sites.
pub const REPLICATION_VERSIONS: ApplyVersions = ApplyVersions { root: 12, ranges: 12 };
/// The first versions with history and snapshots.
pub const HISTORY_VERSIONS: ApplyVersions = ApplyVersions { root: 13, ranges: 13 };
/// The first versions with search, inventories, access logs and transforms.
pub const SEARCH_VERSIONS: ApplyVersions = HISTORY_VERSIONS;
/// The first versions with named holds, returning disks and accepted losses.
pub const INCIDENT_VERSIONS: ApplyVersions = ApplyVersions { root: 14, ranges: 14 };
/// The first versions in which attributes and settings have a history, and a restore in place copies no data.
pub const UNDO_VERSIONS: ApplyVersions = ApplyVersions { root: 15, ranges: 15 };
/// The first versions that keep refused events and replicate every attribute of a version.
pub const DELIVERY_VERSIONS: ApplyVersions = ApplyVersions { root: 16, ranges: 16 };
/// The first versions with sleeping ranges, merges of ranges that hold rows, and one archive log per node.
pub const SCALE_VERSIONS: ApplyVersions = ApplyVersions { root: 17, ranges: 17 };
/// The first versions with device classes and compression.
pub const STORAGE_POLICY_VERSIONS: ApplyVersions = ApplyVersions { root: 18, ranges: 18 };
/// The newest apply versions that this binary supports.
pub const KNOWN_VERSIONS: ApplyVersions = STORAGE_POLICY_VERSIONS;

impl ApplyVersions {
    /// The last versions that concern only metadata nodes. Later ones need support from every node.
    pub const METADATA_ONLY: Self = Self { root: 6, ranges: 6 };

    /// The versions of a cluster whose root has recorded none.
    pub const FIRST: Self = Self { root: 1, ranges: 2 };

    /// Whether support for these versions implies support for `others`.
    pub fn include(&self, others: &Self) -> bool {
        self.root >= others.root && self.ranges >= others.ranges
    }

    /// The newest versions that both support.
    #[must_use]
    pub fn common(&self, other: &Self) -> Self {
        Self { root: self.root.min(other.root), ranges: self.ranges.min(other.ranges) }
    }
}

impl std::fmt::Display for ApplyVersions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "version {} of the root and {} of the ranges", self.root, self.ranges)
    }
}

impl ChecksumAlgorithm {
    /// The first apply version whose nodes can decode this algorithm.
    pub fn apply_version(self) -> u32 {
        match self {
            Self::Crc32 | Self::Crc32c | Self::Crc64Nvme | Self::Sha1 | Self::Sha256 => 1,
            Self::Sha512 | Self::Md5 | Self::XxHash64 | Self::XxHash3 | Self::XxHash128 => {
                SETTINGS_VERSIONS.ranges
            }
        }
    }
}

fn checksums_version(checksums: &[crate::Checksum]) -> u32 {
    checksums.iter().map(|checksum| checksum.algorithm.apply_version()).fold(1, u32::max)
}

impl RangeOp {
    /// The first apply version that supports this operation. It must not be proposed at an earlier
    /// one: a replica that cannot decode the entry would diverge (R4).
    pub fn apply_version(&self) -> u32 {
        match self {
            Self::PrepareSplit(_) | Self::StepSplit | Self::Split(_) | Self::SplitTold { .. } => {
                SPLIT_APPLY_VERSION
            }
            Self::PutWith(_, attributes)
            | Self::CreateUploadWith(_, attributes)
            | Self::RedescribeWith(_, attributes) => attributes.apply_version(),
            Self::ChangeAttribute(op) => op.change.kind().apply_version(),
            Self::CompleteUploadWith(..)
            | Self::DeleteVersionWith(..)
            | Self::ChangeRetention(..)
            | Self::Lifecycle(_) => SETTINGS_VERSIONS.ranges,
            Self::Summary(_) | Self::MoveInline(..) => SCALE_VERSIONS.ranges,
            Self::MarkIncompressible(_) => STORAGE_POLICY_VERSIONS.ranges,
            Self::SetCursor(..) => crate::cursor::CURSOR_APPLY_VERSION,
            Self::SetMode(_) | Self::Import(_) => MIGRATION_VERSIONS.ranges,
            Self::Feed(crate::feed::FeedOp::Consumer(
                _,
                ConsumerOp::Keep { .. } | ConsumerOp::Release { .. },
            )) => DELIVERY_VERSIONS.ranges,
            Self::Feed(crate::feed::FeedOp::Consumer(..)) => NOTIFICATION_VERSIONS.ranges,
            Self::Feed(_) => FEED_VERSIONS.ranges,
            Self::Replication(..) => REPLICATION_VERSIONS.ranges,
            Self::Replicate(op) => op.change.apply_version(),
            Self::RestoreKey(_)
            | Self::History(_, HistoryOp::Pin { .. } | HistoryOp::Lifecycle(..)) => {
                UNDO_VERSIONS.ranges
            }
            Self::History(..) => HISTORY_VERSIONS.ranges,
            Self::Attributed(_, op) => op.apply_version().max(FEED_VERSIONS.ranges),
            Self::ChangeSlice(_) => QUOTAS.ranges,
            Self::DeleteVersion(_) => OBJECT_VERSIONS.ranges,
            Self::End(_) | Self::Join(_) | Self::JoinTold { .. } => MERGE_VERSIONS.ranges,
            Self::EndWithRows(_) | Self::JoinWithRows(..) => SCALE_VERSIONS.ranges,
            Self::RefuseBucket { .. } => REFUSED_BUCKETS_APPLY_VERSION,
            Self::SetBucket(row) if row.versioning != Versioning::Off => OBJECT_VERSIONS.ranges,
            Self::Put(op) => checksums_version(&op.checksums),
            Self::PutPart(op) => checksums_version(&op.checksums),
            Self::CompleteUpload(op) => checksums_version(&op.checksums),
            Self::Redescribe(op) => checksums_version(&op.checksums),
            Self::CreateUpload(op) => {
                op.record.checksum.map_or(1, |(algorithm, _)| algorithm.apply_version())
            }
            Self::Delete(_)
            | Self::AbortUpload(_)
            | Self::Abandon(_)
            | Self::SetBucket(_)
            | Self::FenceBucket { .. }
            | Self::UnfenceBucket { .. }
            | Self::RaiseSessionFloor { .. }
            | Self::CollectDone { .. }
            | Self::RaiseApplyVersion { .. }
            | Self::ReportHash
            | Self::Repaired { .. }
            | Self::MarkLost(_)
            | Self::QueueOrphans { .. }
            | Self::Recode(_) => 1,
        }
    }
}

impl RootOp {
    /// The first root apply version that supports this operation. Data ranges are numbered
    /// separately.
    pub fn apply_version(&self) -> u32 {
        match self {
            Self::SetQuota { .. } | Self::BeginSliceStep { .. } | Self::EndSliceStep { .. } => {
                QUOTAS.root
            }
            Self::ReviveDisks { .. } | Self::SetMountPoints { .. } => INCIDENT_VERSIONS.root,
            Self::RecordUsage(_) | Self::SetClassProfile { .. } => SETTINGS_VERSIONS.root,
            Self::SetVersioning { .. } => OBJECT_VERSIONS.root,
            Self::AcceptLosses(_) => INCIDENT_VERSIONS.root,
            Self::Identity(op) => op.apply_version(),
            Self::Attributed { op, .. } => op.apply_version().max(UNDO_VERSIONS.root),
            Self::Follow { op, .. } => op.apply_version().max(REPLICATION_VERSIONS.root),
            Self::CreateBucketWith { settings, .. } => {
                let versions = settings.iter().map(|setting| setting.kind().apply_version());
                versions.fold(SETTINGS_VERSIONS.root, u32::max)
            }
            Self::ChangeSetting { change, .. } => change.kind().apply_version(),
            Self::ReplaceSetting { change, .. } => change.kind().apply_version().max(TENANT_VERSIONS.root),
            Self::AddDisk(_) => ADD_DISK_APPLY_VERSION,
            Self::EndSparing | Self::KeepGarbage(_) => RESTORE_APPLY_VERSION,
            Self::Hold(_) => INCIDENT_VERSIONS.root,
            Self::EndRange(_) | Self::Merge(_) => MERGE_VERSIONS.root,
            Self::EndRangeWithRows(_) => SCALE_VERSIONS.root,
            Self::SetProfile { .. } | Self::StrikeOffGroups(_) => BUCKET_PROFILES_APPLY_VERSION,
            Self::PauseWork { kind: crate::WorkKind::Lifecycle, .. }
            | Self::ResumeWork(crate::WorkKind::Lifecycle) => SETTINGS_VERSIONS.root,
            Self::PauseWork { kind: crate::WorkKind::Migration, .. }
            | Self::ResumeWork(crate::WorkKind::Migration) => MIGRATION_VERSIONS.root,
            Self::PauseWork { kind: crate::WorkKind::Restore, .. }
            | Self::ResumeWork(crate::WorkKind::Restore) => HISTORY_VERSIONS.root,
            Self::PauseWork { kind: crate::WorkKind::Inventory, .. }
            | Self::ResumeWork(crate::WorkKind::Inventory) => SEARCH_VERSIONS.root,
            Self::PauseWork { .. } | Self::ResumeWork(_) => PAUSE_APPLY_VERSION,
            Self::SetInlineLimit { .. } => SCALE_VERSIONS.root,
            Self::Policy(_) => STORAGE_POLICY_VERSIONS.root,
            Self::ScheduleRemoval(_) => SETTINGS_VERSIONS.root,
            Self::TurnMove { .. } => TURNED_MOVES_APPLY_VERSION,
            Self::Bootstrap { .. }
            | Self::IssueToken { .. }
            | Self::Join { .. }
            | Self::Boot { .. }
            | Self::SetDiskState { .. }
            | Self::Place(_)
            | Self::CreateBucket { .. }
            | Self::DeleteBucketBegin { .. }
            | Self::DeleteBucketDone { .. }
            | Self::DeleteBucketRollBack { .. }
            | Self::OpenSession { .. }
            | Self::EndSession { .. }
            | Self::AdvanceTime { .. }
            | Self::SetVoters { .. }
            | Self::BeginMove(_)
            | Self::Switch(_)
            | Self::LoseDisks { .. }
            | Self::JudgeDisk { .. }
            | Self::ReserveRange
            | Self::Split(_)
            | Self::BeginReplicaMove { .. }
            | Self::EndReplicaMove(_)
            | Self::CancelReplicaMove(_)
            | Self::DrainReplicas { .. }
            | Self::RemoveNode(_)
            // The proposer has checked that all nodes support it.
            | Self::RaiseApplyVersions { .. } => 1,
        }
    }
}

/// The release and apply versions that a metadata node reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVersions {
    /// The reporting node.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: u64,
    /// The release.
    pub release: String,
    /// By which versions it can apply.
    pub known: ApplyVersions,
}

impl NodeVersions {
    /// The values assumed for a node whose release predates this query.
    pub fn of_before(node: NodeId) -> Self {
        Self { node, incarnation: 0, release: String::new(), known: ApplyVersions::FIRST }
    }

    /// Whether it is such a release.
    pub fn is_of_before(&self) -> bool {
        self.release.is_empty()
    }
}

impl Versioned for NodeVersions {
    const NAME: &'static str = "versions of a node";
    const VERSION: u8 = 1;
}
