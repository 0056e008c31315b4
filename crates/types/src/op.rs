//! The commands of a range, and their outcomes.
//!
//! A command is applied, refused (certainly not applied), or unknown. The last has no value here:
//! it means that no answer arrived (C7).

use crate::{
    Attributes, BucketId, ChangeAttribute, Checksum, Content, Description, Epoch, Estate, Etag,
    Extent, ExtentId, ExtentOwner, Generation, Interval, Join, KeyPoint, MarkLost, NodeId,
    ObjectId, Orphan, PartSummary, RangeId, RequestToken, SessionId, SliceChanged, SliceStep,
    SlotSet, SplitAt, UploadId, UploadRecord, VersionName, Versioned,
};
use serde::{Deserialize, Serialize};

/// Identifies a command's sender and sequence number, for at-most-once execution.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The gateway session.
    pub session: SessionId,
    /// Counts the commands of that session, to all ranges together.
    pub seq: u64,
    /// Every answer below this seq has arrived: the range may forget those results.
    pub answered_below: u64,
    /// The range's applied index as the caller knew it before the first send of this command; 0: not known.
    pub base_index: u64,
}

/// One command to a range. It carries every nondeterministic input, such as times and ids (R9).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The sender. `None` for commands of background workers, which are idempotent.
    pub caller: Option<Caller>,
    /// The operation.
    pub op: RangeOp,
}

