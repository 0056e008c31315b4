//! Things that AWS attaches to users and roles and that do not exist here. Terraform looks for them
//! before it deletes their owner.

use super::params::Params;
use super::xml::Xml;
use crate::error::{Result, missing};
use crate::rules::Transaction;
use ashlar_types::identity::Role;

pub(super) fn instance_profiles(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    tx.open::<Role>("ListInstanceProfilesForRole", params.text("RoleName")?)?;
    Ok(Xml::new().list("InstanceProfiles", []).marker(None))
}

pub(super) fn virtual_devices(tx: &Transaction<'_>, _: &Params) -> Result<Xml> {
    tx.require("ListVirtualMFADevices", "*")?;
    Ok(Xml::new().list("VirtualMFADevices", []).marker(None))
}

pub(super) fn login_profile(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let user = tx.user_or_caller(params.text("Action")?, params.optional("UserName"))?;
    Err(missing("login profile", user.as_ref().map_or("root", |user| &user.name)))
}

pub(super) fn credentials(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let action = params.text("Action")?;
    tx.user_or_caller(action, params.optional("UserName"))?;
    let element = match action {
        "ListSigningCertificates" => "Certificates",
        _ => action.trim_start_matches("List"),
    };
    Ok(Xml::new().list(element, []).marker(None))
}
