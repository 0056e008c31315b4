//! Creates the root's state, or rebuilds it from its rows.

use super::rows::{
    Answer, ApplyVersionsRow, DiskRow, DrainedRow, EndedRow, GroupRow, NodeRow, RetainedQuotaRow,
    RootHash, RootHead, RootVotersRow, SessionFloorRow, TokenRow, VoterPolicyRow, field, interval,
    row_key,
};
use super::{GroupFloorRow, ProfileRow, Root, identities, losses, metering, topology};
use crate::txn::{Txn, row_hash};
use crate::{CatalogError, KNOWN_VERSIONS, View, Writes, key};
use ashlar_types::{
    ApplyVersions, Bucket, BucketQuota, Pauses, RangeDescriptor, RangeId, ReplicaMove, SessionId,
    decode, encode,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Root {
    /// A root before its bootstrap, and its initial rows.
    pub fn create() -> (Self, Writes) {
        let mut root = Self::empty();
        let (row, value) = (row_key(field::HEAD, &[]), encode(&root.head));
        root.hash = row_hash(&row, &value);
        let mut writes = Writes::default();
        writes.put(row, value);
        writes.put(row_key(field::HASH, &[]), encode(&RootHash(root.hash)));
        (root, writes)
    }

    /// Loads the root from `view`; `None` if it has no rows there.
    pub fn load(view: &dyn View) -> Result<Option<Self>, CatalogError> {
        Self::load_knowing(view, KNOWN_VERSIONS.root)
    }

    /// Like `load`, as a binary that supports apply versions up to `known`.
    pub fn load_knowing(view: &dyn View, known: u32) -> Result<Option<Self>, CatalogError> {
        let txn = Txn::new(view);
        let mut root = Self::empty();
        let Some(head) = txn.get(&row_key(field::HEAD, &[]))? else { return Ok(None) };
        root.head = head;
        let (from, to) = interval();
        for (row, value) in txn.rows(&from, to.as_deref(), usize::MAX)? {
            root.load_row(&row, &value)?;
        }
        let map = Arc::make_mut(&mut root.map);
        map.cluster = root.head.cluster.unwrap_or_default();
        map.epoch = root.head.map_epoch;
        map.wide = root.head.wide;
        root.charge_loaded_buckets();
        root.knowing(known).map(Some)
    }

    /// Limits the supported apply versions to `known`.
    pub fn knowing(mut self, known: u32) -> Result<Self, CatalogError> {
        self.known = known;
        self.check_known().map(|()| self)
    }

    pub(super) fn check_known(&self) -> Result<(), CatalogError> {
        match self.versions.root {
            found if found > self.known => {
                Err(CatalogError::ApplyVersion { found, known: self.known })
            }
            _ => Ok(()),
        }
    }

    fn empty() -> Self {
        Self {
            head: RootHead::default(),
            map: Arc::default(),
            buckets: BTreeMap::new(),
            policy: Arc::default(),
            bucket_index: super::bucket_index::BucketIndex::default(),
            identities: identities::Identities::default(),
            quotas: BTreeMap::new(),
            retained_quotas: BTreeMap::new(),
            account_usage: BTreeMap::new(),
            settings: BTreeMap::new(),
            setting_logs: super::setting_logs::SettingLogs::default(),
            ranges: BTreeMap::new(),
            moves: BTreeMap::new(),
            root_voters: None,
            voters_follow_profile: false,
            drained: BTreeSet::new(),
            ended: BTreeMap::new(),
            transfers: BTreeMap::new(),
            sessions: BTreeMap::new(),
            session_floor: SessionId(0),
            tokens: BTreeMap::new(),
            answers: BTreeMap::new(),
            nonces: BTreeMap::new(),
            holds: super::holds::HoldRows::default(),
            metering: metering::Metering::default(),
            removals: BTreeSet::new(),
            mount_points: BTreeMap::new(),
            inline_limits: BTreeMap::new(),
            pauses: Pauses::default(),
            losses: losses::AcceptedLosses::default(),
            versions: ApplyVersions::FIRST,
            known: KNOWN_VERSIONS.root,
            hash: 0,
            replicas_hash: 0,
            map_hash: 0,
            recent_changes: topology::RecentChanges::default(),
        }
    }

    fn load_row(&mut self, row: &[u8], value: &[u8]) -> Result<(), CatalogError> {
        let malformed = || CatalogError::Inconsistent("malformed key in a root row");
        let [_, field, id @ ..] = row else { return Err(malformed()) };
        let short = || key::read_u64(id).ok_or_else(malformed);
        if let Some(hash) = self.partial_hash(row) {
            *hash = hash.wrapping_add(row_hash(row, value));
        }
        let map = Arc::make_mut(&mut self.map);
        match *field {
            field::HEAD => {}
            field::HASH => self.hash = decode::<RootHash>(value)?.0,
            field::NODE => {
                let NodeRow(node) = decode(value)?;
                map.nodes.insert(node.id, node);
            }
            field::INLINE_LIMIT => {
                let super::inline_limits::InlineLimitRow(bytes) = decode(value)?;
                self.inline_limits.insert(ashlar_types::NodeId(short()?), bytes);
            }
            field::DISK => {
                let DiskRow(disk) = decode(value)?;
                map.disks.insert(disk.id, disk);
            }
            field::GROUP => {
                let GroupRow(group) = decode(value)?;
                map.groups.insert(group.id, group);
            }
            field::BUCKET => {
                let bucket: Bucket = decode(value)?;
                self.bucket_index.put(&bucket);
                self.buckets.insert(bucket.name.as_str().to_owned(), bucket);
            }
            field::RANGE => {
                let range: RangeDescriptor = decode(value)?;
                self.ranges.insert(range.id, range);
            }
            field::SESSION => {
                self.sessions.insert(SessionId(short()?), decode(value)?);
            }
            field::REPLICA_MOVE => {
                let step: ReplicaMove = decode(value)?;
                self.moves.insert(step.range, step);
            }
            field::DRAINED => {
                self.drained.insert(decode::<DrainedRow>(value)?.0);
            }
            field::TRANSFER => {
                self.transfers.insert(RangeId(short()?), decode(value)?);
            }
            field::ENDED => {
                self.ended.insert(RangeId(short()?), decode::<EndedRow>(value)?.0);
            }
            field::APPLY_VERSIONS => self.versions = decode::<ApplyVersionsRow>(value)?.0,
            field::QUOTA => {
                let quota: BucketQuota = decode(value)?;
                self.quotas.insert(quota.bucket, quota);
            }
            field::RETAINED_QUOTA => {
                self.retained_quotas.insert(row.to_vec(), decode::<RetainedQuotaRow>(value)?.0);
            }
            field::PROFILE => {
                let ProfileRow { bucket, profile } = decode(value)?;
                map.profiles.insert(bucket, profile);
            }
            field::STORAGE_POLICY => Arc::make_mut(&mut self.policy).set(decode(value)?),
            field::GROUP_FLOOR => map.group_floor = decode::<GroupFloorRow>(value)?.0,
            field::HOLDS | field::SPARED | field::KEPT_GARBAGE => self.holds.load(*field, value)?,
            field::SETTING => self.load_setting(row, value)?,
            field::SETTING_LOG => self.setting_logs.load(row, value)?,
            field::USAGE | field::USAGE_REPORT => self.metering.load(row, value)?,
            field::MOUNT_POINTS => self.load_mount_points(value)?,
            field::REMOVAL => {
                self.removals.insert(decode(value)?);
            }
            field::ACCEPTED_LOSSES => self.losses.load(short()?, value)?,
            field::PAUSES => self.pauses = decode(value)?,
            field::IDENTITY | field::JOURNAL => self.identities.load(row, value)?,
            field::ROOT_VOTERS => self.root_voters = Some(decode::<RootVotersRow>(value)?.0),
            field::VOTER_POLICY => self.voters_follow_profile = decode::<VoterPolicyRow>(value)?.0,
            field::SESSION_FLOOR => self.session_floor = decode::<SessionFloorRow>(value)?.0,
            field::TOKEN => {
                let hash = id.try_into().map_err(|_| malformed())?;
                self.tokens.insert(hash, decode::<TokenRow>(value)?.0);
            }
            field::ANSWER => {
                let answer: Answer = decode(value)?;
                self.nonces.insert(answer.nonce, short()?);
                self.answers.insert(short()?, answer);
            }
            _ => return Err(CatalogError::Inconsistent("a root row of an unknown kind")),
        }
        Ok(())
    }
}