/// What a range is asked to change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeOp {
    /// Makes an object the current one of its key.
    Put(Box<Put>),
    /// Removes the current object of a key.
    Delete(Delete),
    /// Opens a multipart upload.
    CreateUpload(CreateUpload),
    /// Adds or replaces a part of an open upload.
    PutPart(Box<PutPart>),
    /// Makes the parts of an upload the current object of its key.
    CompleteUpload(Box<CompleteUpload>),
    /// Ends an upload without an object.
    AbortUpload(AbortUpload),
    /// Replaces description and time of the current object, keeping its content: a self-copy with REPLACE.
    Redescribe(Box<Redescribe>),
    /// The command that the caller numbered `seq` was given up before it was proposed: if the log has not seen it, it
    /// never happens, and its extents go to the gc queue.
    Abandon(Abandon),
    /// Installs a bucket row, if it is newer.
    SetBucket(BucketRow),
    /// If the bucket is empty, refuses further operations on it and aborts its open uploads.
    FenceBucket {
        /// The bucket.
        bucket: BucketId,
        /// The epoch of the bucket's row from then on.
        epoch: Epoch,
    },
    /// Takes the fence back: the deletion was rolled back.
    UnfenceBucket {
        /// The bucket.
        bucket: BucketId,
        /// The epoch of the bucket's row from then on.
        epoch: Epoch,
    },
    /// Refuses every session below this one that is not listed as living.
    RaiseSessionFloor {
        /// Sessions below are refused.
        floor: SessionId,
        /// But these still live.
        living: Vec<SessionId>,
    },
    /// These extents were deleted on every assigned disk that answered.
    CollectDone {
        /// The extents.
        extents: Vec<ExtentId>,
    },
    /// Raises the version of apply: every holder supports it.
    RaiseApplyVersion {
        /// The new apply version.
        version: u32,
    },
    /// Without an effect: an entry at which the states of replicas can be compared.
    ReportHash,
    /// Shards that were missing are on stable storage now.
    Repaired {
        /// The extent as the sender read it. The command has no effect if the reference has
        /// changed.
        extent: Extent,
        /// The slots that are no longer missing.
        slots: SlotSet,
    },
    /// Shards of a referenced extent are missing from their assigned disks.
    MarkLost(Box<MarkLost>),
    /// Adds unreferenced extents to the gc queue. Their sessions must be fenced in this range.
    QueueOrphans {
        /// The extents.
        orphans: Vec<Orphan>,
    },
    /// The content of an extent, written again under another code, takes its place.
    Recode(Box<Recode>),
    /// Prepares a split. Every later entry also maintains the state that the right side will need.
    PrepareSplit(SplitAt),
    /// Counts or copies more rows of the right side. After the split, removes rows that the range
    /// no longer owns.
    StepSplit,
    /// The right side of a prepared split is a range of its own from this entry on.
    Split(SplitAt),
    /// The root's directory has both sides of the split that made `child`.
    SplitTold {
        /// The right side.
        child: RangeId,
    },
    /// Removes one version of a key, or one delete marker, for good.
    DeleteVersion(DeleteVersion),
    /// Changes the slice of a bucket's quota. Done once under its number.
    ChangeSlice(SliceStep),
    /// Ends this range if it is empty; it then refuses all requests. The result is
    /// [`Applied::Ended`], also on a retry. A range that has since taken over the keys reports the
    /// command as done.
    End(RangeId),
    /// Takes over the keys of the right neighbour, which has ended.
    Join(Box<Join>),
    /// The root's directory has the merge by which this range has ended.
    JoinTold {
        /// The range that has ended.
        gone: RangeId,
    },
    /// As [`RangeOp::FenceBucket`], but open uploads stay: another range may still say that the bucket is not empty.
    RefuseBucket {
        /// The bucket.
        bucket: BucketId,
        /// The epoch of the bucket's row from then on.
        epoch: Epoch,
    },
    /// [`RangeOp::Put`] of an object with attributes.
    PutWith(Box<Put>, Attributes),
    /// [`RangeOp::CreateUpload`] with the attributes that the completed object will have.
    CreateUploadWith(Box<CreateUpload>, Attributes),
    /// [`RangeOp::Redescribe`] that also replaces all attributes.
    RedescribeWith(Box<Redescribe>, Attributes),
    /// Sets or removes one attribute of a version. Its id, ETag and modification time do not change.
    ChangeAttribute(Box<ChangeAttribute>),
    /// [`RangeOp::DeleteVersion`] in a bucket with object lock.
    DeleteVersionWith(DeleteVersion, crate::lock::LockCheck),
    /// [`RangeOp::ChangeAttribute`] that may shorten an expired or bypassed retention period.
    ChangeRetention(Box<ChangeAttribute>, crate::lock::LockCheck),
    /// Applies lifecycle actions.
    Lifecycle(crate::lifecycle::LifecycleBatch),
    /// [`RangeOp::CompleteUpload`] with the bucket's default retention, for an upload that specified none.
    CompleteUploadWith(Box<CompleteUpload>, crate::lock::DefaultRetention),
    /// Stores or removes the position of a background worker.
    SetCursor(crate::cursor::CursorId, Option<Vec<u8>>),
    /// Advances the migration mode of a bucket. Repeat it while the result is [`Applied::MarksLeft`].
    SetMode(crate::migration::SetMode),
    /// Changes an unsettled key of a bucket that is being migrated.
    Import(Box<crate::migration::Import>),
    /// Starts, stops or trims the change feed of a bucket.
    Feed(crate::feed::FeedOp),
    /// A client's command on an object or an upload, with the request behind it. A range that records the bucket's
    /// changes accepts such commands only in this form.
    Attributed(Box<crate::feed::Requester>, Box<RangeOp>),
    /// Changes the replication setting or the queues of a bucket.
    Replication(BucketId, crate::replication::ReplicationOp),
    /// Merges a version or a removal from another bucket. Like a client's command, it needs [`RangeOp::Attributed`].
    Replicate(Box<crate::replication::Replicate>),
    /// Configures, snapshots or prunes the history of a bucket.
    History(BucketId, crate::history::HistoryOp),
    /// Gives a key its past state without copying content, unless it has that state. It needs [`RangeOp::Attributed`].
    RestoreKey(Box<crate::history::RestoreKey>),
    /// Ends this range if its rows fit into a [`crate::Transfer`]. Its leader then sends that to the root.
    EndWithRows(RangeId),
    /// Takes over the keys and rows of the right neighbour, if the range still has this epoch.
    JoinWithRows(Epoch, Box<crate::Transfer>),
    /// Starts or ends a scan that narrows a summary.
    Summary(Box<crate::summary::SummaryOp>),
    /// Replaces the inline bytes of a content with the one extent that holds a copy of them.
    MoveInline(Box<ExtentOwner>, Content),
    /// Records that compression saves too little of an extent, if its owner still references it unchanged.
    MarkIncompressible(Box<(ExtentOwner, Extent)>),
}

