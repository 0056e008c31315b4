//! Identity rows and the journal of changes to them and to bucket settings.
//!
//! Apply checks only the base revision and the number of changes. The rules of IAM and account
//! quotas are checked by the proposer, so that they can change without a new apply version.

use super::rows::{field, row_key};
use super::{Judged, Root, done};
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::identity::{
    ClusterAccess, Entity, EntityKey, EntityKind, IdentityChange, KeyUse, Stored,
};
use ashlar_types::journal::{
    CHANGES_MAX, ClusterDemand, IdentityOp, JournalAnswer, JournalPage, JournalQuery, JournalStatus,
};
use ashlar_types::{
    BucketId, Node, NodeId, Role, RootRefusal, SCALE_VERSIONS, SETTINGS_VERSIONS, SettingKind,
    TENANT_VERSIONS, Versioned, decode, encode,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;

// These three limits are part of apply: changing one needs a new apply version.
const JOURNAL_ENTRIES: usize = 8192;
// From apply version 8, account quotas replace these two.
const ENTITIES_MAX: usize = 500_000;
const ENTITY_BYTES_MAX: usize = 128 << 20;

/// A page ends with the entity that reaches this size.
const PAGE_BYTES: usize = 1 << 20;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Identities {
    head: JournalHead,
    pub(super) entities: BTreeMap<EntityKey, Entity>,
    /// The encoded size of `entities`.
    bytes: usize,
    pub(super) journal: BTreeMap<u64, Changed>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct JournalHead {
    revision: u64,
    /// The revision after the last [`IdentityOp::Change`].
    last_change: u64,
    /// The incarnation in which each node last released its lease.
    released: BTreeMap<NodeId, u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Changed {
    Entity(EntityKey),
    Bucket(BucketId),
    /// The bucket's row or quota limit, but none of its settings.
    BucketRow(BucketId),
}

impl Versioned for JournalHead {
    const NAME: &'static str = "journal head row";
    const VERSION: u8 = 1;
}

impl Versioned for Changed {
    const NAME: &'static str = "journal row";
    const VERSION: u8 = 1;
}

impl Root {
    pub(super) fn identity_op(&mut self, txn: &mut Txn<'_>, op: &IdentityOp) -> Judged {
        let identities = &mut self.identities;
        match op {
            IdentityOp::Change { base, changes } => {
                identities.change(txn, *base, changes, self.versions.root)?;
            }
            IdentityOp::RecordUse(uses) => identities.record_use(txn, uses),
            IdentityOp::ReleaseLease { node, incarnation } => {
                let released = identities.head.released.entry(*node).or_default();
                *released = (*released).max(*incarnation);
                identities.head.released.retain(|node, _| self.map.nodes.contains_key(node));
            }
        }
        identities.put_head(txn);
        Ok(done())
    }

    /// Tells nodes to drop their cached settings of a bucket.
    pub(super) fn journal_bucket(&mut self, txn: &mut Txn<'_>, bucket: BucketId) {
        if self.versions.root >= SETTINGS_VERSIONS.root {
            self.identities.append(txn, Changed::Bucket(bucket));
            self.identities.put_head(txn);
        }
    }

    /// Tells nodes to update their copy of a bucket. Its cached settings stay valid.
    pub(super) fn journal_bucket_row(&mut self, txn: &mut Txn<'_>, bucket: BucketId) {
        if self.versions.root >= SCALE_VERSIONS.root {
            self.identities.append(txn, Changed::BucketRow(bucket));
            self.identities.put_head(txn);
        }
    }

    /// Leases exist only in the leader's memory, so the catalog alone grants and acknowledges nothing.
    pub(super) fn journal_query(&self, query: &JournalQuery) -> JournalAnswer {
        let identities = &self.identities;
        let revision = identities.head.revision;
        match query {
            JournalQuery::Changes(after) => JournalAnswer::Changes(identities.changes(*after)),
            JournalQuery::Poll(poll) => JournalAnswer::Poll {
                page: identities.changes(poll.applied),
                leased: false,
                demand: ClusterDemand::default(),
            },
            JournalQuery::Entities(after) => {
                JournalAnswer::Entities { revision, entities: identities.page(after.as_ref()) }
            }
            JournalQuery::Settings(name, bucket) => {
                let stored = self.settings.get(bucket).into_iter().flat_map(BTreeMap::values);
                let settings = self.open_bucket(name, *bucket).map(|_| stored.cloned().collect());
                JournalAnswer::Settings { revision, settings }
            }
            JournalQuery::Status => JournalAnswer::Status(self.journal_status()),
            JournalQuery::Acknowledged(_) => JournalAnswer::Acknowledged(false),
            JournalQuery::AccountUsage => JournalAnswer::AccountUsage(self.account_usage.clone()),
            JournalQuery::BucketChanges(after) => {
                JournalAnswer::BucketChanges { revision, changes: self.bucket_changes(*after) }
            }
            JournalQuery::BucketEntries(after) => {
                JournalAnswer::BucketEntries { revision, entries: self.bucket_entries(*after) }
            }
            JournalQuery::AccountBuckets(account, after) => {
                self.account_buckets(account, after.as_ref())
            }
            JournalQuery::BucketById(id) => {
                JournalAnswer::BucketById(self.bucket_by_id(*id).cloned())
            }
            JournalQuery::Exist(keys) => {
                JournalAnswer::Exist(keys.iter().all(|key| identities.entities.contains_key(key)))
            }
        }
    }

    fn journal_status(&self) -> JournalStatus {
        let head = &self.identities.head;
        let holds = |node: &&Node| head.released.get(&node.id) != Some(&node.incarnation);
        let holders = self.map.nodes.values().filter(holds);
        JournalStatus {
            revision: head.revision,
            holders: holders.map(|node| (node.id, node.roles.contains(&Role::Gateway))).collect(),
            paused: self.identities.get::<ClusterAccess>("").is_some_and(|access| access.paused),
        }
    }

    /// Whether a restore has paused access and lifecycle rules.
    pub fn is_access_paused(&self) -> bool {
        self.identities.get::<ClusterAccess>("").is_some_and(|access| access.paused)
    }

    pub(super) fn resume_access(&mut self, txn: &mut Txn<'_>) {
        let identities = &mut self.identities;
        let Some(mut access) = identities.get::<ClusterAccess>("").cloned() else { return };
        access.paused = false;
        identities.put(txn, access.into());
        identities.end_change(txn);
    }

    /// Whether every node records the time of a rotation in `root.json`, so that a later root key
    /// overrides the stored one. Otherwise the key of a backup may be retired, and must be dropped.
    pub(super) fn are_rotations_dated(&self) -> bool {
        self.versions.root >= ashlar_types::INCIDENT_VERSIONS.root
    }

    /// A backup may contain keys, grants and lifecycle rules that were removed later. If it has any,
    /// they stay paused until the operator confirms. Session tokens end in any case.
    pub(super) fn restore_identities(&mut self, txn: &mut Txn<'_>, lost: u64) {
        if self.versions.root < SETTINGS_VERSIONS.root {
            return;
        }
        let are_rotations_dated = self.are_rotations_dated();
        let identities = &mut self.identities;
        let mut settings = self.settings.values().flat_map(BTreeMap::keys);
        let mut access = identities.get::<ClusterAccess>("").cloned().unwrap_or_default();
        access.paused = settings.any(|kind| *kind != SettingKind::Tags)
            || identities
                .entities
                .keys()
                .any(|(kind, _)| !matches!(kind, EntityKind::ClusterAccess | EntityKind::Keyring));
        access.session_epoch = access.session_epoch.saturating_add(lost);
        access.root_key = access.root_key.filter(|_| are_rotations_dated);
        access.previous_root_key = None;
        // The gap makes every node reload its copy.
        for revision in std::mem::take(&mut identities.journal).into_keys() {
            txn.remove(journal_key(revision));
        }
        identities.head.revision = identities.head.revision.saturating_add(lost);
        identities.put(txn, access.into());
        identities.head.released.clear();
        identities.end_change(txn);
    }
}

impl Identities {
    pub(super) fn load(&mut self, row: &[u8], value: &[u8]) -> Result<(), CatalogError> {
        let malformed = || CatalogError::Inconsistent("malformed key in an identity row");
        match row {
            [_, field::JOURNAL] => self.head = decode(value)?,
            [_, field::JOURNAL, revision @ ..] => {
                self.journal.insert(key::read_u64(revision).ok_or_else(malformed)?, decode(value)?);
            }
            _ => {
                let entity: Entity = decode(value)?;
                if row != entity_key(&entity.key()) {
                    return Err(malformed());
                }
                self.bytes += size(&entity);
                self.entities.insert(entity.key(), entity);
            }
        }
        Ok(())
    }

    pub(super) fn get<T: Stored>(&self, id: &str) -> Option<&T> {
        self.entities.get(&(T::KIND, id.to_owned())).and_then(T::of)
    }

    pub(super) fn revision(&self) -> u64 {
        self.head.revision
    }

    /// The revision at which this restore generation started; `None` if the journal may have dropped entries since.
    pub(super) fn first_revision(&self) -> Option<u64> {
        let entries = self.journal.len();
        (entries < JOURNAL_ENTRIES).then(|| self.head.revision - entries as u64)
    }

    /// Invalidates the transactions that were planned before the preceding writes.
    pub(super) fn end_change(&mut self, txn: &mut Txn<'_>) {
        self.head.last_change = self.head.revision;
        self.put_head(txn);
    }

    fn change(
        &mut self,
        txn: &mut Txn<'_>,
        base: u64,
        changes: &[IdentityChange],
        version: u32,
    ) -> Result<(), RootRefusal> {
        if !(self.head.last_change..=self.head.revision).contains(&base) {
            return Err(RootRefusal::StaleIdentities);
        }
        if changes.len() > CHANGES_MAX
            || (version < TENANT_VERSIONS.root && self.exceeds_cluster_limits(changes))
        {
            return Err(RootRefusal::IdentityLimit);
        }
        for change in changes {
            match change {
                IdentityChange::Put(entity) => self.put(txn, entity.clone()),
                IdentityChange::Delete(key) => self.delete(txn, key),
            }
        }
        self.head.last_change = self.head.revision;
        Ok(())
    }

    /// Changes that add nothing always pass, so keys can be revoked at the limit.
    fn exceeds_cluster_limits(&self, changes: &[IdentityChange]) -> bool {
        let (mut entities, mut bytes) = (0, 0);
        for change in changes {
            let IdentityChange::Put(entity) = change else { continue };
            if ClusterAccess::of(entity).is_none() {
                let old = self.entities.get(&entity.key());
                entities += usize::from(old.is_none());
                bytes += size(entity).saturating_sub(old.map_or(0, size));
            }
        }
        (entities > 0 && self.entities.len() + entities > ENTITIES_MAX)
            || (bytes > 0 && self.bytes + bytes > ENTITY_BYTES_MAX)
    }

    fn record_use(&mut self, txn: &mut Txn<'_>, uses: &[KeyUse]) {
        for used in uses {
            if self.entities.contains_key(&(EntityKind::AccessKey, used.id.clone()))
                && self.get::<KeyUse>(&used.id).is_none_or(|known| known.used_ms < used.used_ms)
            {
                self.put(txn, used.clone().into());
            }
        }
    }

    pub(super) fn put(&mut self, txn: &mut Txn<'_>, entity: Entity) {
        let key = entity.key();
        txn.put(entity_key(&key), &entity);
        self.bytes += size(&entity);
        self.bytes -= self.entities.insert(key.clone(), entity).as_ref().map_or(0, size);
        self.append(txn, Changed::Entity(key));
    }

    pub(super) fn delete(&mut self, txn: &mut Txn<'_>, key: &EntityKey) {
        let Some(old) = self.entities.remove(key) else { return };
        self.bytes -= size(&old);
        txn.remove(entity_key(key));
        self.append(txn, Changed::Entity(key.clone()));
        if let (EntityKind::AccessKey, id) = key {
            self.delete(txn, &(EntityKind::KeyUse, id.clone()));
        }
    }

    fn append(&mut self, txn: &mut Txn<'_>, changed: Changed) {
        self.head.revision = self.head.revision.saturating_add(1);
        txn.put(journal_key(self.head.revision), &changed);
        self.journal.insert(self.head.revision, changed);
        if self.journal.len() > JOURNAL_ENTRIES
            && let Some((oldest, _)) = self.journal.pop_first()
        {
            txn.remove(journal_key(oldest));
        }
    }

    fn put_head(&self, txn: &mut Txn<'_>) {
        txn.put(row_key(field::JOURNAL, &[]), &self.head);
    }

    fn changes(&self, after: u64) -> Option<JournalPage> {
        let next = after.checked_add(1)?;
        if after != self.head.revision && !self.journal.contains_key(&next) {
            return None;
        }
        let (mut page, mut bytes) = (JournalPage { through: after, ..JournalPage::default() }, 0);
        for (&revision, changed) in self.journal.range(next..) {
            match changed {
                Changed::Bucket(bucket) => page.buckets.push(*bucket),
                Changed::BucketRow(_) => {}
                Changed::Entity(key) => page.identities.push(match self.entities.get(key) {
                    Some(entity) => {
                        bytes += size(entity);
                        IdentityChange::Put(entity.clone())
                    }
                    None => IdentityChange::Delete(key.clone()),
                }),
            }
            page.through = revision;
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        page.complete = page.through == self.head.revision;
        Some(page)
    }

    fn page(&self, after: Option<&EntityKey>) -> Vec<Entity> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let (mut page, mut bytes) = (Vec::new(), 0);
        for (_, entity) in self.entities.range((from, Bound::Unbounded)) {
            page.push(entity.clone());
            bytes += size(entity);
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        page
    }
}

fn size(entity: &Entity) -> usize {
    encode(entity).len()
}

fn entity_key((kind, id): &EntityKey) -> Vec<u8> {
    row_key(field::IDENTITY, &[&[*kind as u8], id.as_bytes()].concat())
}

fn journal_key(revision: u64) -> Vec<u8> {
    row_key(field::JOURNAL, &revision.to_be_bytes())
}
