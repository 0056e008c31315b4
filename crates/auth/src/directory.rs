//! All identities at one revision, indexed by name, with their policies parsed on first use.

use crate::builtin;
use crate::quota::IdentityBytes;
use ashlar_policy::{Kind, Policy};
use ashlar_types::identity::{
    AccessKey, Account, ClusterAccess, Disabled, Entity, EntityKey, EntityKind, FIRST_ACCOUNT,
    IdentityChange, ManagedPolicy, Permissions, Role, Stored, User,
};
use ashlar_types::site::Site;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// A consistent view of the cluster's identities.
#[derive(Clone)]
pub struct Directory {
    pub(crate) revision: u64,
    /// The id of the root key in this node's directory.
    pub(crate) configured_key: String,
    /// The time of the rotation that created it, or 0.
    rotated_ms: u64,
    records: BTreeMap<EntityKind, BTreeMap<String, Arc<Record>>>,
    index: BTreeSet<Arc<IndexEntry>>,
    pub(crate) bytes: IdentityBytes,
}

struct Record {
    entity: Entity,
    policies: OnceLock<Vec<Arc<Policy>>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct IndexEntry {
    index: Index,
    /// Empty in the indexes of accounts.
    account: String,
    /// In lower case.
    value: String,
    id: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Index {
    Name(EntityKind),
    KeyOwner,
    CanonicalId,
    Email,
}

impl Default for Directory {
    fn default() -> Self {
        Self::new("ashlar", "")
    }
}

impl std::fmt::Debug for Directory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Directory").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl Directory {
    /// Holds only the built-in policies and the first account, whose canonical id is `owner`.
    pub(crate) fn new(owner: &str, configured_key: &str) -> Self {
        let mut directory = Self {
            revision: 0,
            configured_key: configured_key.to_owned(),
            rotated_ms: 0,
            records: BTreeMap::new(),
            index: BTreeSet::new(),
            bytes: IdentityBytes::default(),
        };
        let first = Account {
            id: FIRST_ACCOUNT.to_owned(),
            name: "default".to_owned(),
            canonical_id: owner.to_owned(),
            display_name: owner.to_owned(),
            ..Account::default()
        };
        for entity in builtin::policies().map(Entity::from).chain([first.into()]) {
            directory.apply(IdentityChange::Put(entity));
        }
        directory
    }

    pub(crate) fn rotated_at(self, rotated_ms: u64) -> Self {
        Self { rotated_ms, ..self }
    }

    /// Applies a change to this copy only.
    pub fn apply(&mut self, change: IdentityChange) {
        let ((kind, id), new) = match change {
            IdentityChange::Put(entity) => (entity.key(), Some(entity)),
            IdentityChange::Delete(key) => (key, None),
        };
        let records = self.records.entry(kind).or_default();
        if let Some(old) = records.remove(&id) {
            self.bytes.remove(&old.entity);
            for entry in index_entries(&old.entity) {
                self.index.remove(&entry);
            }
        }
        if let Some(entity) = new {
            self.bytes.add(&entity);
            self.index.extend(index_entries(&entity).into_iter().map(Arc::new));
            records.insert(id, Arc::new(Record { entity, policies: OnceLock::new() }));
        }
    }

    /// The entity with this unique id.
    pub fn get<T: Stored>(&self, id: &str) -> Option<&T> {
        T::of(&self.record(T::KIND, id)?.entity)
    }

    /// The entity with this name, ignoring case. An OIDC provider's name is its URL. To find an
    /// account, pass an empty `account`.
    pub fn named<T: Stored>(&self, account: &str, name: &str) -> Option<&T> {
        self.find(Index::Name(T::KIND), account, Some(name)).next()
    }

    /// An account's entities of one type, ordered by lower-case name.
    pub fn list<'a, T: Stored>(
        &'a self,
        account: &str,
    ) -> impl Iterator<Item = &'a T> + use<'a, T> {
        self.find(Index::Name(T::KIND), account, None)
    }

    /// All entities of one type, ordered by id.
    pub fn all<T: Stored>(&self) -> Vec<&T> {
        let records = self.records.get(&T::KIND).into_iter().flat_map(BTreeMap::values);
        records.filter_map(|record| T::of(&record.entity)).collect()
    }