/// The condition of a write, evaluated during apply (C3).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum WriteCondition {
    /// None.
    #[default]
    Always,
    /// `If-None-Match: *`
    Absent,
    /// `If-Match: *`
    Present,
    /// `If-Match: <etag>[, …]`
    Matches(Vec<Etag>),
    /// A comparison with an etag that no object can have (not an MD5): never met, but an absent key is still 404.
    MatchesNothing,
}

/// See [`RangeOp::Put`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The bucket and key.
    pub at: KeyPoint,
    /// The bucket's configuration epoch as the gateway knows it.
    pub bucket_epoch: Epoch,
    /// Only if.
    pub condition: WriteCondition,
    /// A fresh random id.
    pub object: ObjectId,
    /// The proposer's wall clock, in milliseconds since 1970.
    pub modified_ms: u64,
    /// MD5 of the content.
    pub etag: Etag,
    /// Its checksums.
    pub checksums: Vec<Checksum>,
    /// What the client said of it.
    pub description: Description,
    /// The extents and inline tail.
    pub content: Content,
    /// The request.
    pub token: Option<RequestToken>,
}

/// See [`RangeOp::Delete`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delete {
    /// The bucket and key.
    pub at: KeyPoint,
    /// The bucket's configuration epoch as the gateway knows it.
    pub bucket_epoch: Epoch,
    /// Only if.
    pub condition: WriteCondition,
    /// The proposer's wall clock, in milliseconds since 1970.
    pub deleted_ms: u64,
    /// The request.
    pub token: Option<RequestToken>,
}

/// See [`RangeOp::DeleteVersion`]. Done where there is no such version, too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteVersion {
    /// The bucket and key.
    pub at: KeyPoint,
    /// The bucket's configuration epoch as the gateway knows it.
    pub bucket_epoch: Epoch,
    /// The version.
    pub version: VersionName,
}

/// See [`RangeOp::CreateUpload`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateUpload {
    /// The bucket and key.
    pub at: KeyPoint,
    /// The bucket's configuration epoch as the gateway knows it.
    pub bucket_epoch: Epoch,
    /// A fresh random id.
    pub upload: UploadId,
    /// What it is; the range gives it its generation.
    pub record: UploadRecord,
}

/// See [`RangeOp::PutPart`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutPart {
    /// The bucket and key.
    pub at: KeyPoint,
    /// The bucket's configuration epoch as the gateway knows it.
    pub bucket_epoch: Epoch,
    /// The upload.
    pub upload: UploadId,
    /// 1 to 10,000.
    pub number: u16,
    /// A fresh random id.
    pub object: ObjectId,
    /// The proposer's wall clock, in milliseconds since 1970.
    pub modified_ms: u64,
    /// MD5 of the content.
    pub etag: Etag,
    /// Its checksums.
    pub checksums: Vec<Checksum>,
    /// The extents and inline tail.
    pub content: Content,
}

/// See [`RangeOp::CompleteUpload`]. The gateway has read the parts, checked the client's list against them and computed
/// etag and checksums; apply judges that they are still the same parts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompleteUpload {
    /// The bucket and key.
    pub at: KeyPoint,
    /// The bucket's configuration epoch as the gateway knows it.
    pub bucket_epoch: Epoch,
    /// The upload.
    pub upload: UploadId,
    /// Only if.
    pub condition: WriteCondition,
    /// A fresh random id.
    pub object: ObjectId,
    /// The proposer's wall clock, in milliseconds since 1970.
    pub modified_ms: u64,
    /// The chosen parts in ascending order, each with the content id that the gateway saw.
    pub parts: Vec<(PartSummary, ObjectId)>,
    /// The object's entity tag.
    pub etag: Etag,
    /// The object's checksums.
    pub checksums: Vec<Checksum>,
    /// The request.
    pub token: Option<RequestToken>,
}

/// See [`RangeOp::AbortUpload`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortUpload {
    /// The bucket and key.
    pub at: KeyPoint,
    /// The bucket's configuration epoch as the gateway knows it.
    pub bucket_epoch: Epoch,
    /// The upload.
    pub upload: UploadId,
}

