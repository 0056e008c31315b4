//! The `BucketLoggingStatus` document.

use super::{Resource, SettingResource};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::parse_bucket;
use crate::protocol::response::document;
use crate::protocol::xml::{Element, Xml, parse_setting};
use ashlar_types::access_log::{KeyFormat, Logging};
use ashlar_types::{BucketSetting, SettingKind};
use http::StatusCode;

const DOCUMENT_BYTES_MAX: usize = 16 << 10;
/// Leaves room for the rest of the key.
const PREFIX_BYTES_MAX: usize = 512;
const ROOT: &str = "BucketLoggingStatus";
const DATE_SOURCE: &str = "PartitionDateSource";

pub(crate) const BUCKET: SettingResource = Resource {
    parameter: "logging",
    kind: SettingKind::Logging,
    parse: |body| {
        let root = parse_setting(body, ROOT, DOCUMENT_BYTES_MAX)?;
        root.check_children(&["LoggingEnabled"], &[])?;
        let logging = root.child("LoggingEnabled").map(parse).transpose()?;
        Ok(logging.map(|logging| BucketSetting::Logging(Box::new(logging))))
    },
    render: |setting| {
        Ok(document(ROOT, |xml| {
            if let Some(BucketSetting::Logging(logging)) = setting {
                xml.element("LoggingEnabled", |xml| render(xml, logging));
            }
        }))
    },
    put_status: StatusCode::OK,
};

fn parse(enabled: &Element) -> S3Result<Logging> {
    let names = ["TargetBucket", "TargetPrefix", "TargetGrants", "TargetObjectKeyFormat"];
    enabled.check_children(&names, &[])?;
    if enabled.child("TargetGrants").is_some_and(|grants| !grants.is_empty()) {
        return Err(S3Error::not_implemented("access logging with <TargetGrants>"));
    }
    enabled.required("TargetBucket")?;
    let bucket = parse_bucket(&enabled.text("TargetBucket").unwrap_or_default())?;
    let prefix = enabled.raw_text("TargetPrefix").unwrap_or_default();
    if prefix.len() > PREFIX_BYTES_MAX {
        let message = format!("<TargetPrefix> has at most {PREFIX_BYTES_MAX} bytes");
        return Err(S3Error::new(Code::InvalidArgument, message));
    }
    let mut logging = Logging::new(bucket, prefix.to_owned());
    logging.key_format = enabled.child("TargetObjectKeyFormat").map(key_format).transpose()?;
    Ok(logging)
}

fn key_format(format: &Element) -> S3Result<KeyFormat> {
    let Some(partitioned) = format.child("PartitionedPrefix") else {
        return format.check_children(&["SimplePrefix"], &[]).map(|()| KeyFormat::Simple);
    };
    format.check_children(&["PartitionedPrefix"], &[])?;
    partitioned.check_children(&[DATE_SOURCE], &[])?;
    let is_by_event = !partitioned.is_empty()
        && partitioned.choice(DATE_SOURCE, &["EventTime", "DeliveryTime"])? == 0;
    Ok(if is_by_event { KeyFormat::ByEventTime } else { KeyFormat::ByDeliveryTime })
}

fn render(xml: &mut Xml, logging: &Logging) {
    xml.text("TargetBucket", logging.bucket.as_str());
    xml.text("TargetPrefix", &logging.prefix);
    let Some(format) = logging.key_format else { return };
    xml.element("TargetObjectKeyFormat", |xml| {
        let source = match format {
            KeyFormat::ByEventTime => "EventTime",
            KeyFormat::ByDeliveryTime => "DeliveryTime",
            _ => return xml.text("SimplePrefix", ""),
        };
        xml.element("PartitionedPrefix", |xml| xml.text(DATE_SOURCE, source));
    });
}
