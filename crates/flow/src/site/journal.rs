//! Reads the shared part of the local root's entities and journal.

use super::protocol::Changes;
use anyhow::{Result, bail};
use ashlar_auth::Auth;
use ashlar_client::Client;
use ashlar_types::identity::{Entity, EntityKey, IdentityChange};
use ashlar_types::journal::{JournalAnswer, JournalQuery};
use ashlar_types::site::is_shared_entity;
use std::collections::BTreeSet;

/// The next page of changes; `None` if the journal no longer has them.
pub(super) async fn changes(client: &Client, after: u64) -> Result<Option<Changes>> {
    let JournalAnswer::Changes(page) = client.journal(JournalQuery::Changes(after)).await? else {
        bail!("unexpected response type for a journal query")
    };
    Ok(page.map(|mut page| {
        page.identities.retain(|change| is_shared_entity(&change.key()));
        let (identities, buckets) = (page.identities, page.buckets);
        Changes { through: page.through, is_last: page.complete, identities, buckets }
    }))
}

/// The revision of a page of entities, the entities, and the start of the rest.
pub(super) async fn entities(
    client: &Client,
    after: Option<EntityKey>,
) -> Result<(u64, Vec<Entity>, Option<EntityKey>)> {
    let JournalAnswer::Entities { revision, mut entities } =
        client.journal(JournalQuery::Entities(after)).await?
    else {
        bail!("unexpected response type for a journal query")
    };
    let next = entities.last().map(Entity::key);
    entities.retain(|entity| is_shared_entity(&entity.key()));
    Ok((revision, entities, next))
}

/// The latest revision, if nothing shared has changed after `applied`.
pub(super) async fn unchanged_since(client: &Client, applied: Option<u64>) -> Result<Option<u64>> {
    let Some(mut after) = applied else { return Ok(None) };
    loop {
        match changes(client, after).await?.filter(Changes::is_empty) {
            Some(page) if page.is_last => return Ok(Some(page.through)),
            Some(page) => after = page.through,
            None => return Ok(None),
        }
    }
}

/// Describes the changes after the last revision that the other site had.
pub(super) async fn unsent(auth: &Auth, mut after: u64) -> Result<Vec<String>> {
    let (mut texts, mut buckets) = (BTreeSet::new(), BTreeSet::new());
    loop {
        let Some(page) = changes(auth.client(), after).await? else {
            return Ok(vec![
                "any changes since the last contact; they cannot be listed".to_owned(),
            ]);
        };
        texts.extend(page.identities.iter().filter_map(describe));
        buckets.extend(page.buckets);
        if page.is_last {
            break;
        }
        after = page.through;
    }
    for bucket in auth.client().buckets().await? {
        // A bucket that was never linked goes to the new primary with its settings.
        if buckets.remove(&bucket.row.bucket)
            && bucket.is_open()
            && auth.client().replication(&bucket).await?.destinations.iter().any(|it| it.is_site())
        {
            texts.insert(format!("a change of the settings of the bucket {}", bucket.name));
        }
    }
    let mut texts = Vec::from_iter(texts);
    // An undone revocation matters most, and the list may be cut.
    texts.sort_by_key(|text| !text.starts_with("the removal"));
    if !buckets.is_empty() {
        texts.insert(
            0,
            format!(
                "the deletion of buckets ({}); the log names each as it returns",
                buckets.len()
            ),
        );
    }
    Ok(texts)
}

/// `None` for what only accompanies another change.
fn describe(change: &IdentityChange) -> Option<String> {
    use ashlar_types::identity::EntityKind as Kind;
    let (kind, id) = change.key();
    let noun = match kind {
        Kind::Account => "the account",
        Kind::User => "the user",
        Kind::Group => "the group",
        Kind::Role => "the role",
        Kind::ManagedPolicy => "the policy",
        Kind::AccessKey | Kind::KeyDetails => "the access key",
        Kind::OidcProvider => "the identity provider",
        Kind::NamedKey => "the KMS key",
        Kind::KeyRestriction => "the restriction of the KMS key",
        Kind::AccountQuota => "the quota of the account",
        Kind::Disabled => "the disabled state of",
        Kind::Target => "the target",
        _ => return None,
    };
    let name = match change {
        IdentityChange::Delete(_) => return Some(format!("the removal of {noun} {id}")),
        IdentityChange::Put(Entity::Account(account)) => account.name.clone(),
        IdentityChange::Put(Entity::NamedKey(_)) => {
            return Some(format!("a change of the KMS key {id}, unless the key is new"));
        }
        IdentityChange::Put(Entity::User(user)) => user.arn(),
        IdentityChange::Put(Entity::Group(group)) => group.arn(),
        IdentityChange::Put(Entity::Role(role)) => role.arn(),
        IdentityChange::Put(Entity::ManagedPolicy(policy)) => policy.arn(),
        IdentityChange::Put(_) => id,
    };
    Some(format!("the creation or change of {noun} {name}"))
}