/// See [`RangeOp::Redescribe`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redescribe {
    /// The bucket and key.
    pub at: KeyPoint,
    /// The bucket's configuration epoch as the gateway knows it.
    pub bucket_epoch: Epoch,
    /// Only if.
    pub condition: WriteCondition,
    /// Only if the current object still has this generation.
    pub generation: Generation,
    /// The proposer's wall clock, in milliseconds since 1970.
    pub modified_ms: u64,
    /// What the client says of it now.
    pub description: Description,
    /// Its checksums from now on.
    pub checksums: Vec<Checksum>,
    /// The request.
    pub token: Option<RequestToken>,
}

/// See [`RangeOp::Abandon`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abandon {
    /// Where the abandoned command would have gone.
    pub at: KeyPoint,
    /// The seq under which it would have been sent. The abandoning command is sent under this seq itself.
    pub seq: u64,
    /// The content that the command would have referenced.
    pub content: Content,
}

/// See [`RangeOp::Recode`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recode {
    /// The record that references the extent.
    pub owner: ExtentOwner,
    /// The extent as the sender read it. The command has no effect if the reference has changed.
    pub extent: Extent,
    /// The copy: one extent of the same length and checksum.
    pub content: Content,
}

/// A range's copy of the bucket state that apply depends on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketRow {
    /// The bucket.
    pub bucket: BucketId,
    /// Increases with every change of the row.
    pub epoch: Epoch,
    /// Whether it takes operations.
    pub state: BucketState,
    /// Whether versions are kept.
    pub versioning: Versioning,
}

/// Whether a bucket takes operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BucketState {
    /// The bucket accepts operations.
    Open,
    /// It is being deleted: every operation is refused.
    Fenced,
}

/// Whether a bucket keeps versions. A range applies others than `Off` from version 3 of apply on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Versioning {
    /// Never enabled.
    Off,
    /// Enabled.
    On,
    /// Enabled earlier, now suspended.
    Suspended,
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It was applied.
    Applied(Applied),
    /// It was not applied, and the log knows why.
    Refused(Refusal),
}

/// What an applied command gives back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// Nothing but that it was done.
    Done,
    /// An object is the current one of its key.
    Written {
        /// Its generation.
        generation: Generation,
        /// Its entity tag: of a retry, that of the first success.
        etag: Etag,
        /// Its time: of a retry, that of the first success.
        modified_ms: u64,
        /// Its checksums.
        checksums: Vec<Checksum>,
    },
    /// The key has no current object now.
    Deleted {
        /// Whether it had one.
        existed: bool,
    },
    /// A bucket row was fenced; the interval of the range for which that holds.
    Fenced(Interval),
    /// A step of a split was done.
    Stepped {
        /// Whether more are left.
        more: bool,
    },
    /// As `Written`, where the bucket keeps versions, or did.
    WrittenVersion {
        /// Its generation.
        generation: Generation,
        /// Its entity tag: of a retry, that of the first success.
        etag: Etag,
        /// Its time: of a retry, that of the first success.
        modified_ms: u64,
        /// Its checksums.
        checksums: Vec<Checksum>,
        /// The version.
        version: VersionName,
    },
    /// The newest version of the key is a delete marker now.
    Marked {
        /// The version.
        version: VersionName,
    },
    /// There is no such version (any more).
    VersionDeleted {
        /// Whether it was a delete marker that was removed.
        marker: bool,
    },
    /// A slice of a quota has changed.
    SliceChanged(SliceChanged),
    /// The range has ended, with this merge state.
    Ended(Box<Estate>),
    /// An attribute was set or removed.
    AttributeChanged {
        /// The version that was changed; `None` if the bucket never had versioning.
        version: Option<VersionName>,
    },
    /// Some migration marks were removed, and more may be left.
    MarksLeft,
    /// Events were removed from a change feed.
    FeedTrimmed {
        /// The number of events.
        events: u64,
        /// Whether the command should be repeated.
        more: bool,
    },
    /// Nothing has changed: the replica must be sent again with its content.
    ContentNeeded,
    /// The repeated answer to a quota step. A merge has since added keys that need a step of their own.
    SliceIncomplete(SliceChanged),
}

