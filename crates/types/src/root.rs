//! The operations of the root range: the map, the buckets, the range directory, the sessions.

use crate::journal::{IdentityOp, JournalAnswer, JournalQuery};
use crate::{
    Applied, ApplyVersions, BucketId, BucketName, BucketQuota, BucketRow, BucketSetting,
    BucketState, ClusterId, ClusterMap, Disk, DiskId, DiskState, Epoch, Estate, KeptFrom, KeyPoint,
    MergeDone, Node, NodeId, Pauses, PgId, PlacementDiff, PlacementGroup, Profile, RangeDescriptor,
    RangeId, ReplicaDirectory, ReplicaMove, Role, SessionId, SettingChange, SettingKind,
    SliceChange, SliceChanged, SlotMove, SplitDone, Versioned, Versioning, WholeMap, WorkKind,
};
use serde::{Deserialize, Serialize};

/// What the root range is asked to change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootOp {
    /// The first entry of all: the cluster, its first nodes and ranges. A second one is refused.
    Bootstrap {
        /// A random id.
        cluster: ClusterId,
        /// The nodes that are known from the start.
        nodes: Vec<Node>,
        /// The ranges: disjoint, and covering all.
        ranges: Vec<RangeDescriptor>,
        /// The bucket region's name.
        region: String,
    },
    /// Issues a one-time token (its hash only) with which a node may join.
    IssueToken {
        /// SHA-256 of the token.
        hash: [u8; 32],
        /// Cluster time after which it is void, in milliseconds since 1970.
        expires_ms: u64,
    },
    /// A new node, admitted by a token. Its id is the log index of this entry.
    Join {
        /// SHA-256 of the token.
        token: [u8; 32],
        /// 0: the token expires by cluster time. Earlier releases send the proposer's wall clock,
        /// and the later of the two times applies.
        now_ms: u64,
        /// The display name.
        name: String,
        /// The failure domain.
        zone: String,
        /// The address of the internal port.
        address: String,
        /// The node's roles.
        roles: Vec<Role>,
    },
    /// A node has booted: its incarnation (which must grow), its address and zone now.
    Boot {
        /// The node.
        node: NodeId,
        /// Greater than any before.
        incarnation: u64,
        /// The current address of the internal port.
        address: String,
        /// The disks found at boot. New ones are added; known ones must have a higher incarnation.
        disks: Vec<Disk>,
    },
    /// A disk is suspected, dead, or well again.
    SetDiskState {
        /// The disk.
        disk: DiskId,
        /// The new state.
        state: DiskState,
    },
    /// A change of the placement groups.
    Place(PlacementDiff),
    /// A new bucket.
    CreateBucket {
        /// Its name.
        name: BucketName,
        /// A random id: never used before.
        bucket: BucketId,
        /// Who owns it.
        owner: String,
        /// The proposer's wall clock, in milliseconds since 1970.
        created_ms: u64,
    },
    /// Starts the deletion of a bucket: while it lasts, its operations are refused by 409.
    DeleteBucketBegin {
        /// Its name.
        name: BucketName,
        /// The bucket under that name.
        bucket: BucketId,
    },
    /// The fenced intervals cover the bucket: it is gone.
    DeleteBucketDone {
        /// Its name.
        name: BucketName,
        /// The bucket under that name.
        bucket: BucketId,
        /// The epoch assigned when this deletion began. A command from another deletion is refused.
        epoch: Epoch,
    },
    /// A range was not empty: the bucket lives on, under a later epoch.
    DeleteBucketRollBack {
        /// Its name.
        name: BucketName,
        /// The bucket under that name.
        bucket: BucketId,
        /// The epoch assigned when this deletion began. A command from another deletion is refused.
        epoch: Epoch,
    },
    /// Opens a gateway session. Its id is the log index of this entry.
    OpenSession {
        /// The gateway's node.
        node: NodeId,
        /// Its incarnation.
        incarnation: u64,
    },
    /// A session was closed, or its lease expired. The ranges fence it afterwards.
    EndSession {
        /// The session.
        session: SessionId,
    },
    /// Cluster time: never backwards.
    AdvanceTime {
        /// In milliseconds since 1970.
        now_ms: u64,
    },
    /// The voters of a range have changed.
    SetVoters {
        /// The range as it is now: same id and interval, next epoch.
        range: RangeDescriptor,
    },
    /// Starts a slot's move, or redirects it if its target is lost. New shards go to the target;
    /// the assigned disk keeps the existing ones.
    BeginMove(SlotMove),
    /// Completes a move: the target has all live shards, and becomes the slot's assigned disk.
    Switch(SlotMove),
    /// Disks are declared dead together, as decided from the map at this epoch.
    LoseDisks {
        /// The expected map epoch. The command is refused at any other.
        base: Epoch,
        /// The disks.
        disks: Vec<DiskId>,
    },
    /// An automatic change between healthy and suspect. Refused if the state has changed since, so
    /// that an operator's decision takes precedence.
    JudgeDisk {
        /// The disk.
        disk: DiskId,
        /// The expected state.
        from: DiskState,
        /// The new state.
        to: DiskState,
    },
    /// An id for a range, never used before.
    ReserveRange,
    /// Replaces a split range with both sides in the directory. Idempotent.
    Split(SplitDone),
    /// A replica of a range begins to move. Refused unless these are the range's voters, and none of its replicas moves.
    BeginReplicaMove {
        /// The voters from which it was decided.
        voters: Vec<NodeId>,
        /// The replica move.
        step: ReplicaMove,
    },
    /// The range's members are as the move wants them: they are its voters from now on.
    EndReplicaMove(ReplicaMove),
    /// The move is given up: the voters remain what they were.
    CancelReplicaMove(ReplicaMove),
    /// Starts or stops draining a node's replicas.
    DrainReplicas {
        /// The node.
        node: NodeId,
        /// Whether they are to leave it.
        drain: bool,
    },
    /// Removes a node for good. Refused while it has disks or replicas.
    RemoveNode(NodeId),
    /// Raises the root's apply version from the next entry on, and the limit for the ranges. Every
    /// node that may hold a replica must support them. Refused if the map epoch has changed since
    /// the nodes were polled, because a node that joined or rebooted may be older.
    RaiseApplyVersions {
        /// The map epoch at which the nodes were polled.
        base: Epoch,
        /// The new versions. They never decrease.
        to: ApplyVersions,
    },
    /// Enables or suspends versioning, and raises the bucket's epoch. The caller updates the
    /// ranges.
    SetVersioning {
        /// Its name.
        name: BucketName,
        /// The bucket under that name.
        bucket: BucketId,
        /// Never back to `Off`.
        versioning: Versioning,
    },
    /// Adds a disk to a running node. Idempotent.
    AddDisk(Disk),
    /// Sets a bucket's quota. It reaches the ranges in steps: see [`BucketQuota::step`].
    SetQuota {
        /// Its name.
        name: BucketName,
        /// The bucket under that name.
        bucket: BucketId,
        /// The latest step that the caller saw. Refused if that step is pending, or a later one has
        /// begun.
        after: u64,
        /// The limit in bytes; `None` for unlimited.
        limit: Option<u64>,
    },
    /// Begins to change the slice of a range. Refused where that grants more than is free.
    BeginSliceStep {
        /// The bucket.
        bucket: BucketId,
        /// As in `SetQuota`.
        after: u64,
        /// The range that holds this point.
        at: KeyPoint,
        /// The change to the slice.
        change: SliceChange,
    },
    /// A range has done the step of this number.
    EndSliceStep {
        /// The bucket.
        bucket: BucketId,
        /// The step.
        number: u64,
        /// The result.
        changed: SliceChanged,
        /// Where the range ends; `None`: it has the last keys of the bucket.
        next: Option<KeyPoint>,
    },
    /// Releases all holds except those that an operator has named.
    EndSparing,
    /// The backup that began at these generations is complete, and its hold replaces those of earlier backups.
    KeepGarbage(Vec<KeptFrom>),
    /// A range has ended, and its replicas can be removed. The root keeps its merge state until the
    /// neighbour has taken its keys.
    EndRange(Box<Estate>),
    /// Records that a range has taken the keys of an ended one. Idempotent.
    Merge(MergeDone),
    /// Sets a bucket's profile, or returns it to the cluster's default. Idempotent.
    SetProfile {
        /// Its name.
        name: BucketName,
        /// The bucket under that name.
        bucket: BucketId,
        /// `None`: that of the cluster.
        profile: Option<Profile>,
        /// The map epoch from which the groups were computed. They are refused at any other.
        base: Epoch,
        /// New groups for the profile. Its closed groups reopen.
        added: Vec<PlacementGroup>,
    },
    /// Removes closed, empty groups. All their assigned disks have confirmed that at the given
    /// group epoch, and refuse writes under an older one. Idempotent.
    StrikeOffGroups(Vec<(PgId, Epoch)>),
    /// Pauses a kind of background job, replacing any earlier pause.
    PauseWork {
        /// The kind.
        kind: WorkKind,
        /// For so long, by cluster time; `None`: until it is resumed.
        for_ms: Option<u64>,
        /// Also pauses work on data that has no fault tolerance left.
        all: bool,
    },
    /// Work of a kind goes on.
    ResumeWork(WorkKind),
    /// Redirects a move whose target takes no more writes and has passed the slot's shards to the
    /// new target. If that is the assigned disk, the move ends. Only the old target's node can know
    /// this.
    TurnMove {
        /// Where the slot goes from now on.
        step: SlotMove,
        /// The incarnation of the reporting node. A later one may have accepted more shards.
        incarnation: u64,
    },
    /// Sets or removes one setting of a bucket.
    ChangeSetting {
        /// The bucket's name.
        name: BucketName,
        /// The bucket's id: a later bucket with the same name does not match.
        bucket: BucketId,
        /// The change.
        change: SettingChange,
    },
    /// Removes a disk or node once it is empty, unless its drain is cancelled first.
    ScheduleRemoval(crate::Removal),
    /// Changes identities or releases a lease on them.
    Identity(IdentityOp),
    /// [`RootOp::CreateBucket`], with settings that the bucket has from the start.
    CreateBucketWith {
        /// The bucket's name.
        name: BucketName,
        /// Its id.
        bucket: BucketId,
        /// Its owner.
        owner: String,
        /// The time of creation, in milliseconds since 1970.
        created_ms: u64,
        /// Its settings.
        settings: Vec<BucketSetting>,
    },
    /// Adds to the daily usage totals of accounts.
    RecordUsage(crate::metering::UsageReport),
    /// Like [`RootOp::SetProfile`], for a storage class.
    SetClassProfile {
        /// See [`BucketId::of_class`].
        class: BucketId,
        /// `None` removes the mapping.
        profile: Option<Profile>,
        /// The epoch of the map from which the groups were computed.
        base: Epoch,
        /// New placement groups for the profile.
        added: Vec<PlacementGroup>,
    },
    /// [`RootOp::ChangeSetting`] if the setting has the expected value, and otherwise [`RootRefusal::BucketBusy`].
    ReplaceSetting {
        /// The bucket's name.
        name: BucketName,
        /// Its id.
        bucket: BucketId,
        /// The value from which the change was computed, which may be of another kind.
        expected: Option<Box<BucketSetting>>,
        /// The change.
        change: SettingChange,
    },
    /// A change that a secondary site copies from its primary.
    Follow {
        /// Must equal [`crate::site::Site::fence`].
        fence: u64,
        /// The change.
        op: Box<Self>,
    },
    /// Records that an operator has accepted the loss of these extents. It changes no object.
    AcceptLosses(Vec<crate::ExtentId>),
    /// Adds or releases holds.
    Hold(crate::holds::HoldOp),
    /// Dead disks are in service again. Only their node proposes this.
    ReviveDisks {
        /// The epoch of the map in which the node saw them dead. Refused at any other.
        base: Epoch,
        /// The disks.
        disks: Vec<DiskId>,
    },
    /// Records the mount points that hold a node's directories.
    SetMountPoints {
        /// The node.
        node: NodeId,
        /// Absolute paths, which replace the recorded ones.
        paths: Vec<String>,
    },
    /// A change of a setting, with what the bucket's history records about its request. It goes inside [`RootOp::Follow`].
    /// Around [`RootOp::AdvanceTime`], it states a time by which recording had begun.
    Attributed {
        /// The gateway's time, in milliseconds since 1970.
        time_ms: u64,
        /// The caller's ARN, or empty.
        principal: String,
        /// The change.
        op: Box<Self>,
    },
    /// Like [`RootOp::EndRange`]. The root keeps the rows until [`RootOp::Merge`].
    EndRangeWithRows(Box<crate::Transfer>),
    /// Records the longest inline content that a metadata node accepts.
    SetInlineLimit {
        /// The node.
        node: NodeId,
        /// Its limit.
        bytes: u64,
    },
    /// Changes the storage policy.
    Policy(crate::storage_policy::PolicyOp),
}

