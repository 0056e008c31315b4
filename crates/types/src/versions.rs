//! By which version nodes apply what is in the logs (`docs/adr/0022`).

use crate::history::HistoryOp;
use crate::notification::ConsumerOp;
use crate::{
    ChecksumAlgorithm, MERGE_VERSIONS, NodeId, PAUSE_APPLY_VERSION, RangeOp, RootOp,
    SPLIT_APPLY_VERSION, Versioned, Versioning,
};
use serde::{Deserialize, Serialize};

/// Versions of apply: of the root, and of the ranges of data. What a binary knows up to, or what a cluster uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyVersions {
    /// Of the root. 1: the first. 2: the root keeps by which versions the cluster applies. 3: buckets keep versions.
    /// 4: buckets have quotas, empty ranges end, disks come into nodes that run, a cluster may go on from a backup.
    /// 5: buckets have profiles of their own; work behind the foreground can be paused; a quota that was taken back is
    /// granted to nobody. 6: a slot may be sent elsewhere by the disk to which it moves. 7: bucket settings.
    /// 8: account quotas; bucket quotas outlast their buckets. 9: migration records and more identity kinds.
    /// 10: the change feed setting. 11: notification rules and targets. 12: the replication setting, and sites.
    /// 13: the settings for history, inventories, access logs and transforms.
    pub root: u32,
    /// Of the ranges of data. 1: the first. 2: ranges split. 3: buckets keep versions. 4: buckets have quotas, empty
    /// ranges end. 5: no range ends with a slice of a quota, all others may; what a fence frees has a generation of its own.
    /// 6: a delete that its client sends again is answered as it was; all ranges refuse a bucket before any aborts its uploads;
    /// many parts are freed by several entries. 7: object attributes, paged part lists.
    /// 8: the parts of all open uploads are counted; worker cursors. 9: migration. 10: change feeds.
    /// 11: consumers of change feeds. 12: bucket replication. 13: history, snapshots and search.
    /// 15: shared content, and the history of attributes.
    pub ranges: u32,
}

/// From these on buckets may keep versions of objects (`docs/adr/0023`).
pub const OBJECT_VERSIONS: ApplyVersions = ApplyVersions { root: 3, ranges: 3 };
/// From this version of the root on a cluster may go on from a backup (`docs/adr/0024`).
pub const RESTORE_APPLY_VERSION: u32 = 4;

/// From this version of the root on disks may come into a node that runs (`docs/adr/0028`).
pub const ADD_DISK_APPLY_VERSION: u32 = 4;
/// From these on buckets may have quotas (`docs/adr/0027`).
pub const QUOTAS: ApplyVersions = ApplyVersions { root: 4, ranges: 4 };
/// From these on a range may end whose buckets had a quota once, and none that has a slice of one (`docs/adr/0025`).
pub const ENDED_QUOTAS: ApplyVersions = ApplyVersions { root: 5, ranges: 5 };
/// From this version of the ranges on what a fence frees is told from what was freed before (D2).
pub const SWEEP_APPLY_VERSION: u32 = 5;
/// From this version of the ranges on a delete that its client sends again is answered as it was (C7).
pub const RETRIED_DELETES_APPLY_VERSION: u32 = 6;
/// From this version of the ranges on they may refuse a bucket and keep its uploads.
pub const REFUSED_BUCKETS_APPLY_VERSION: u32 = 6;
/// From this version of the ranges on the parts of what has ended are freed a few an entry.
pub const FREED_PARTS_APPLY_VERSION: u32 = 6;
/// From this version of the root on buckets may have profiles of their own (`docs/adr/0030`).
pub const BUCKET_PROFILES_APPLY_VERSION: u32 = 5;
/// From this version of the root on a slot may be sent elsewhere by the disk to which it moves (`docs/adr/0012`).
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
/// The newest apply versions that this binary supports.
pub const KNOWN_VERSIONS: ApplyVersions = SCALE_VERSIONS;

impl ApplyVersions {
    /// The last versions that concern only metadata nodes. Later ones need support from every node.
    pub const METADATA_ONLY: Self = Self { root: 6, ranges: 6 };

    /// What a cluster applies by whose root says nothing of it.
    pub const FIRST: Self = Self { root: 1, ranges: 2 };

    /// Whether whoever knows these can apply by the others.
    pub fn include(&self, others: &Self) -> bool {
        self.root >= others.root && self.ranges >= others.ranges
    }

    /// What both know.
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
    /// The first version of apply that knows it. It is proposed only in a range that applies by that, or by a later one:
    /// who does not know it could not read its entry, and would come to another state (R4).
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
    /// The first version of apply of the root that knows it. Ranges of data have none of this, and so their own numbers.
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
            // whoever proposes it has asked all
            | Self::RaiseApplyVersions { .. } => 1,
        }
    }
}

/// What the metadata role of a node says of its binary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVersions {
    /// Who says it.
    pub node: NodeId,
    /// Which start of the node says it.
    pub incarnation: u64,
    /// The release.
    pub release: String,
    /// By which versions it can apply.
    pub known: ApplyVersions,
}

impl NodeVersions {
    /// What a node is taken to say whose release is of before there was this question.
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
