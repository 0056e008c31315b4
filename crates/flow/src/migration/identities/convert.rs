//! Converts MinIO's identities to entities.
//!
//! A policy or group that is not carried over may contain a `Deny`, so the keys that depend on it are
//! imported disabled.

use super::merge::{Merge, Merged};
use ashlar_client::Failure;
use ashlar_iam::{Named, check_key_pair, check_name};
use ashlar_minio::archive::{Archive, Attachment, ServiceAccount};
use ashlar_minio::policy::translate;
use ashlar_types::identity::{
    AccessKey, Disabled, Entity, EntityKind, FIRST_ACCOUNT, Group, KeyDetails, ManagedPolicy,
    Permissions, PolicyVersion, User,
};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// MinIO's built-in policies: the name, the effective actions of each statement, and whether the
/// built-in policy here is equivalent. The others are imported if they are attached.
const BUILT_IN: [(&str, &[&[&str]], bool); 5] = [
    ("consoleAdmin", &[&["admin:*"], &["kms:*"], &["s3:*"]], true),
    ("diagnostics", &[&["admin:ServerInfo"]], true),
    ("readwrite", &[&["s3:*"]], true),
    ("readonly", &[&["s3:GetBucketLocation", "s3:GetObject"]], false),
    ("writeonly", &[&["s3:PutObject"]], false),
];
const DENY_ALL: &str = r#"{"Statement":[{"Effect":"Deny","Action":["*"],"Resource":["*"]}]}"#;

struct Converter<'a, 'm> {
    archive: &'a Archive,
    merge: &'a mut Merge<'m>,
    /// ARNs by name.
    policies: BTreeMap<&'a str, String>,
    /// By the name of the member.
    groups: BTreeMap<&'a str, Vec<Holder>>,
    users: BTreeMap<&'a str, Holder>,
}

/// A user or group. The default is the root.
#[derive(Clone, Default)]
struct Holder {
    id: Option<String>,
    /// Why its rights here could exceed those at the source.
    defect: Option<String>,
}

/// `own_key` is the access key with which the archive was read.
pub(super) async fn all(
    archive: &Archive,
    own_key: &str,
    merge: &mut Merge<'_>,
) -> Result<(), Failure> {
    let (policies, groups, users) = Default::default();
    let mut converter = Converter { archive, merge, policies, groups, users };
    converter.policies().await?;
    converter.groups().await?;
    converter.users().await?;
    // The archive does not name the root, and an unknown parent may be an LDAP user.
    let is_root =
        !archive.users.contains_key(own_key) && !archive.service_accounts.contains_key(own_key);
    if is_root {
        converter.users.insert(own_key, Holder::default());
    }
    for (id, account) in &archive.service_accounts {
        converter.service_account(id, account).await?;
    }
    if is_root && !merge.directory.is_key_taken(own_key) {
        merge.report(EntityKind::AccessKey, own_key, "not imported: it is the source's root key");
    }
    report_external(archive, merge);
    Ok(())
}

impl Converter<'_, '_> {
    async fn policies(&mut self) -> Result<(), Failure> {
        let (archive, kind) = (self.archive, EntityKind::ManagedPolicy);
        let attachments = archive.user_policies.values().chain(archive.group_policies.values());
        let attached: BTreeSet<_> = attachments.flat_map(Attachment::names).collect();
        for (name, text) in &archive.policies {
            let document = match self.translate(kind, name, text.get()) {
                Ok(document) => document,
                Err(reason) => {
                    self.merge.report(kind, name, format!("not imported: {reason}"));
                    continue;
                }
            };
            if is_built_in(name, &document, attached.contains(name.as_str())) {
                self.policies.insert(name, format!("arn:aws:iam::aws:policy/{name}"));
                continue;
            }
            let versions = [(1, PolicyVersion { document, created_ms: 0 })].into();
            let build =
                |blank| ManagedPolicy { versions, default_version: 1, last_version: 1, ..blank };
            if self.put(name, true, build).await?.is_some_and(|merged| merged.is_current) {
                self.merge.outcome.policies += 1;
                self.policies.insert(name, format!("arn:aws:iam::{FIRST_ACCOUNT}:policy/{name}"));
            }
        }
        Ok(())
    }