/// One command to the root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootCommand {
    /// Makes a resend recognisable: random, chosen once for a command.
    pub nonce: u128,
    /// The operation.
    pub op: RootOp,
}

/// The outcome of a root command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootOutcome {
    /// It was applied.
    Applied(Applied),
    /// A node joined under this id.
    Joined(NodeId),
    /// A session was opened.
    Session(SessionId),
    /// The bucket as it is now.
    Bucket(Bucket),
    /// It was not applied.
    Refused(RootRefusal),
    /// The id of a range to be.
    Range(RangeId),
    /// The quota of a bucket as it is now.
    Quota(BucketQuota),
}

/// Why a root command was not applied.
///
/// The `String` fields are stored and hashed: rewording one needs a new apply version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RootRefusal {
    /// The cluster exists already.
    #[error("the cluster is already bootstrapped")]
    Bootstrapped,
    /// There is no cluster yet.
    #[error("the cluster has not been bootstrapped yet")]
    NotBootstrapped,
    /// The token is unknown, used or expired.
    #[error(
        "the join token is unknown, used up or expired: create a new token on a cluster member"
    )]
    BadToken,
    /// No such node.
    #[error("{0} is not a member of this cluster")]
    NoSuchNode(NodeId),
    /// The incarnation has not grown: an old image or a clone.
    #[error(
        "{node} reported incarnation {found}, but the cluster has recorded {known}: its directory is an old image or a copy; use the current directory or join as a new node"
    )]
    StaleIncarnation {
        /// The node.
        node: NodeId,
        /// The reported incarnation.
        found: u64,
        /// The recorded incarnation.
        known: u64,
    },
    /// A disk's incarnation has not grown, or it is in two places: an old image or a clone.
    #[error(
        "disk {0} is an old image or a copy of a registered disk: use the original or replace it with an empty disk"
    )]
    StaleDisk(DiskId),
    /// No such disk.
    #[error("there is no disk {0}")]
    NoSuchDisk(DiskId),
    /// The map has changed since the difference was computed.
    #[error("the cluster map changed concurrently and is now at {known}: try again")]
    StaleMap {
        /// Its epoch.
        known: Epoch,
    },
    /// A difference that breaks an invariant of placement.
    #[error("the placement is not valid: {0}")]
    BadPlacement(String),
    /// The name is taken.
    #[error("the bucket already exists")]
    BucketExists(Box<Bucket>),
    /// The bucket is being deleted: 409.
    #[error("the bucket is being deleted")]
    BucketBusy,
    /// No such bucket.
    #[error("there is no such bucket")]
    NoSuchBucket,
    /// The range directory does not know it, or by another epoch.
    #[error("unknown range or stale epoch")]
    NoSuchRange,
    /// The group has changed since the step was decided, or there is none.
    #[error("{group} was changed or removed concurrently: try again")]
    StaleGroup {
        /// The group.
        group: PgId,
        /// Its epoch; `None`: there is no such group.
        known: Option<Epoch>,
    },
    /// Another slot of the group moves, or this one moves elsewhere.
    #[error("{0} is moving a slot: one at a time")]
    AlreadyMoving(PgId),
    /// This state transition is not allowed.
    #[error("disk {disk} is {from:?} and cannot become {to:?}")]
    BadDiskState {
        /// The disk.
        disk: DiskId,
        /// The current state.
        from: DiskState,
        /// The requested state.
        to: DiskState,
    },
    /// Groups have slots on the disk, or are moving one there.
    #[error("disk {0} still has slots: drain it first")]
    DiskInUse(DiskId),
    /// Another replica of the range moves, its voters have changed since the step was decided, or it is over already.
    #[error("the replica change is out of date: {}", held(*range, voters, moving.as_ref()))]
    StaleReplicaMove {
        /// The range.
        range: RangeId,
        /// Its voters.
        voters: Vec<NodeId>,
        /// The replica move.
        moving: Option<ReplicaMove>,
    },
    /// The node still holds something that the cluster needs.
    #[error("{node} still has {what}: drain the node and remove its disks first")]
    NodeInUse {
        /// The node.
        node: NodeId,
        /// The resources that the node still holds.
        what: String,
    },
    /// The resulting membership would be invalid.
    #[error("{range} cannot have these replicas: {why}")]
    BadReplicas {
        /// The range.
        range: RangeId,
        /// The cause.
        why: String,
    },
    /// The quota has changed since the caller read it, or does not allow the request.
    #[error("the bucket's quota changed concurrently (now at step {known}): try again")]
    StaleQuota {
        /// Its latest step.
        known: u64,
    },
    /// An identity changed after the command's base revision.
    #[error("identities changed concurrently: try again")]
    StaleIdentities,
    /// The change is too large, or the cluster holds too many identities.
    #[error(
        "the change exceeds the limit of 1,000 identities or 1 MiB at once, or, until every node is upgraded, 500,000 identities or 128 MiB in the cluster: make smaller changes, or delete unused users, keys and policies"
    )]
    IdentityLimit,
    /// Object lock and versioning conflict.
    #[error("object lock needs versioning: enable versioning first, and do not suspend it")]
    LockNeedsVersioning,
    /// The change would take an account above a limit.
    #[error("the account would exceed its quota ({} = {limit}): delete what it no longer needs (objects that a history keeps still count), or ask the operator to raise the limit with `ashlar account quota`", resource.name())]
    AccountQuota {
        /// What is limited.
        resource: crate::account_quota::Resource,
        /// The limit.
        limit: u64,
    },
    /// Only the primary site accepts the change.
    #[error(
        "this is the secondary site: change buckets, settings and identities at the primary, or run `ashlar site promote` here"
    )]
    SecondarySite,
    /// The site was promoted, or another node copies the primary's configuration now.
    #[error("the site's state changed concurrently")]
    StaleFence,
    /// The name of a new hold is in use.
    #[error("a hold with this name exists: choose another name, or release it first")]
    HoldExists,
    /// There are too many named holds.
    #[error("the limit of {} named holds is reached: release one first", crate::holds::NAMED_MAX)]
    HoldLimit,
}

