//! The XML documents of bucket settings, for code that must check or compare them without a request.

use crate::protocol::error::{Code, S3Result};
use crate::protocol::response::document;
use crate::protocol::xml::{self, Element};
use crate::resources::encryption::headers::key_name;
use crate::resources::{SETTINGS, SettingResource, inventory};
use ashlar_types::encryption::KeyName;
use ashlar_types::{BucketSetting, SettingKind};
use futures::FutureExt as _;
use http_body_util::BodyExt as _;

/// Validates the body of a PUT. `None` means that it removes the setting. An inventory document yields one inventory.
pub fn parse(kind: SettingKind, body: &[u8]) -> S3Result<Option<BucketSetting>> {
    if kind != SettingKind::Inventory {
        return (resource(kind)?.parse)(body);
    }
    let id = xml::parse(body)?.text("Id").unwrap_or_default();
    inventory::check_id(&id)?;
    let one = inventory::parse(body, &id)?;
    Ok(Some(BucketSetting::Inventory([(id, one)].into())))
}

/// The document that a GET returns. Of several inventories, it describes the first.
pub fn render(setting: &BucketSetting) -> S3Result<Element> {
    let answer = match setting {
        BucketSetting::Inventory(all) => {
            let (id, first) = all.first_key_value().ok_or(Code::NoSuchConfiguration)?;
            document(inventory::ROOT, |xml| inventory::render(xml, id, first))
        }
        _ => (resource(setting.kind())?.render)(Some(setting))?,
    };
    // The body is already in memory.
    let body = answer.into_body().collect().now_or_never().and_then(Result::ok);
    xml::parse(&body.ok_or(Code::InternalError)?.to_bytes())
}

/// The key that a document of `account` names as `key_id`.
pub fn kms_key(key_id: &str, account: &str) -> S3Result<KeyName> {
    key_name(key_id, account)
}

fn resource(kind: SettingKind) -> S3Result<&'static SettingResource> {
    SETTINGS
        .iter()
        .find(|resource| resource.kind == kind)
        .ok_or_else(|| Code::NotImplemented.into())
}
