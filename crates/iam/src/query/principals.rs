//! Actions on users, groups, roles and their access keys.

use super::params::Params;
use super::shapes::{self, Shape};
use super::xml::{Page, Xml, date};
use crate::error::Result;
use crate::rules::{Actor, Holder, Transaction};
use ashlar_types::identity::{Account, Group, Role, User};

pub(super) fn list<T: Shape>(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let entities = tx.list::<T>()?.into_iter().filter(|entity| params.matches_path(entity.path()));
    listing(Xml::new(), params, entities)
}

pub(super) fn rename<T: Holder>(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    let new_name = params.optional(&format!("New{}Name", T::NOUN));
    tx.rename::<T>(params.reference::<T>()?, new_name, params.optional("NewPath"))
}

pub(super) fn create_user(tx: &mut Transaction<'_>, params: &Params) -> Result<Xml> {
    params.refuse(&["PermissionsBoundary"])?;
    Ok(tx.create_user(params.text("UserName")?, params.path(), params.tags()?)?.result())
}

pub(super) fn get_user(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    if let Some(user) = tx.user_or_caller("GetUser", params.optional("UserName"))? {
        return Ok(user.result());
    }
    let created = tx.directory.get::<Account>(tx.account()).map(|account| date(account.created_ms));
    let root = Xml::new().field("UserId", tx.account()).field("Arn", tx.caller.arn());
    Ok(Xml::new().element("User", root.optional("CreateDate", created)))
}

pub(super) fn delete_user(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.delete_user(params.text("UserName")?)
}

pub(super) fn create_group(tx: &mut Transaction<'_>, params: &Params) -> Result<Xml> {
    Ok(tx.create_group(params.text("GroupName")?, params.path())?.result())
}

pub(super) fn get_group(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let group: Group = tx.open("GetGroup", params.text("GroupName")?)?;
    listing(group.result(), params, tx.members(&group))
}

pub(super) fn delete_group(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.delete_group(params.text("GroupName")?)
}

pub(super) fn add_member(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.add_member(params.text("GroupName")?, params.text("UserName")?)
}

pub(super) fn remove_member(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.remove_member(params.text("GroupName")?, params.text("UserName")?)
}

pub(super) fn groups_of_user(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let user: User = tx.open("ListGroupsForUser", params.text("UserName")?)?;
    listing(Xml::new(), params, tx.groups_of(&user))
}

pub(super) fn create_role(tx: &mut Transaction<'_>, params: &Params) -> Result<Xml> {
    params.refuse(&["PermissionsBoundary"])?;
    let role = tx.create_role(
        params.text("RoleName")?,
        params.path(),
        params.tags()?,
        params.text("AssumeRolePolicyDocument")?,
        params.optional("Description"),
        params.parsed("MaxSessionDuration")?,
    )?;
    Ok(role.result())
}

pub(super) fn get_role(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    Ok(tx.open::<Role>("GetRole", params.text("RoleName")?)?.result())
}

pub(super) fn update_role(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    let (name, description) = (params.text("RoleName")?, params.optional("Description"));
    tx.update_role("UpdateRole", name, description, params.parsed("MaxSessionDuration")?).map(drop)
}

pub(super) fn describe_role(tx: &mut Transaction<'_>, params: &Params) -> Result<Xml> {
    let (name, description) = (params.text("RoleName")?, params.text("Description")?);
    Ok(tx.update_role("UpdateRoleDescription", name, Some(description), None)?.result())
}

pub(super) fn set_trust_policy(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.set_trust_policy(params.text("RoleName")?, params.text("PolicyDocument")?)
}

pub(super) fn delete_role(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.delete_role(params.text("RoleName")?)
}

pub(super) fn list_keys(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let page = Page::of(params, tx.keys(params.optional("UserName"))?, |key| key.id.clone())?;
    Ok(Xml::new().page("AccessKeyMetadata", page, |key| shapes::key(key, tx.key_user(&key.id))))
}

pub(super) fn update_key(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    params.choice("Status", &["Active", "Inactive"])?;
    let active = params.text("Status")? == "Active";
    tx.update_key(params.optional("UserName"), params.text("AccessKeyId")?, Some(active), None)
        .map(drop)
}

pub(super) fn delete_key(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.delete_key(params.optional("UserName"), params.text("AccessKeyId")?)
}

pub(super) fn key_last_used(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let id = params.text("AccessKeyId")?;
    let used = Xml::new()
        .optional("LastUsedDate", tx.last_used_ms(id)?.map(date))
        .field("ServiceName", "N/A")
        .field("Region", "N/A");
    Ok(Xml::new().optional("UserName", tx.key_user(id)).element("AccessKeyLastUsed", used))
}

pub(super) async fn create_key(actor: &Actor, params: &Params) -> Result<Xml> {
    let (key, secret) = actor.auth.new_access_key(&actor.caller.account.id, None).await?;
    let (key, user) = actor.write(|tx| tx.add_key(params.optional("UserName"), &key)).await?;
    let key = shapes::key(&key, user.map(|user| user.name).as_deref());
    Ok(Xml::new().element("AccessKey", key.field("SecretAccessKey", secret.expose())))
}

fn listing<'a, T: Shape>(
    xml: Xml,
    params: &Params,
    entities: impl IntoIterator<Item = &'a T>,
) -> Result<Xml> {
    let page = Page::of(params, entities, |entity| entity.name().to_owned())?;
    Ok(xml.page(&format!("{}s", T::NOUN), page, T::summary))
}