    async fn groups(&mut self) -> Result<(), Failure> {
        for (name, group) in &self.archive.groups {
            let (permissions, defect) = self.permissions(self.archive.group_policies.get(name));
            let build = |blank| Group { permissions, ..blank };
            let merged = self.put(name, group.status.is_enabled(), build).await?;
            self.merge.outcome.groups += u64::from(merged.is_some());
            let holder = Holder::new("group", name, merged, defect);
            for member in group.members.iter().flatten() {
                self.groups.entry(member).or_default().push(holder.clone());
            }
        }
        Ok(())
    }

    async fn users(&mut self) -> Result<(), Failure> {
        for (name, user) in &self.archive.users {
            let (permissions, mut defect) = self.permissions(self.archive.user_policies.get(name));
            let mut groups = BTreeSet::new();
            for group in self.groups.remove(name.as_str()).unwrap_or_default() {
                groups.extend(group.id);
                defect = defect.or(group.defect);
            }
            let build = |blank| User { permissions, groups, ..blank };
            let Some(merged) = self.put(name, user.status.is_enabled(), build).await? else {
                continue;
            };
            if self.merge.directory.get::<User>(&merged.id).is_none() {
                self.merge.report(
                    EntityKind::User,
                    name,
                    "not imported again: it was deleted here",
                );
                continue;
            }
            self.merge.outcome.users += 1;
            let holder = Holder::new("user", name, Some(merged), defect);
            let key = AccessKey { id: name.clone(), active: true, ..AccessKey::default() };
            self.key(key, &user.secret_key, holder.clone(), None).await?;
            self.users.insert(name, holder);
        }
        Ok(())
    }

    async fn service_account(&mut self, id: &str, account: &ServiceAccount) -> Result<(), Failure> {
        let (kind, parent) = (EntityKind::AccessKey, account.parent.as_str());
        let Some(mut holder) = self.users.get(parent).cloned() else {
            let reason = format!(
                "not imported: its owner {parent:?} is neither an imported user nor the root key that reads the source"
            );
            self.merge.report(kind, id, reason);
            return Ok(());
        };
        let mut details = KeyDetails::default();
        (details.id, details.account) = (id.to_owned(), FIRST_ACCOUNT.to_owned());
        details.name = label(account.name.as_deref());
        details.description = label(account.description.as_deref());
        if let Some(text) = account.policy() {
            let document = self.translate(kind, id, text).unwrap_or_else(|reason| {
                holder.defect = Some(format!(
                    "its policy was replaced by one that denies everything: {reason}"
                ));
                DENY_ALL.to_owned()
            });
            if holder.id.is_none() && document.contains("aws:username") {
                holder.defect = Some("its policy uses aws:username, which the root lacks".into());
            }
            details.policy = Some(document);
        }
        let expiry = account.expiration.as_deref().map(str::parse::<jiff::Timestamp>).transpose();
        let expiry = expiry.unwrap_or_else(|_| {
            holder.defect = Some("its expiry is invalid".into());
            None
        });
        let expires_ms = expiry.and_then(|time| u64::try_from(time.as_millisecond()).ok());
        let key = AccessKey {
            id: id.to_owned(),
            active: account.status.is_enabled(),
            expires_ms: expires_ms.filter(|&time| time > 0),
            ..AccessKey::default()
        };
        let is_imported = self.key(key, &account.secret_key, holder, Some(details)).await?;
        self.merge.outcome.keys += u64::from(is_imported);
        Ok(())
    }

    /// Returns whether the key was imported.
    async fn key(
        &mut self,
        key: AccessKey,
        secret: &str,
        holder: Holder,
        details: Option<KeyDetails>,
    ) -> Result<bool, Failure> {
        let (kind, id) = (EntityKind::AccessKey, key.id.clone());
        if let Err(error) = check_key_pair(&id, secret) {
            self.merge.report(kind, &id, format!("not imported: {}", error.message));
            return Ok(false);
        }
        let active = key.active && holder.defect.is_none();
        let key = AccessKey { account: FIRST_ACCOUNT.to_owned(), user: holder.id, active, ..key };
        let rows = |_: &str| details.map(Entity::from).into_iter().chain([key.into()]).collect();
        let is_imported = self.merge.put(kind, &id, secret, rows).await?.is_some();
        let is_disabled = self.merge.directory.get::<AccessKey>(&id).is_some_and(|key| !key.active);
        if let Some(defect) = holder.defect.filter(|_| is_imported && is_disabled) {
            self.merge.report(kind, &id, format!("disabled: {defect}"));
        }
        Ok(is_imported)
    }

