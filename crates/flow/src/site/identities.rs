//! Copies entities between sites. Each site seals secrets with its own keys, and has its own material for KMS keys.

use crate::notify::binding;
use anyhow::Result;
use ashlar_auth::{Auth, Changes, Directory};
use ashlar_s3::SecretKey;
use ashlar_types::encode;
use ashlar_types::identity::{AccessKey, Account, Entity, EntityKey, EntityKind, IdentityChange};
use ashlar_types::journal::{CHANGE_BYTES_MAX, CHANGES_MAX};
use ashlar_types::keyring::{KeyRestriction, NamedKey};
use ashlar_types::notification::Target;
use std::collections::BTreeMap;

/// The primary's entities by key; `None` for one that it lacks.
pub(super) type Wanted = BTreeMap<EntityKey, Option<Entity>>;

/// The entity as it travels. One whose secret is damaged does not work here either, and counts as absent.
pub(super) async fn export(auth: &Auth, mut entity: Entity) -> Result<Option<Entity>> {
    match &mut entity {
        Entity::AccessKey(key) => match auth.secret_of(key).await? {
            Some(secret) => key.sealed_secret = secret.expose().into(),
            None => return Ok(None),
        },
        Entity::Target(target) => {
            match auth.open(&binding(target), &target.sealed_secrets).await? {
                Some(plain) => target.sealed_secrets = plain,
                None => return Ok(None),
            }
        }
        Entity::NamedKey(key) => key.versions.iter_mut().for_each(Vec::clear),
        _ => {}
    }
    Ok(Some(entity))
}

/// Makes the local entities equal to `wanted`. The caller holds the fence.
pub(super) async fn apply(auth: &Auth, wanted: Wanted) -> Result<()> {
    let mut changes = Vec::new();
    for (key, entity) in wanted {
        let local = auth.last_known().entity(&key).cloned();
        match (entity, local) {
            (None, None) => {}
            (None, Some(_)) => changes.push(IdentityChange::Delete(key)),
            (Some(entity), None) => changes.push(IdentityChange::Put(import(auth, entity).await?)),
            (Some(entity), Some(local)) => {
                if export(auth, local).await?.as_ref() != Some(&entity) {
                    changes.push(IdentityChange::Put(import(auth, entity).await?));
                }
            }
        }
    }
    for batch in batches(changes) {
        let update = auth.update(|directory, changes| {
            batch.iter().for_each(|change| write(directory, changes, change.clone()));
            anyhow::Ok(())
        });
        Box::pin(update).await?;
    }
    Ok(())
}

async fn import(auth: &Auth, mut entity: Entity) -> Result<Entity> {
    match &mut entity {
        Entity::AccessKey(key) => {
            let AccessKey { id, sealed_secret, .. } = &mut **key;
            let secret = SecretKey::new(String::from_utf8(std::mem::take(sealed_secret))?);
            *sealed_secret = auth.seal_secret(id, &secret).await?;
        }
        Entity::Target(target) => {
            let Target { sealed_secrets, .. } = &**target;
            target.sealed_secrets = auth.seal(&binding(target), sealed_secrets).await?;
        }
        Entity::NamedKey(key) => {
            let NamedKey { id, versions, .. } = &mut **key;
            for version in versions {
                *version = auth.new_key_version(id).await?;
            }
        }
        _ => {}
    }
    Ok(entity)
}

/// Objects depend on the versions of a KMS key, so none is ever replaced or removed.
fn write(directory: &Directory, changes: &mut Changes, change: IdentityChange) {
    match change {
        IdentityChange::Put(Entity::NamedKey(mut key)) => {
            if let Some(local) = directory.get::<NamedKey>(&key.id) {
                let added = key.versions.iter().skip(local.versions.len());
                key.versions = local.versions.iter().chain(added).cloned().collect();
            }
            changes.put(*key);
        }
        IdentityChange::Put(entity) => changes.put(entity),
        IdentityChange::Delete((EntityKind::NamedKey, _)) => {}
        IdentityChange::Delete((kind, id)) => changes.delete(kind, &id),
    }
}

