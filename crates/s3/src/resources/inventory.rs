//! The `InventoryConfiguration` document.

mod columns;

pub(crate) use columns::required_actions;
pub use columns::{Column, Row, Value, ValueType, columns, listed_kinds};

use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::parse_bucket;
use crate::protocol::xml::{Element, Xml, parse_setting};
use ashlar_types::BucketName;
use ashlar_types::bucket_inventory::Inventory;
use ashlar_types::encryption::DefaultEncryption;
use columns::optional_fields;

pub(crate) const ROOT: &str = "InventoryConfiguration";
const ARN_PREFIX: &str = "arn:aws:s3:::";
const DOCUMENT_BYTES_MAX: usize = 16 << 10;
const ID_BYTES_MAX: usize = 64;
/// Leaves room for the rest of a report's key.
const PREFIX_BYTES_MAX: usize = 512;

const FORMATS: [&str; 2] = ["CSV", "Parquet"];
const FREQUENCIES: [&str; 2] = ["Daily", "Weekly"];
const VERSIONS: [&str; 2] = ["Current", "All"];

/// The id becomes a folder of the reports.
pub(crate) fn check_id(id: &str) -> S3Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if id.len() <= ID_BYTES_MAX && id.bytes().all(is_allowed) && id.contains(|one| one != '.') {
        return Ok(());
    }
    invalid(format!(
        "an id has 1 to {ID_BYTES_MAX} letters, digits, hyphens, underscores and dots, and not only dots"
    ))
}

/// The start of the keys of an inventory's reports.
pub fn folder(source: &BucketName, id: &str, inventory: &Inventory) -> String {
    let prefix = inventory.destination_prefix.as_deref().unwrap_or_default();
    let slash = if prefix.is_empty() || prefix.ends_with('/') { "" } else { "/" };
    format!("{prefix}{slash}{source}/{id}/")
}

pub(crate) fn parse(body: &[u8], id: &str) -> S3Result<Inventory> {
    let root = parse_setting(body, ROOT, DOCUMENT_BYTES_MAX)?;
    let names = ["Id", "IsEnabled", "Destination", "Schedule", "IncludedObjectVersions"];
    root.check_children(&[&names[..], &["Filter", "OptionalFields"]].concat(), &[])?;
    if root.text("Id").as_deref() != Some(id) {
        return invalid("<Id> must equal the parameter 'id'".to_owned());
    }
    let (destination, schedule) = (root.required("Destination")?, root.required("Schedule")?);
    destination.check_children(&["S3BucketDestination"], &[])?;
    schedule.check_children(&["Frequency"], &[])?;
    let mut inventory = with_destination(destination.required("S3BucketDestination")?)?;
    inventory.is_enabled = root.choice("IsEnabled", &["false", "true"])? == 1;
    inventory.is_weekly = schedule.choice("Frequency", &FREQUENCIES)? == 1;
    inventory.has_versions = root.choice("IncludedObjectVersions", &VERSIONS)? == 1;
    if let Some(filter) = root.child("Filter") {
        filter.check_children(&["Prefix"], &[])?;
        inventory.prefix = prefix_in(filter, ashlar_types::KEY_BYTES_MAX)?;
    }
    inventory.fields = root.child("OptionalFields").map(fields).transpose()?.unwrap_or_default();
    Ok(inventory)
}

fn with_destination(destination: &Element) -> S3Result<Inventory> {
    destination.check_children(&["AccountId", "Bucket", "Format", "Prefix", "Encryption"], &[])?;
    let arn = destination.text("Bucket").unwrap_or_default();
    let Some(name) = arn.strip_prefix(ARN_PREFIX) else {
        return invalid(format!("the destination's <Bucket> must have the form {ARN_PREFIX}NAME"));
    };
    if destination.text("Format").as_deref() == Some("ORC") {
        return Err(S3Error::new(Code::NotImplemented, "ORC is not implemented; use Parquet"));
    }
    let mut inventory = Inventory::new(parse_bucket(name)?);
    inventory.is_parquet = destination.choice("Format", &FORMATS)? == 1;
    inventory.destination_account = destination.text("AccountId").filter(|id| !id.is_empty());
    inventory.destination_prefix = prefix_in(destination, PREFIX_BYTES_MAX)?;
    let encryption = destination.child("Encryption").filter(|element| !element.is_empty());
    inventory.encryption = encryption.map(parse_encryption).transpose()?;
    Ok(inventory)
}

fn parse_encryption(encryption: &Element) -> S3Result<DefaultEncryption> {
    let Some(kms) = encryption.child("SSE-KMS") else {
        encryption.required("SSE-S3")?;
        return encryption.check_children(&["SSE-S3"], &[]).map(|()| DefaultEncryption::Managed);
    };
    encryption.check_children(&["SSE-KMS"], &[])?;
    kms.check_children(&["KeyId"], &[])?;
    Ok(DefaultEncryption::Named(kms.text("KeyId").filter(|id| !id.is_empty())))
}

fn prefix_in(parent: &Element, bytes_max: usize) -> S3Result<Option<String>> {
    match parent.raw_text("Prefix") {
        Some(prefix) if prefix.len() > bytes_max => {
            invalid(format!("the <Prefix> in <{}> has at most {bytes_max} bytes", parent.name))
        }
        prefix => Ok(prefix.map(str::to_owned)),
    }
}

fn fields(list: &Element) -> S3Result<Vec<String>> {
    list.check_children(&[], &["Field"])?;
    let fields = list.texts("Field");
    for (index, field) in fields.iter().enumerate() {
        if !optional_fields().any(|known| known == field) || fields[..index].contains(field) {
            let known = Vec::from_iter(optional_fields()).join(", ");
            return invalid(format!("the field {field:.64} is repeated, or not one of {known}"));
        }
    }
    Ok(fields)
}

pub(crate) fn render(xml: &mut Xml, id: &str, inventory: &Inventory) {
    xml.text("Id", id);
    xml.value("IsEnabled", inventory.is_enabled);
    xml.element("Destination", |xml| {
        xml.element("S3BucketDestination", |xml| render_destination(xml, inventory));
    });
    if let Some(prefix) = &inventory.prefix {
        xml.element("Filter", |xml| xml.text("Prefix", prefix));
    }
    let frequency = FREQUENCIES[usize::from(inventory.is_weekly)];
    xml.element("Schedule", |xml| xml.text("Frequency", frequency));
    xml.text("IncludedObjectVersions", VERSIONS[usize::from(inventory.has_versions)]);
    if !inventory.fields.is_empty() {
        xml.element("OptionalFields", |xml| xml.each("Field", &inventory.fields));
    }
}

fn render_destination(xml: &mut Xml, inventory: &Inventory) {
    xml.each("AccountId", &inventory.destination_account);
    xml.text("Bucket", format!("{ARN_PREFIX}{}", inventory.destination));
    xml.text("Format", FORMATS[usize::from(inventory.is_parquet)]);
    xml.each("Prefix", &inventory.destination_prefix);
    if let Some(encryption) = &inventory.encryption {
        xml.element("Encryption", |xml| match encryption {
            DefaultEncryption::Managed => xml.text("SSE-S3", ""),
            DefaultEncryption::Named(id) => xml.element("SSE-KMS", |xml| xml.each("KeyId", id)),
        });
    }
}

fn invalid<T>(message: String) -> S3Result<T> {
    Err(S3Error::new(Code::InvalidArgument, message))
}