/// Why a command was not applied. The same on every replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The condition was not met: 412.
    #[error("the write precondition failed")]
    ConditionFailed,
    /// `If-Match` on a key without an object: 404.
    #[error("the object does not exist")]
    NoSuchKey,
    /// The upload is not open: 404.
    #[error("the multipart upload does not exist")]
    NoSuchUpload,
    /// A part is not the one that the gateway read: read the parts again.
    #[error("the upload's parts changed concurrently: retry the request")]
    PartsChanged,
    /// The object is not the one that the gateway read: read it again.
    #[error("the object changed concurrently: retry the request")]
    ObjectChanged,
    /// The bucket is being deleted, or is gone: ask the root.
    #[error("the bucket is being deleted")]
    BucketFenced,
    /// The range has never heard of the bucket, or knows it by a later epoch: fetch the row from the root.
    #[error("the bucket configuration changed concurrently: retry the request")]
    BucketEpoch {
        /// The epoch that the range knows; `None`: it has no row yet.
        known: Option<Epoch>,
    },
    /// The bucket has objects: it is not fenced.
    #[error("the bucket is not empty")]
    BucketNotEmpty,
    /// The session has been fenced: open another. A resend's outcome is unknown.
    #[error("the gateway session has ended")]
    SessionFenced,
    /// The result of this seq was dropped: a resend's outcome is unknown.
    #[error("the outcome of this command is no longer known")]
    Forgotten,
    /// The command was abandoned before it came.
    #[error("the command was cancelled by its sender")]
    Abandoned,
    /// The command names extents of another session.
    #[error("the command references extents written by another gateway session")]
    ForeignExtent,
    /// The key lies outside the range's interval: refresh the range directory.
    #[error("the key belongs to another range: retry the request")]
    OutsideRange,
    /// The op is not known to this apply version.
    #[error("the operation is invalid or not supported by the range's apply version")]
    Unsupported,
    /// The extent is not named so any more, or does not miss these slots.
    #[error("the extent was deleted or has already been repaired")]
    NotMissing,
    /// The extent is not named as the caller saw it.
    #[error("the extent was deleted or changed concurrently")]
    ExtentChanged,
    /// With these slots the extent would miss more than it can.
    #[error("too few shards would remain to read the extent")]
    TooFewLeft,
    /// An orphan's session is not fenced here, so the extent may still become referenced.
    #[error("the gateway session that wrote the extent is still active in this range")]
    SessionLives,
    /// A supposed orphan is referenced here.
    #[error("the extent is still referenced by this range")]
    ExtentNamed,
    /// One split at a time, and its rows are removed before the next.
    #[error("the range is being split: wait for the split to finish")]
    Splitting,
    /// No such split is prepared, or steps are left.
    #[error("this split is not prepared")]
    NotPrepared,
    /// One side would be empty.
    #[error("the range cannot be split there: choose a key inside the range, after its first key")]
    BadSplitPoint,
    /// The range's membership is changing. Both sides of a split inherit it, so it must be stable.
    #[error("the range's replicas are being changed: try again later")]
    MembersChanging,
    /// The write exceeds the range's quota slice. The caller must get a grant and retry.
    #[error(
        "{growth} more bytes would exceed the bucket's quota: raise the quota, or delete objects unless a history keeps them"
    )]
    NoRoom {
        /// By how much the bucket would grow.
        growth: u64,
        /// The shortfall of the slice. 0: the slice suffices, but the range must request a grant.
        lacking: u64,
    },
    /// A later step has changed the slice already.
    #[error("the range's share of the bucket quota changed concurrently")]
    StaleStep,
    /// It cannot end: something would be lost.
    #[error("the range is not empty: {0}")]
    RangeInUse(InUse),
    /// There is no range beside it that could take its keys, or they do not lie beside each other as they were seen.
    #[error("the ranges are not adjacent, or changed concurrently")]
    NotNeighbours,
    /// The key has no version with this id: 404.
    #[error("the object version does not exist")]
    NoSuchVersion,
    /// The version is a delete marker, which has no attributes.
    #[error("the version is a delete marker")]
    DeleteMarker {
        /// The marker's version.
        version: VersionName,
        /// When it was committed, in milliseconds since 1970.
        modified_ms: u64,
    },
    /// The version has a legal hold or an active retention period.
    #[error("the version is protected by object lock: see its retention and legal hold")]
    Locked,
    /// Object lock and versioning conflict.
    #[error("object lock needs versioning: enable versioning first, and do not suspend it")]
    LockNeedsVersioning,
    /// The bucket's migration does not allow this yet.
    #[error("the bucket is being migrated: see `ashlar migrate status`")]
    Migrating,
    /// The key must be compared with the migration's source first.
    #[error("the key has not been migrated yet: retry the request")]
    Unsettled,
    /// The bucket's mode or the key's mark is not the one that the sender read.
    #[error("the migration state changed concurrently")]
    StaleImport,
    /// The range records the bucket's changes: send the command again as [`RangeOp::Attributed`].
    #[error("the bucket has a change feed, so the command must name its request")]
    RequesterRequired,
    /// The range cannot end, because the cursors of a change feed rely on its boundaries.
    #[error("the range covers a bucket that has a change feed")]
    HasFeed,
    /// A read of a change feed would miss events.
    #[error(
        "the cursor has expired: changes after it were removed or not recorded, or it belongs to another bucket; \
         get a new cursor, then list the bucket"
    )]
    FeedGap,
    /// The range cannot end, because it holds the replication state of a bucket.
    #[error("the range covers a replicated bucket")]
    HasReplication,
    /// The bucket does not take a replica.
    #[error("{0}")]
    Replica(crate::replication::ReplicaRefusal),
    /// The snapshot with this number is being taken: wait briefly, and send the command again.
    #[error("a snapshot of the bucket is being taken: retry the request")]
    Frozen(u64),
    /// The range cannot end, because its neighbour would not record the bucket's history.
    #[error("the range covers a bucket that keeps its history")]
    HasHistory,
    /// The bucket's history does not allow it.
    #[error("{0}")]
    History(crate::history::HistoryRefusal),
    /// The range's rows do not fit into a [`crate::Transfer`].
    #[error("the range has too much metadata to be merged")]
    TooLargeToMerge,
    /// The range stores events of a bucket that its left neighbour also covers.
    #[error("the range cannot be merged until its change feed events have expired")]
    HasEvents,
}

