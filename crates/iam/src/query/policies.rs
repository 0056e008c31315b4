//! Actions on inline and managed policies.

use super::params::Params;
use super::shapes;
use super::xml::{Page, Xml};
use crate::error::{Code, Result};
use crate::rules::{Holder, Transaction};
use ashlar_types::identity::{Group, ManagedPolicy, Role, User};

pub(super) fn put_inline<T: Holder>(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    let (name, document) = (params.text("PolicyName")?, params.text("PolicyDocument")?);
    tx.put_inline::<T>(params.reference::<T>()?, name, document)
}

pub(super) fn get_inline<T: Holder>(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let (holder, name) = (params.reference::<T>()?, params.text("PolicyName")?);
    let names = Xml::new().field(&format!("{}Name", T::NOUN), holder).field("PolicyName", name);
    Ok(names.policy("PolicyDocument", &tx.inline::<T>(holder, name)?))
}

pub(super) fn list_inline<T: Holder>(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let names = tx.inline_names::<T>(params.reference::<T>()?)?;
    Ok(Xml::new().page("PolicyNames", Page::of(params, names, String::clone)?, Xml::text))
}

pub(super) fn delete_inline<T: Holder>(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.delete_inline::<T>(params.reference::<T>()?, params.text("PolicyName")?)
}

pub(super) fn attach<T: Holder>(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.attach::<T>(params.reference::<T>()?, params.text("PolicyArn")?)
}

pub(super) fn detach<T: Holder>(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.detach::<T>(params.reference::<T>()?, params.text("PolicyArn")?)
}

pub(super) fn list_attached<T: Holder>(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let page = page(params, tx.attached::<T>(params.reference::<T>()?)?)?;
    Ok(Xml::new().page("AttachedPolicies", page, |policy| {
        Xml::new().field("PolicyName", &policy.name).field("PolicyArn", policy.arn())
    }))
}

pub(super) fn create(tx: &mut Transaction<'_>, params: &Params) -> Result<Xml> {
    let policy = tx.create_policy(
        params.text("PolicyName")?,
        params.path(),
        params.tags()?,
        params.text("PolicyDocument")?,
        params.optional("Description"),
    )?;
    Ok(result(tx, &policy))
}

pub(super) fn get(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    Ok(result(tx, &tx.open("GetPolicy", params.text("PolicyArn")?)?))
}

pub(super) fn list(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let mut policies = tx.policies()?;
    let counts = tx.attachment_counts();
    let count = |policy: &ManagedPolicy| counts.get(policy.arn().as_str()).copied().unwrap_or(0);
    match params.choice("Scope", &["All", "AWS", "Local"])? {
        Some("AWS") => policies.retain(|policy| policy.account != tx.account()),
        Some("Local") => policies.retain(|policy| policy.account == tx.account()),
        _ => {}
    }
    if params.parsed("OnlyAttached")? == Some(true) {
        policies.retain(|policy| count(policy) > 0);
    }
    if asks_for_boundaries(params)? {
        policies.clear();
    }
    Ok(Xml::new()
        .page("Policies", page(params, policies)?, |policy| shapes::policy(policy, count(policy))))
}

pub(super) fn delete(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.delete_policy(params.text("PolicyArn")?)
}

pub(super) fn create_version(tx: &mut Transaction<'_>, params: &Params) -> Result<Xml> {
    let (arn, document) = (params.text("PolicyArn")?, params.text("PolicyDocument")?);
    let policy = tx.create_version(arn, document, params.parsed("SetAsDefault")? == Some(true))?;
    Ok(Xml::new().element("PolicyVersion", shapes::version(&policy, policy.last_version)))
}

pub(super) fn get_version(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let number = version_number(params)?;
    let (policy, version) = tx.policy_version(params.text("PolicyArn")?, Some(number))?;
    let version = shapes::version(&policy, number).policy("Document", &version.document);
    Ok(Xml::new().element("PolicyVersion", version))
}

pub(super) fn list_versions(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let policy: ManagedPolicy = tx.open("ListPolicyVersions", params.text("PolicyArn")?)?;
    let newest_first = |number: &u32| format!("{:010}", u32::MAX - number);
    let page = Page::of(params, policy.versions.keys().copied(), newest_first)?;
    Ok(Xml::new().page("Versions", page, |number| shapes::version(&policy, number)))
}

pub(super) fn set_default_version(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.set_default_version(params.text("PolicyArn")?, version_number(params)?)
}

pub(super) fn delete_version(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.delete_version(params.text("PolicyArn")?, version_number(params)?)
}

pub(super) fn list_holders(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let policy = tx.open("ListEntitiesForPolicy", params.text("PolicyArn")?)?;
    let kinds = ["User", "Group", "Role", "LocalManagedPolicy", "AWSManagedPolicy"];
    let (kind, boundaries) = (params.choice("EntityFilter", &kinds)?, asks_for_boundaries(params)?);
    let all = [holders::<User>, holders::<Group>, holders::<Role>]
        .into_iter()
        .flat_map(|of| of(tx, params, &policy));
    let selected = all.filter(|row| !boundaries && kind.is_none_or(|kind| kind == row.noun));
    let mut page = Page::of(params, selected, |row| row.key.clone())?;
    let mut xml = Xml::new();
    for noun in ["User", "Group", "Role"] {
        let rows = page.items.extract_if(.., |row| row.noun == noun);
        xml = xml.list(&format!("Policy{noun}s"), rows.map(|row| row.xml));
    }
    Ok(xml.marker(page.marker))
}

struct HolderRow {
    noun: &'static str,
    key: String,
    xml: Xml,
}

fn holders<T: Holder>(
    tx: &Transaction<'_>,
    params: &Params,
    policy: &ManagedPolicy,
) -> Vec<HolderRow> {
    let row = |holder: &T| HolderRow {
        noun: T::NOUN,
        key: format!("{}/{}", T::LABEL, holder.name()),
        xml: shapes::name_and_id(holder),
    };
    tx.holders::<T>(policy)
        .into_iter()
        .filter(|holder| params.matches_path(holder.path()))
        .map(row)
        .collect()
}

/// No policy is ever used as a permissions boundary.
fn asks_for_boundaries(params: &Params) -> Result<bool> {
    let usage =
        params.choice("PolicyUsageFilter", &["PermissionsPolicy", "PermissionsBoundary"])?;
    Ok(usage == Some("PermissionsBoundary"))
}

fn page<'a>(params: &Params, policies: Vec<&'a ManagedPolicy>) -> Result<Page<&'a ManagedPolicy>> {
    let policies = policies.into_iter().filter(|policy| params.matches_path(&policy.path));
    Page::of(params, policies, |policy| format!("{}/{}", policy.account, policy.name))
}

fn result(tx: &Transaction<'_>, policy: &ManagedPolicy) -> Xml {
    let count = tx.attachment_counts().get(policy.arn().as_str()).copied().unwrap_or(0);
    Xml::new()
        .element("Policy", shapes::with_tags(shapes::policy(policy, count), Some(&policy.tags)))
}

fn version_number(params: &Params) -> Result<u32> {
    let number = params.text("VersionId")?.strip_prefix('v').and_then(|digits| digits.parse().ok());
    number.ok_or_else(|| {
        Code::ValidationError.because("VersionId must have the form v1, v2 and so on")
    })
}
