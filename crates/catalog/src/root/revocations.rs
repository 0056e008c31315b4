//! Keeps revocations and key rotations in effect across a recovery (O4).
//!
//! A repeated recovery discards the restore generations after its source. Their changes to
//! identities and bucket permissions are applied again here. Each restore empties the journal, so a
//! generation's journal names what that generation changed.

use super::Root;
use super::identities::Changed;
use crate::txn::Txn;
use crate::{CatalogError, View, Writes};
use ashlar_types::account_quota::Resource;
use ashlar_types::identity::{Account, ClusterAccess, Entity, EntityKey, EntityKind};
use ashlar_types::keyring::{Keyring, NamedKey};
use ashlar_types::setting_history::SettingId;
use ashlar_types::{BucketId, LOST, SettingChange, SettingKind};
use std::collections::BTreeSet;

impl Root {
    /// Completes a recovery. `source` is this root as it was before, and `discarded` has the roots
    /// of later generations, oldest first. The root key of a backup may have been replaced since.
    /// `extends` may prove that its second keyring has all keys of the first.
    ///
    /// Also returns the names of the things that have conflicting changes, for the operator to review.
    pub fn keep_revocations(
        &mut self,
        view: &dyn View,
        source: &Self,
        is_backup: bool,
        discarded: &[Self],
        extends: &dyn Fn(&Keyring, &Keyring) -> bool,
    ) -> Result<(Writes, BTreeSet<String>), CatalogError> {
        let Some(mut access) = self.identities.get::<ClusterAccess>("").cloned() else {
            return Ok(Default::default());
        };
        let keeps_key = !is_backup || source.are_rotations_dated();
        let own = source.identities.get::<ClusterAccess>("").filter(|_| keeps_key);
        access.root_key = own.and_then(|own| own.root_key.clone());
        let mut merge = Merge {
            txn: Txn::new(view),
            unseen: source.unseen_by(discarded),
            names: self.identities.entities.values().filter_map(unique_name).collect(),
            conflicts: BTreeSet::new(),
            access,
            extends,
            root: self,
        };
        discarded.iter().for_each(|later| merge.generation(later));
        let Merge { mut txn, access, conflicts, .. } = merge;
        self.identities.put(&mut txn, access.into());
        self.identities.end_change(&mut txn);
        Ok((self.finish(txn)?, conflicts))
    }

    /// The changes of this root that one of the later generations may have started without.
    fn unseen_by(&self, discarded: &[Self]) -> BTreeSet<Changed> {
        let (own, end) = (self.identities.first_revision(), self.identities.revision());
        let common = |later: &Self| match later.identities.first_revision()? % LOST {
            // Otherwise the two may have separate lines of revisions from an earlier generation.
            start if end < LOST || start == end % LOST => Some(start),
            start => Some(start.min(own? % LOST)),
        };
        let common = discarded.iter().map(common).min().flatten();
        self.changed_after(common.map(|common| end - end % LOST + common))
    }

    /// Everything counts as changed if the revision is unknown or no longer in the journal.
    fn changed_after(&self, revision: Option<u64>) -> BTreeSet<Changed> {
        let Self { identities, bucket_index, .. } = self;
        let next = revision.map(|revision| revision + 1);
        match next
            .filter(|next| *next > identities.revision() || identities.journal.contains_key(next))
        {
            Some(next) => identities.journal.range(next..).map(|(_, one)| one.clone()).collect(),
            None => {
                let entities = identities.entities.keys().cloned().map(Changed::Entity);
                let buckets = bucket_index.ids().map(Changed::Bucket);
                entities.chain(buckets).chain(identities.journal.values().cloned()).collect()
            }
        }
    }
}

struct Merge<'a, 'v> {
    root: &'a mut Root,
    txn: Txn<'v>,
    access: ClusterAccess,
    extends: &'a dyn Fn(&Keyring, &Keyring) -> bool,
    unseen: BTreeSet<Changed>,
    /// The [`unique_name`] of each entity.
    names: BTreeSet<String>,
    conflicts: BTreeSet<String>,
}