fn held(range: RangeId, voters: &[NodeId], moving: Option<&ReplicaMove>) -> String {
    let voters: Vec<String> = voters.iter().map(ToString::to_string).collect();
    let moving = moving.map_or_else(
        || "no replica move is in progress".to_owned(),
        |step| format!("a replica move is in progress ({step})"),
    );
    format!("{range} is held by {}, and {moving}", voters.join(", "))
}

/// A bucket as the root's directory knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// Its name.
    pub name: BucketName,
    /// Who owns it.
    pub owner: String,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: u64,
    /// The state that the ranges enforce. `Fenced` while the bucket is being deleted.
    pub row: BucketRow,
}

impl Bucket {
    /// Whether it takes operations.
    pub fn is_open(&self) -> bool {
        self.row.state == BucketState::Open
    }
}

/// One entry of the root's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootBatch {
    /// The proposer's wall clock, in milliseconds since 1970.
    pub proposed_ms: u64,
    /// The commands.
    pub commands: Vec<RootCommand>,
}

/// A read of the root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootQuery {
    /// The cluster map, if it is newer than this.
    Map {
        /// The epoch that the caller has.
        newer_than: Option<Epoch>,
    },
    /// The range directory.
    Ranges,
    /// A bucket.
    Bucket(BucketName),
    /// All buckets, by name.
    Buckets {
        /// The page starts after this name.
        after: Option<String>,
        /// The maximum number of entries in the page.
        limit: u32,
    },
    /// Open sessions.
    Sessions,
    /// Buckets whose deletion has begun and not ended, by name.
    BucketsBeingDeleted,
    /// Open sessions, whose they are, and the floor below which there are no others.
    LivingSessions,
    /// Where the replicas of all ranges are, the root's among them, and which of them move.
    Replicas,
    /// The cluster's apply versions.
    ApplyVersions,
    /// The quota of a bucket.
    Quota(BucketId),
    /// Cluster time.
    Time,
    /// The sessions whose unreferenced extents audits must not collect.
    Spared,
    /// Which garbage stays on the disks.
    KeptGarbage,
    /// The merge state of an ended range whose keys have not been taken over yet.
    Estate(RangeId),
    /// The [`WholeMap`], if it is newer than the caller's.
    WholeMap {
        /// The epoch that the caller has.
        newer_than: Option<Epoch>,
    },
    /// What is paused.
    Pauses,
    /// Like `Replicas`, but omits the directory if it has this state; `None` if the caller has no
    /// copy. Earlier releases would refuse it, so callers send `Replicas` with the state attached,
    /// and the server translates that.
    ReplicasUnless(Option<u128>),
    /// One setting of a bucket.
    Setting {
        /// The bucket's name.
        name: BucketName,
        /// The bucket's id: a later bucket with the same name does not match.
        bucket: BucketId,
        /// The setting to read.
        kind: SettingKind,
    },
    /// The scheduled removals.
    Removals,
    /// A read of identities, settings or their journal.
    Journal(JournalQuery),
    /// A page of daily usage totals.
    DailyUsage {
        /// The last key of the previous page.
        after: crate::metering::UsageKey,
    },
    /// The changes of the topology since this state. Earlier releases would refuse it, so callers send `Map` with the state
    /// attached, and the server translates that.
    Topology(Option<u128>),
    /// The buckets whose history needs work at this time.
    HistoryWork(u64),
    /// The buckets whose inventories need work. Without a calendar, schedules are ignored.
    InventoryWork(Option<crate::bucket_inventory::Calendar>),
    /// The targets that transforms use, in the account with this id or in all.
    TransformTargets(Option<String>),
    /// Those of these extents whose loss was accepted.
    AcceptedLosses(Vec<crate::ExtentId>),
    /// The holds of backups and recoveries.
    Holds,
    /// The recorded mount points of a node.
    MountPoints(NodeId),
    /// The settings of a bucket that may have changed since a point.
    PastSettings(BucketName, BucketId, crate::history::Point),
    /// The recorded changes of a bucket's settings.
    SettingChanges(BucketId),
    /// The rows of an ended range.
    Transfer(RangeId),
    /// The limits for inline content of the cluster and of this node.
    InlineLimit(NodeId),
    /// Whether the default number of voters follows the profile. Requires apply version 17.
    VotersFollowProfile,
    /// [`RootQuery::Topology`] for a caller that also follows the storage policy.
    TopologyAndPolicy(Option<u128>),
}