    /// All accounts, ordered by name.
    pub fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.list("")
    }

    /// The access keys of a user, or with `None` of the account's root.
    pub fn keys_of<'a>(
        &'a self,
        account: &str,
        user_id: Option<&str>,
    ) -> impl Iterator<Item = &'a AccessKey> + use<'a> {
        self.find(Index::KeyOwner, account, Some(user_id.unwrap_or_default()))
    }

    /// The managed policy with this ARN. Built-in policies belong to the account `aws`.
    pub fn managed_policy(&self, arn: &str) -> Option<&ManagedPolicy> {
        self.by_arn(arn, ManagedPolicy::arn)
    }

    /// The unique id of the user or role with this ARN. For a session, that of its role.
    pub fn principal_id(&self, arn: &str) -> Option<&str> {
        if let Some(session) = arn.strip_prefix("arn:aws:sts::") {
            let (account, path) = session.split_once(":assumed-role/")?;
            let (name, _) = path.split_once('/').filter(|(_, session)| !session.is_empty())?;
            let role = self.named::<Role>(account, name).filter(|role| role.name == name)?;
            return Some(&role.id);
        }
        let user = self.by_arn(arn, User::arn).map(|user| user.id.as_str());
        user.or_else(|| self.by_arn(arn, Role::arn).map(|role| role.id.as_str()))
    }

    /// A role's trust policy, bound to the principals that it named when it was stored.
    pub fn trust_policy(&self, role: &Role) -> Policy {
        Policy::parse_or_deny(&role.trust_policy, Kind::Trust)
            .named(role.arn())
            .bind_principals(|arn| role.trusted_ids.get(arn).cloned())
    }

    /// Whether any account, or the root key, uses this access key id.
    pub fn is_key_taken(&self, id: &str) -> bool {
        let stored = self.root_key(id).or_else(|| self.site_key(id)).or_else(|| self.get(id));
        id == self.configured_key || stored.is_some()
    }

    /// The revision of the root's journal that this view has reached.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// A number that every restore or recovery changes.
    pub fn restore_epoch(&self) -> u64 {
        self.access().map_or(0, |access| access.session_epoch)
    }

    /// The key that the paired sites share, if it has this id.
    pub(crate) fn site_key(&self, id: &str) -> Option<&AccessKey> {
        self.get::<Site>(Site::ID)?.key.as_ref().filter(|key| key.id == id)
    }

    /// Whether the user or group with this unique id is disabled.
    pub fn is_disabled(&self, id: &str) -> bool {
        self.get::<Disabled>(id).is_some()
    }

    /// Whether a restore awaits the operator's confirmation.
    pub fn is_paused(&self) -> bool {
        self.access().is_some_and(|access| access.paused)
    }

    pub(crate) fn access(&self) -> Option<&ClusterAccess> {
        self.get("")
    }

    /// Whether a recovery or restore has undone the rotation that created this node's root key.
    pub(crate) fn lacks_own_root_key(&self) -> bool {
        let stored = self.access().and_then(|access| access.root_key.as_ref());
        self.restore_epoch() > 0 && stored.map_or(0, |key| key.created_ms) < self.rotated_ms
    }

    /// The stored root key, unless this node has a newer one.
    pub fn rotated_root_key(&self) -> Option<&AccessKey> {
        self.access()?.root_key.as_ref().filter(|_| !self.lacks_own_root_key())
    }

    /// The current or previous root key with this id, after a rotation.
    pub(crate) fn root_key(&self, id: &str) -> Option<&AccessKey> {
        let access = self.access().filter(|_| !self.lacks_own_root_key())?;
        access.root_key.iter().chain(&access.previous_root_key).find(|key| key.id == id)
    }

    /// The inline and attached policies of a user, group or role.
    pub fn policies_of(&self, kind: EntityKind, id: &str) -> Vec<Arc<Policy>> {
        let Some(record) = self.record(kind, id) else { return vec![deny_all(id)] };
        let mut policies = record.policies().to_vec();
        if let Some((_, permissions)) = permissions(&record.entity) {
            policies.extend(permissions.attached.iter().map(|arn| self.parsed_policy(arn)));
        }
        policies
    }

    /// The default version of a managed policy. A missing policy denies everything, because it may
    /// have contained a `Deny`.
    pub fn parsed_policy(&self, arn: &str) -> Arc<Policy> {
        self.managed_policy(arn)
            .and_then(|policy| self.record(EntityKind::ManagedPolicy, &policy.id))
            .and_then(|record| record.policies().first().cloned())
            .unwrap_or_else(|| deny_all(arn))
    }

    pub(crate) fn find<'a, T: Stored>(
        &'a self,
        index: Index,
        account: &str,
        value: Option<&str>,
    ) -> impl Iterator<Item = &'a T> + use<'a, T> {
        let any_value = value.is_none();
        let from = IndexEntry::new(index, account, value.unwrap_or_default(), "");
        self.index
            .range::<IndexEntry, _>(&from..)
            .take_while(move |entry| {
                (entry.index, &entry.account) == (index, &from.account)
                    && (any_value || entry.value == from.value)
            })
            .filter_map(|entry| self.get(&entry.id))
    }

    /// The entity of any type that has this key.
    pub fn entity(&self, (kind, id): &EntityKey) -> Option<&Entity> {
        Some(&self.record(*kind, id)?.entity)
    }

    fn by_arn<T: Stored>(&self, arn: &str, arn_of: fn(&T) -> String) -> Option<&T> {
        let (account, resource) = arn.strip_prefix("arn:aws:iam::")?.split_once(':')?;
        self.named(account, resource.rsplit_once('/')?.1).filter(|found| arn_of(found) == arn)
    }

    fn record(&self, kind: EntityKind, id: &str) -> Option<&Record> {
        self.records.get(&kind)?.get(id).map(Arc::as_ref)
    }
}