impl Merge<'_, '_> {
    fn generation(&mut self, later: &Root) {
        let start = later.identities.first_revision();
        let mut changes = later.changed_after(start);
        if start.is_none() {
            // The journal no longer names every deletion.
            changes.extend(self.root.changed_after(None));
        }
        let opens_secrets =
            !changes.contains(&Changed::Entity(keyring_key())) || self.keyring(later);
        let rotated = later.identities.get::<ClusterAccess>("").and_then(|it| it.root_key.as_ref());
        let current_ms = self.access.root_key.as_ref().map(|key| key.created_ms);
        if opens_secrets && rotated.map(|key| key.created_ms) > current_ms {
            self.access.root_key = rotated.cloned();
        }
        // Deletions come first, because they free names.
        let mut stored = Vec::new();
        for changed in &changes {
            match changed {
                Changed::Bucket(bucket) => self.bucket(later, *bucket),
                Changed::BucketRow(_)
                | Changed::Entity((EntityKind::ClusterAccess | EntityKind::Keyring, _)) => {}
                Changed::Entity((kind, _)) if !kind.governs_access() => {}
                Changed::Entity(key) => match later.identities.entities.get(key) {
                    Some(entity) => stored.push(entity),
                    None => self.delete(key),
                },
            }
        }
        stored.into_iter().for_each(|entity| self.store(entity, opens_secrets));
        self.access.paused |= !self.conflicts.is_empty();
    }

    /// Returns whether the keyring opens the secrets of `later`. One that `later` does not extend is
    /// never replaced, because recovered objects may need it.
    fn keyring(&mut self, later: &Root) -> bool {
        let Some(new) = later.identities.get::<Keyring>("") else { return true };
        let is_extended = self.root.identities.get::<Keyring>("").is_none_or(|old| {
            old.versions == new.versions
                || (old.versions.len() <= new.versions.len() && !self.is_unseen(&keyring_key()))
                // After the restore of a backup, the journals no longer tell.
                || (self.extends)(old, new)
        });
        if is_extended {
            self.root.identities.put(&mut self.txn, new.clone().into());
        } else {
            self.conflicts.insert("the master key".to_owned());
        }
        is_extended
    }

    fn delete(&mut self, key: &EntityKey) {
        match self.root.identities.entities.get(key) {
            // Its buckets may have come back.
            Some(Entity::Account(account)) => {
                self.put(Account { disabled: true, ..Account::clone(account) }.into());
            }
            // Deleting one of these grants access.
            Some(old @ (Entity::Disabled(_) | Entity::KeyRestriction(_)))
                if self.is_unseen(key) =>
            {
                self.conflicts.insert(describe(old));
            }
            Some(Entity::NamedKey(_)) | None => {}
            Some(old) => {
                self.names.remove(&describe(old));
                self.root.identities.delete(&mut self.txn, key);
            }
        }
    }