/// What keeps a range from ending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum InUse {
    /// Objects, versions, uploads, or temporary records of completed uploads and of deletes.
    #[error("it has objects, versions, or uploads that are open or were completed within 7 days")]
    Objects,
    /// Extents in its gc queue, or in its repair index.
    #[error("it has extents waiting for deletion or repair")]
    Extents,
    /// More bucket rows than a merge can pass on.
    #[error("it holds state for too many buckets")]
    Buckets,
    /// A slice of the quota of a bucket.
    #[error("it covers a bucket that has or had a quota")]
    Quota,
}

/// One entry of a range's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The range's epoch under which the batch was proposed.
    pub epoch: Epoch,
    /// The proposer's cluster time in milliseconds since 1970; 0 if unknown. Expiry uses the latest
    /// such time.
    pub proposed_ms: u64,
    /// The commands. Each is evaluated separately.
    pub commands: Vec<Command>,
}

impl Versioned for Batch {
    const NAME: &'static str = "batch";
    const VERSION: u8 = 1;
}

impl Versioned for Command {
    const NAME: &'static str = "command";
    const VERSION: u8 = 1;
}

/// What a sent command is answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandReply {
    /// The log index at which the command was applied: the caller's next `base_index`. 0 means that
    /// an earlier command had the same effect and this one is not in the log. The caller must then
    /// still abandon its extents, and an earlier send may still be applied.
    pub index: u64,
    /// The outcome.
    pub outcome: Outcome,
}

impl Versioned for CommandReply {
    const NAME: &'static str = "command reply";
    const VERSION: u8 = 1;
}

/// A range as the root's directory names it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeDescriptor {
    /// Its id.
    pub id: RangeId,
    /// Its epoch: grows with every change of interval.
    pub epoch: Epoch,
    /// Its slice of the key space.
    pub interval: Interval,
    /// The nodes that hold it.
    pub voters: Vec<NodeId>,
}

impl Versioned for RangeDescriptor {
    const NAME: &'static str = "range descriptor";
    const VERSION: u8 = 1;
}