/// The answer to a root query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootAnswer {
    /// The map; `None`: it is not newer.
    Map(Option<Box<ClusterMap>>),
    /// The directory, by interval.
    Ranges(Vec<RangeDescriptor>),
    /// The bucket; `None`: there is none.
    Bucket(Option<Bucket>),
    /// Buckets by name.
    Buckets(Vec<Bucket>),
    /// Open sessions and their nodes.
    Sessions(Vec<(SessionId, NodeId)>),
    /// There is no cluster yet.
    NotBootstrapped,
    /// Open sessions.
    LivingSessions {
        /// All sessions opened so far are below this, and no later one will be.
        floor: SessionId,
        /// Those that are open, by id.
        sessions: Vec<LivingSession>,
    },
    /// The replica directory.
    Replicas(ReplicaDirectory),
    /// The versions of apply: the root's, and those to which the ranges may be raised.
    ApplyVersions(ApplyVersions),
    /// The quota of a bucket; one that never had any has one without a limit.
    Quota(BucketQuota),
    /// Cluster time, in milliseconds since 1970; 0: there is none yet.
    Time(u64),
    /// Audits must not collect unreferenced extents of sessions below this one. After a restore,
    /// they may be the only remains of writes since the backup. 0: none.
    Spared(SessionId),
    /// Extents freed after these generations are retained, because a backup references them.
    KeptGarbage(Vec<KeptFrom>),
    /// `None` if the range has not ended, or its keys were taken over.
    Estate(Option<Box<Estate>>),
    /// `None` if the map is not newer.
    WholeMap(Option<Box<WholeMap>>),
    /// The pauses that have not expired.
    Pauses(Pauses),
    /// The answer to [`RootQuery::ReplicasUnless`].
    ReplicasUnless {
        /// Identifies the directory's content, on any replica.
        state: u128,
        /// `None`: the caller has it.
        directory: Option<ReplicaDirectory>,
    },
    /// The setting, or `None` if it is not set. Refused if the bucket is gone or being deleted.
    Setting(Result<Option<BucketSetting>, RootRefusal>),
    /// The scheduled removals.
    Removals(Vec<crate::Removal>),
    /// The answer to a journal query.
    Journal(JournalAnswer),
    /// A page of daily usage totals; empty at the end.
    DailyUsage(crate::metering::UsageRows),
    /// The changes of the topology.
    Topology(Box<crate::topology::TopologyUpdate>),
    /// The answer to [`RootQuery::HistoryWork`].
    HistoryWork(Vec<crate::history::HistoryWork>),
    /// The answer to [`RootQuery::InventoryWork`].
    InventoryWork(Vec<crate::bucket_inventory::InventoryWork>),
    /// Each bucket with transforms, and the names of their targets.
    TransformTargets(Vec<(Bucket, Vec<String>)>),
    /// The answer to [`RootQuery::AcceptedLosses`].
    AcceptedLosses(Vec<crate::ExtentId>),
    /// The holds of backups and recoveries.
    Holds(crate::holds::Holds),
    /// The answer to [`RootQuery::MountPoints`].
    MountPoints(Vec<String>),
    /// The answer to [`RootQuery::PastSettings`].
    PastSettings(Result<Vec<crate::setting_history::PastSetting>, RootRefusal>),
    /// The answer to [`RootQuery::SettingChanges`], oldest first.
    SettingChanges(Vec<crate::setting_history::RecordedChange>),
    /// The answer to [`RootQuery::Transfer`]; `None` if there were none, or the merge is complete.
    Transfer(Option<Box<crate::Transfer>>),
    /// The answer to [`RootQuery::InlineLimit`], in bytes.
    InlineLimit {
        /// The lowest limit of all nodes.
        cluster: u64,
        /// What the node has reported.
        node: u64,
    },
    /// The answer to [`RootQuery::VotersFollowProfile`].
    VotersFollowProfile(bool),
    /// The answer to [`RootQuery::TopologyAndPolicy`] if entries of the policy have changed. Otherwise the answer is
    /// [`RootAnswer::Topology`]. After a reset, the entries apply to an empty policy.
    TopologyAndPolicy(
        Box<crate::topology::TopologyUpdate>,
        Vec<crate::storage_policy::PolicyEntry>,
    ),
}

/// A session that is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LivingSession {
    /// Its id.
    pub id: SessionId,
    /// The gateway's node.
    pub node: NodeId,
    /// The node's incarnation when it was opened.
    pub incarnation: u64,
}

macro_rules! versioned {
    ($($type:ty: $name:literal),* $(,)?) => {
        $(impl Versioned for $type {
            const NAME: &'static str = $name;
            const VERSION: u8 = 1;
        })*
    };
}

versioned! {
    RootCommand: "root command",
    RootOutcome: "root outcome",
    RootBatch: "root batch",
    RootQuery: "root query",
    RootAnswer: "root answer",
    Bucket: "bucket",
    BucketRow: "bucket row",
}