    fn store(&mut self, new: &Entity, opens_secrets: bool) {
        let key = new.key();
        let (old, is_unseen) = (self.root.identities.entities.get(&key), self.is_unseen(&key));
        if old == Some(new) {
            return;
        }
        let (old_name, new_name) = (old.and_then(unique_name), unique_name(new));
        let is_name_taken =
            old_name != new_name && new_name.is_some_and(|name| self.names.contains(&name));
        let merged = match (old, new) {
            _ if is_name_taken || key.0.apply_version() > self.root.versions.root => None,
            (Some(Entity::NamedKey(old)), Entity::NamedKey(new)) => {
                let is_extended = opens_secrets && new.versions.starts_with(&old.versions);
                let disabled = new.disabled || (is_unseen && old.disabled);
                let newest = NamedKey::clone(if is_extended { new } else { old });
                Some(NamedKey { disabled, ..newest }.into())
            }
            (Some(Entity::AccessKey(old)), _) if is_unseen && !old.active => None,
            (Some(Entity::Account(old)), _) if is_unseen && old.disabled => None,
            (Some(_), _) | (None, Entity::Disabled(_) | Entity::KeyRestriction(_)) => {
                Some(new.clone())
            }
            (None, Entity::AccessKey(_) | Entity::NamedKey(_)) if !opens_secrets => None,
            // An unseen change to an absent entity is its deletion.
            (None, _) => (!is_unseen && self.has_owner(new)).then(|| new.clone()),
        };
        if is_unseen || merged.as_ref() != Some(new) {
            self.conflicts.insert(describe(new));
        }
        if let Some(entity) = merged {
            self.names.remove(&old_name.unwrap_or_default());
            self.put(entity);
        }
    }

    fn bucket(&mut self, later: &Root, bucket: BucketId) {
        let setting = |root: &Root, kind| root.settings.get(&bucket)?.get(&kind).cloned();
        for &kind in SettingKind::GOVERNING_ACCESS {
            let new = setting(later, kind);
            if new == setting(self.root, kind) {
                continue;
            }
            let found = self.root.bucket_by_id(bucket);
            let Some(found) = found.cloned() else { return };
            // The last permissions of a deleted bucket are unknown.
            let is_deleted = !later.bucket_index.contains(bucket);
            if is_deleted || self.unseen.contains(&Changed::Bucket(bucket)) {
                self.conflicts.insert(format!("the permissions of bucket {}", found.name));
            }
            if is_deleted {
                return;
            }
            let before = self.root.setting_bytes(bucket);
            let change = new.map_or(SettingChange::Delete(kind), SettingChange::Put);
            let replaced = self.root.setting_before(&found.name, SettingId::Stored(kind));
            self.root.write_setting(&mut self.txn, bucket, &change);
            self.root.record_setting(&mut self.txn, replaced, None);
            let after = self.root.setting_bytes(bucket);
            self.root.charge(&found.owner, Resource::SettingBytes, before, after);
            self.access.paused = true;
        }
    }

    fn put(&mut self, entity: Entity) {
        self.names.extend(unique_name(&entity));
        self.root.identities.put(&mut self.txn, entity);
        self.access.paused = true;
    }

    fn is_unseen(&self, key: &EntityKey) -> bool {
        self.unseen.contains(&Changed::Entity(key.clone()))
    }

    /// A key without its user could be neither listed nor deleted.
    fn has_owner(&self, entity: &Entity) -> bool {
        let Entity::AccessKey(key) = entity else { return true };
        let exists = |id| self.root.identities.entities.contains_key(&(EntityKind::User, id));
        key.user.clone().is_none_or(exists)
    }
}

fn keyring_key() -> EntityKey {
    (EntityKind::Keyring, String::new())
}

/// A text that no two entities may share, for the kinds that have a name besides their id.
fn unique_name(entity: &Entity) -> Option<String> {
    let (kind, account, name) = match entity {
        Entity::Account(it) => return Some(format!("account {:?}", it.name.to_lowercase())),
        Entity::User(it) => ("user", &it.account, &it.name),
        Entity::Group(it) => ("group", &it.account, &it.name),
        Entity::Role(it) => ("role", &it.account, &it.name),
        Entity::ManagedPolicy(it) => ("policy", &it.account, &it.name),
        Entity::OidcProvider(it) => ("provider", &it.account, &it.url),
        _ => return None,
    };
    Some(format!("{kind} {:?} of account {account}", name.to_lowercase()))
}

fn describe(entity: &Entity) -> String {
    unique_name(entity).unwrap_or_else(|| match entity.key() {
        (EntityKind::Disabled, id) => format!("the user or group with id {id:?}"),
        (_, id) => format!("key {id:?}"),
    })
}