    async fn put<T: Named>(
        &mut self,
        name: &str,
        is_enabled: bool,
        build: impl FnOnce(T) -> T,
    ) -> Result<Option<Merged>, Failure> {
        if let Err(error) = check_name(T::LABEL, name, 1..=T::NAME_MAX) {
            self.merge.report(T::KIND, name, format!("not imported: {}", error.message));
            return Ok(None);
        }
        let rows = |id: &str| {
            let mut blank = T::unnamed(id.to_owned(), FIRST_ACCOUNT, 0);
            blank.rename(name, "/");
            let mark = (!is_enabled).then(|| Entity::from(Disabled::new(id)));
            mark.into_iter().chain([build(blank).into()]).collect()
        };
        self.merge.put(T::KIND, name, "", rows).await
    }

    fn translate(&mut self, kind: EntityKind, name: &str, text: &str) -> Result<String, String> {
        let translation = translate(text).map_err(|error| error.to_string())?;
        if !translation.notes.is_empty() {
            self.merge.report(kind, name, translation.notes.join("; "));
        }
        Ok(translation.document)
    }

    /// The permissions, and their defect. MinIO ignores attached policies that do not exist.
    fn permissions(&self, attachment: Option<&Attachment>) -> (Permissions, Option<String>) {
        let (mut permissions, mut defect) = (Permissions::default(), None);
        for name in attachment.into_iter().flat_map(Attachment::names) {
            if let Some(arn) = self.policies.get(name) {
                permissions.attached.insert(arn.clone());
            } else if self.archive.policies.contains_key(name) {
                defect = Some(not_carried_over("policy", name));
            }
        }
        (permissions, defect)
    }
}

impl Holder {
    fn new(noun: &str, name: &str, merged: Option<Merged>, defect: Option<String>) -> Self {
        let is_current = merged.as_ref().is_some_and(|merged| merged.is_current);
        let defect = if is_current { defect } else { Some(not_carried_over(noun, name)) };
        Self { id: merged.map(|merged| merged.id), defect }
    }
}

fn not_carried_over(noun: &str, name: &str) -> String {
    format!("it depends on the {noun} {name:?}, which was not carried over")
}

/// MinIO lets its built-in policies be redefined, so the name alone does not decide.
fn is_built_in(name: &str, document: &str, is_attached: bool) -> bool {
    let Some((_, statements, is_equivalent)) = BUILT_IN.iter().find(|row| row.0 == name) else {
        return false;
    };
    let allow = |actions| json!({"Effect": "Allow", "Action": actions, "Resource": "*"});
    let original = json!({"Statement": statements.iter().map(allow).collect::<Vec<_>>()});
    (*is_equivalent || !is_attached)
        && translate(&original.to_string()).is_ok_and(|it| it.document == document)
}

fn report_external(archive: &Archive, merge: &mut Merge<'_>) {
    let users = archive.user_policies.iter().chain(&archive.external_policies);
    let users = users.filter(|(name, _)| !archive.users.contains_key(*name));
    let groups =
        archive.group_policies.iter().filter(|(name, _)| !archive.groups.contains_key(*name));
    let all =
        users.map(|it| (EntityKind::User, it)).chain(groups.map(|it| (EntityKind::Group, it)));
    for (kind, (name, attachment)) in all {
        let policies: Vec<_> = attachment.names().collect();
        if !policies.is_empty() {
            merge.report(kind, name, format!("not imported: it is an LDAP or OpenID Connect identity; it had the policies {policies:?}"));
        }
    }
}

fn label(text: Option<&str>) -> String {
    text.unwrap_or_default().chars().filter(|letter| !letter.is_control()).take(256).collect()
}
