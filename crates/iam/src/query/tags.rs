//! Actions on tags.

use super::params::Params;
use super::shapes;
use super::xml::{Page, Xml};
use crate::error::Result;
use crate::rules::{Tagged, Transaction};

pub(super) fn add<T: Tagged>(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.tag::<T>(params.reference::<T>()?, &params.tags()?)
}

pub(super) fn remove<T: Tagged>(tx: &mut Transaction<'_>, params: &Params) -> Result<()> {
    tx.untag::<T>(params.reference::<T>()?, &params.list("TagKeys", "")?)
}

pub(super) fn list<T: Tagged>(tx: &Transaction<'_>, params: &Params) -> Result<Xml> {
    let entity: T = tx.open(&format!("List{}Tags", T::NOUN), params.reference::<T>()?)?;
    let page = Page::of(params, entity.tags().into_iter().flatten(), |tag| tag.0.clone())?;
    Ok(Xml::new().page("Tags", page, shapes::tag))
}