/// Splits changes into transactions, so that no key works before its restrictions have arrived or after they are gone.
fn batches(mut changes: Vec<IdentityChange>) -> Vec<Vec<IdentityChange>> {
    use EntityKind::{AccessKey, Disabled, KeyDetails, KeyRestriction};
    changes.sort_by_key(|change| match (change, change.key().0) {
        (IdentityChange::Delete(_), AccessKey) => 0,
        (IdentityChange::Put(_), KeyDetails | Disabled | KeyRestriction) => 1,
        (IdentityChange::Put(_), AccessKey) => 3,
        (IdentityChange::Put(_), _) => 2,
        (IdentityChange::Delete(_), _) => 4,
    });
    let (mut batches, mut bytes) = (Vec::<Vec<IdentityChange>>::new(), 0);
    for change in changes {
        let size = match &change {
            IdentityChange::Put(entity) => encode(entity).len(),
            IdentityChange::Delete((_, id)) => id.len(),
        };
        bytes += size;
        match batches.last_mut() {
            Some(last) if last.len() < CHANGES_MAX && bytes <= CHANGE_BYTES_MAX / 2 => {
                last.push(change);
            }
            _ => {
                batches.push(vec![change]);
                bytes = size;
            }
        }
    }
    batches
}

/// On the primary, stores the owner of an adopted bucket, without any key.
pub(super) async fn adopt_account(auth: &Auth, account: &Account) -> Result<()> {
    let update = auth.update(|directory, changes| {
        if directory.get::<Account>(&account.id).is_none() {
            let mut account = account.clone();
            if directory.named::<Account>("", &account.name).is_some() {
                account.name = format!("account-{}", account.id);
            }
            account.email.take_if(|email| {
                let mut others = directory.accounts().filter_map(|other| other.email.as_ref());
                others.any(|other| other.eq_ignore_ascii_case(email))
            });
            changes.put(account);
        }
        anyhow::Ok(())
    });
    Box::pin(update).await
}

/// On the primary, creates a KMS key that objects of the secondary may need.
pub(super) async fn adopt_key(auth: &Auth, mut key: NamedKey, is_restricted: bool) -> Result<()> {
    key.id = NamedKey::id_of(&key.account, &key.name);
    key.versions = vec![auth.new_key_version(&key.id).await?];
    key.created_ms = auth.host().clock.wall_ms();
    let update = auth.update(|directory, changes| {
        if directory.get::<Account>(&key.account).is_some()
            && directory.get::<NamedKey>(&key.id).is_none()
        {
            if is_restricted {
                changes.put(KeyRestriction::new(&key));
            }
            changes.put(key.clone());
        }
        anyhow::Ok(())
    });
    Box::pin(update).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::identity::KeyDetails;

    fn named_key(versions: &[u8]) -> IdentityChange {
        let versions = versions.iter().map(|byte| vec![*byte]).collect();
        IdentityChange::Put(
            NamedKey { id: "a/k".to_owned(), versions, ..NamedKey::default() }.into(),
        )
    }

    #[test]
    fn the_versions_of_a_local_kms_key_are_only_added_to() {
        let mut directory = Directory::default();
        directory.apply(named_key(&[1, 2]));
        let written = |change| {
            let mut changes = Changes::default();
            write(&directory, &mut changes, change);
            Vec::from_iter(changes)
        };
        assert_eq!(written(named_key(&[7])), [named_key(&[1, 2])]);
        assert_eq!(written(named_key(&[7, 8, 9])), [named_key(&[1, 2, 9])]);
        assert_eq!(written(IdentityChange::Delete(named_key(&[]).key())), []);
    }

    #[test]
    fn no_key_exists_without_its_restriction_between_transactions() {
        let (mut changes, mut directory) = (Vec::new(), Directory::default());
        for number in 0..CHANGES_MAX {
            let id = number.to_string();
            let mut details = KeyDetails::default();
            details.id.clone_from(&id);
            for entity in [AccessKey { id, ..AccessKey::default() }.into(), Entity::from(details)] {
                if number % 2 == 0 {
                    changes.push(IdentityChange::Put(entity));
                } else {
                    changes.push(IdentityChange::Delete(entity.key()));
                    directory.apply(IdentityChange::Put(entity));
                }
            }
        }
        let batches = batches(changes);
        assert_eq!(Vec::from_iter(batches.iter().map(Vec::len)), [CHANGES_MAX; 2]);
        for change in batches.into_iter().flatten() {
            let id = change.key().1;
            directory.apply(change);
            let (key, details) =
                (directory.get::<AccessKey>(&id), directory.get::<KeyDetails>(&id));
            assert!(key.is_none() || details.is_some(), "{id}");
        }
    }
}
