//! What a set-up file declares. `None` or an empty list stands for a key that the file does not mention.

mod bucket;
mod identity;
mod target;

pub(super) use bucket::{Bucket, Compression};
pub(super) use identity::{Holder, Key, KmsKey, Policy};
pub(super) use target::{SECRETS, Target};

use super::references::Resolver;
use super::syntax::{At, Node};
use super::{Checked, Problem};
use ashlar_types::account_quota::{Resource, UNLIMITED};
use std::collections::BTreeMap;

/// The keys of `limits`, in the order of [`Account::limits`].
pub(super) const LIMITS: [&str; 3] =
    ["requests_per_second", "upload_bytes_per_second", "download_bytes_per_second"];
const CONTENTS: [&str; 8] =
    ["buckets", "users", "groups", "policies", "targets", "kms_keys", "limits", "quota"];

#[derive(Clone, Default)]
pub(super) struct Declaration {
    pub(super) accounts: Vec<Account>,
}

#[derive(Clone, Default)]
pub(super) struct Account {
    /// `None` for the first account, which the top level of the file describes.
    pub(super) name: Option<String>,
    pub(super) line: usize,
    pub(super) email: Option<At<String>>,
    pub(super) disabled: Option<At<bool>>,
    /// 0 means unlimited.
    pub(super) limits: Option<At<[Option<u64>; 3]>>,
    pub(super) quota: Option<At<BTreeMap<Resource, u64>>>,
    /// The keys of the account's root.
    pub(super) keys: Vec<Key>,
    pub(super) policies: Vec<Policy>,
    pub(super) groups: Vec<Holder>,
    pub(super) users: Vec<Holder>,
    pub(super) kms_keys: Vec<KmsKey>,
    pub(super) targets: Vec<Target>,
    pub(super) buckets: Vec<Bucket>,
}

impl Account {
    pub(super) fn all_keys(&self) -> impl Iterator<Item = &Key> {
        self.keys.iter().chain(self.users.iter().flat_map(|user| &user.keys))
    }
}

pub(super) fn parse(root: &Node, resolver: &mut Resolver<'_, '_>) -> Checked<Declaration> {
    root.check_keys(&[&CONTENTS[..], &["accounts"]].concat())?;
    let mut accounts = vec![account(root, None, resolver)?];
    check_names(root, "accounts")?;
    accounts.extend(root.each_entry("accounts", |node| {
        node.check_keys(&[&CONTENTS[..], &["email", "disabled", "keys"]].concat())?;
        account(node, Some(node.key.clone()), resolver)
    })?);
    let buckets = accounts.iter().flat_map(|account| &account.buckets);
    check_unique("bucket", buckets.map(|bucket| (bucket.name.to_string(), bucket.line)))?;
    let keys = accounts.iter().flat_map(Account::all_keys);
    check_unique("access key", keys.map(|key| (key.id.clone(), key.line)))?;
    Ok(Declaration { accounts })
}

fn account(node: &Node, name: Option<String>, resolver: &mut Resolver<'_, '_>) -> Checked<Account> {
    for key in ["policies", "groups", "users", "kms_keys"] {
        check_names(node, key)?;
    }
    Ok(Account {
        name,
        line: node.line,
        email: node.located("email", Node::text)?,
        disabled: node.located("disabled", Node::flag)?,
        limits: node.located("limits", limits)?,
        quota: node.located("quota", quota)?,
        keys: node.each_item("keys", |it| identity::key(it, resolver))?,
        policies: node.each_entry("policies", |it| identity::managed_policy(it, resolver))?,
        groups: node.each_entry("groups", |it| identity::group(it, resolver))?,
        users: node.each_entry("users", |it| identity::user(it, resolver))?,
        kms_keys: node.each_entry("kms_keys", identity::kms_key)?,
        targets: node.each_entry("targets", |it| target::parse(it, resolver))?,
        buckets: node.each_entry("buckets", |it| bucket::parse(it, resolver))?,
    })
}

fn limits(node: &Node) -> Checked<[Option<u64>; 3]> {
    node.check_keys(&LIMITS)?;
    let limit = |key, read: fn(&Node) -> Checked<u64>| {
        node.optional(key, |it| Ok(it.unless_false(read)?.unwrap_or(0)))
    };
    let [requests, upload, download] = LIMITS;
    Ok([limit(requests, Node::number)?, limit(upload, Node::bytes)?, limit(download, Node::bytes)?])
}

fn quota(node: &Node) -> Checked<BTreeMap<Resource, u64>> {
    node.check_keys(&Vec::from_iter(Resource::ALL.iter().map(|resource| resource.name())))?;
    let mut limits = BTreeMap::new();
    for &resource in Resource::ALL {
        let read = if resource.name().ends_with("bytes") { Node::bytes } else { Node::number };
        if let Some(limit) = node.optional(resource.name(), |it| it.unless_false(read))? {
            limits.insert(resource, limit.unwrap_or(UNLIMITED));
        }
    }
    Ok(limits)
}

/// The cluster ignores the case of these names.
fn check_names(node: &Node, key: &str) -> Checked<()> {
    check_unique("name", node.each_entry(key, |it| Ok((it.key.to_ascii_lowercase(), it.line)))?)
}

fn check_unique(what: &str, names: impl IntoIterator<Item = (String, usize)>) -> Checked<()> {
    let mut seen = BTreeMap::new();
    for (name, line) in names {
        if let Some(other) = seen.insert(name, line) {
            return Err(Problem::new(
                line,
                format!("this {what} is also declared on line {other}"),
            ));
        }
    }
    Ok(())
}