impl Record {
    fn policies(&self) -> &[Arc<Policy>] {
        self.policies.get_or_init(|| {
            if let Entity::ManagedPolicy(policy) = &self.entity {
                let version = policy.versions.get(&policy.default_version);
                return version
                    .iter()
                    .map(|version| parse(&version.document, policy.arn()))
                    .collect();
            }
            if let Entity::KeyDetails(key) = &self.entity {
                let parsed =
                    key.policy.iter().map(|text| Policy::parse_or_deny(text, Kind::Identity));
                let name = format!("access key {}", key.id);
                return parsed
                    .map(|policy| Arc::new(policy.named(&name).into_boundary()))
                    .collect();
            }
            let Some((arn, permissions)) = permissions(&self.entity) else { return Vec::new() };
            permissions
                .inline
                .iter()
                .map(|(name, text)| parse(text, format!("{name} of {arn}")))
                .collect()
        })
    }
}

impl IndexEntry {
    fn new(index: Index, account: &str, value: &str, id: &str) -> Self {
        Self {
            index,
            account: account.to_owned(),
            value: value.to_ascii_lowercase(),
            id: id.to_owned(),
        }
    }
}

fn index_entries(entity: &Entity) -> Vec<IndexEntry> {
    let (kind, id) = entity.key();
    let entry = |index, account, value| IndexEntry::new(index, account, value, &id);
    let name = |account, value| entry(Index::Name(kind), account, value);
    match entity {
        Entity::Account(account) => {
            let mut entries =
                vec![name("", &account.name), entry(Index::CanonicalId, "", &account.canonical_id)];
            entries.extend(account.email.as_ref().map(|email| entry(Index::Email, "", email)));
            entries
        }
        Entity::User(user) => vec![name(&user.account, &user.name)],
        Entity::ImportRecord(record) => vec![name(&record.source, &record.name)],
        Entity::Group(group) => vec![name(&group.account, &group.name)],
        Entity::Role(role) => vec![name(&role.account, &role.name)],
        Entity::ManagedPolicy(policy) => vec![name(&policy.account, &policy.name)],
        Entity::OidcProvider(provider) => vec![name(&provider.account, &provider.url)],
        Entity::MigrationRecord(record) => vec![name("", &record.id)],
        Entity::NamedKey(key) => vec![name(&key.account, &key.name)],
        Entity::Target(target) => vec![name(&target.account, &target.name)],
        Entity::AccessKey(key) => vec![
            name(&key.account, &key.id),
            entry(Index::KeyOwner, &key.account, key.user.as_deref().unwrap_or_default()),
        ],
        _ => Vec::new(),
    }
}

fn permissions(entity: &Entity) -> Option<(String, &Permissions)> {
    match entity {
        Entity::User(user) => Some((user.arn(), &user.permissions)),
        Entity::Group(group) => Some((group.arn(), &group.permissions)),
        Entity::Role(role) => Some((role.arn(), &role.permissions)),
        _ => None,
    }
}

fn parse(text: &str, name: String) -> Arc<Policy> {
    Arc::new(Policy::parse_or_deny(text, Kind::Identity).named(name))
}

pub(crate) fn deny_all(missing: &str) -> Arc<Policy> {
    parse("", format!("{missing} (missing)"))
}
