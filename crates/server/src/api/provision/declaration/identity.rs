//! Declared policies, groups, users and keys.

use super::check_names;
use crate::api::provision::Checked;
use crate::api::provision::references::{ACCOUNT_VARIABLE, Resolver, Supplied};
use crate::api::provision::syntax::{At, Node};
use ashlar_iam::{Named, check_key_pair, check_name};
use ashlar_policy::Kind;
use ashlar_types::identity::{Group, ManagedPolicy, User};

#[derive(Clone)]
pub(crate) struct Policy {
    pub(crate) name: String,
    pub(crate) line: usize,
    pub(crate) document: String,
}

/// A user or a group. Each list that is given is complete, except that keys are never removed.
#[derive(Clone)]
pub(crate) struct Holder {
    pub(crate) name: String,
    pub(crate) line: usize,
    pub(crate) policies: Option<At<Vec<String>>>,
    pub(crate) inline_policies: Option<At<Vec<Policy>>>,
    pub(crate) groups: Option<At<Vec<String>>>,
    pub(crate) keys: Vec<Key>,
}

#[derive(Clone)]
pub(crate) struct Key {
    pub(crate) id: String,
    pub(crate) line: usize,
    pub(crate) secret: Supplied,
    pub(crate) active: Option<bool>,
    /// `Some(None)` means never.
    pub(crate) expires_ms: Option<Option<u64>>,
}

#[derive(Clone)]
pub(crate) struct KmsKey {
    pub(crate) name: String,
    pub(crate) line: usize,
    pub(crate) restricted: Option<bool>,
}

pub(super) fn managed_policy(node: &Node, resolver: &mut Resolver<'_, '_>) -> Checked<Policy> {
    node.check_keys(&["document"])?;
    let name = name::<ManagedPolicy>("policy", node)?;
    Ok(Policy { name, ..policy(node.required("document")?, resolver)? })
}

fn policy(node: &Node, resolver: &mut Resolver<'_, '_>) -> Checked<Policy> {
    let document = resolver.policy(node)?;
    // One that names an account is checked when the account's id is known.
    if !document.contains(ACCOUNT_VARIABLE) {
        ashlar_policy::Policy::parse(&document, Kind::Identity)
            .map_err(|error| node.problem(format_args!("invalid policy: {error}")))?;
    }
    Ok(Policy { name: node.key.clone(), line: node.line, document })
}

pub(super) fn group(node: &Node, resolver: &mut Resolver<'_, '_>) -> Checked<Holder> {
    node.check_keys(&["policies", "inline_policies"])?;
    holder(name::<Group>("group", node)?, node, resolver)
}

pub(super) fn user(node: &Node, resolver: &mut Resolver<'_, '_>) -> Checked<Holder> {
    node.check_keys(&["policies", "inline_policies", "groups", "keys"])?;
    holder(name::<User>("user", node)?, node, resolver)
}

fn holder(name: String, node: &Node, resolver: &mut Resolver<'_, '_>) -> Checked<Holder> {
    check_names(node, "inline_policies")?;
    Ok(Holder {
        name,
        line: node.line,
        policies: node.located("policies", Node::texts)?,
        inline_policies: node.located("inline_policies", |all| {
            all.entries()?.iter().map(|one| policy(one, resolver)).collect()
        })?,
        groups: node.located("groups", Node::texts)?,
        keys: node.each_item("keys", |it| key(it, resolver))?,
    })
}

pub(super) fn key(node: &Node, resolver: &mut Resolver<'_, '_>) -> Checked<Key> {
    node.check_keys(&["access_key", "secret_key", "active", "expires"])?;
    let id = resolver.text(node.required("access_key")?)?;
    let secret = resolver.secret(node.required("secret_key")?)?;
    if let Ok(secret) = &secret {
        check_key_pair(&id, &secret.0).map_err(|error| node.problem(error))?;
    }
    let (active, expires_ms) =
        (node.optional("active", Node::flag)?, node.optional("expires", expiry)?);
    Ok(Key { id, line: node.line, secret, active, expires_ms })
}

fn expiry(node: &Node) -> Checked<Option<u64>> {
    let text = node.text()?;
    if text == "never" {
        return Ok(None);
    }
    let time = text.parse::<jiff::Timestamp>().or_else(|_| format!("{text}T00:00:00Z").parse());
    let ms = time.ok().and_then(|time| u64::try_from(time.as_millisecond()).ok());
    ms.filter(|&ms| ms > 0).map(Some).ok_or_else(|| {
        node.expected(
            "a date such as 2040-01-31, a time such as 2040-01-31T12:00:00Z, or \"never\"",
        )
    })
}

pub(super) fn kms_key(node: &Node) -> Checked<KmsKey> {
    node.check_keys(&["restricted"])?;
    ashlar_auth::check_key_name(&node.key).map_err(|error| node.problem(error))?;
    let restricted = node.optional("restricted", Node::flag)?;
    Ok(KmsKey { name: node.key.clone(), line: node.line, restricted })
}

fn name<T: Named>(what: &str, node: &Node) -> Checked<String> {
    check_name(what, &node.key, 1..=T::NAME_MAX).map_err(|error| node.problem(error))?;
    Ok(node.key.clone())
}
