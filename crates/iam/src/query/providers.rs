//! Actions on OpenID Connect providers.

use super::params::Params;
use super::shapes::with_tags;
use super::xml::{Xml, date};
use crate::error::Result;
use crate::rules::{Resource, Transaction};
use ashlar_types::identity::OidcProvider;

const ARN: &str = "OpenIDConnectProviderArn";

pub(super) fn create(tx: &mut Transaction<'_>, params: &Params) -> Result<Xml> {
    let provider = tx.create_provider(
        params.text("Url")?,
        params.list("ClientIDList", "")?,
        params.list("ThumbprintList", "")?,
        params.tags()?,
    )?;
    Ok(with_tags(Xml::new().field(ARN, provider.arn()), provider.tags()))
}

pub(super) fn get(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let provider: OidcProvider = tx.open("GetOpenIDConnectProvider", params.text(ARN)?)?;
    // AWS omits the usual scheme, and configurations build condition keys from the result.
    let xml = Xml::new()
        .field("Url", provider.url.strip_prefix("https://").unwrap_or(&provider.url))
        .list("ClientIDList", provider.client_ids.iter().map(Xml::text))
        .list("ThumbprintList", provider.thumbprints.iter().map(Xml::text))
        .field("CreateDate", date(provider.created_ms));
    Ok(with_tags(xml, provider.tags()))
}

pub(super) fn list(tx: &Transaction<'_>, _: &Params) -> Result<Xml> {
    let arns = tx.list()?.into_iter().map(OidcProvider::arn);
    Ok(Xml::new().list("OpenIDConnectProviderList", arns.map(|arn| Xml::new().field("Arn", arn))))
}

pub(super) fn add_client_id(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.add_client_id(params.text(ARN)?, params.text("ClientID")?)
}

pub(super) fn remove_client_id(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.remove_client_id(params.text(ARN)?, params.text("ClientID")?)
}

pub(super) fn set_thumbprints(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.set_thumbprints(params.text(ARN)?, params.list("ThumbprintList", "")?)
}

pub(super) fn delete(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.delete_provider(params.text(ARN)?)
}
