//! The `ChangeFeedConfiguration` document.

use super::{Resource, SettingResource};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::document;
use crate::protocol::xml::parse_setting;
use ashlar_types::feed::FeedSetting;
use ashlar_types::{BucketSetting, SettingKind};
use http::StatusCode;

const DOCUMENT_BYTES_MAX: usize = 16 << 10;
const ROOT: &str = "ChangeFeedConfiguration";
const RETENTION: &str = "RetentionHours";

pub(crate) const BUCKET: SettingResource = Resource {
    parameter: "changeFeed",
    kind: SettingKind::ChangeFeed,
    parse: |body| Ok(Some(BucketSetting::ChangeFeed(parse(body)?))),
    render: |setting| match setting {
        Some(BucketSetting::ChangeFeed(feed)) => {
            Ok(document(ROOT, |xml| xml.value(RETENTION, feed.retention_hours())))
        }
        _ => Err(Code::NoSuchChangeFeed.into()),
    },
    put_status: StatusCode::OK,
};

fn parse(body: &[u8]) -> S3Result<FeedSetting> {
    if body.is_empty() {
        return Ok(FeedSetting::DEFAULT);
    }
    let root = parse_setting(body, ROOT, DOCUMENT_BYTES_MAX)?;
    root.check_children(&[RETENTION], &[])?;
    let Some(hours) = root.integer(RETENTION)? else { return Ok(FeedSetting::DEFAULT) };
    FeedSetting::new(hours).map_err(|error| S3Error::new(Code::InvalidArgument, error.to_string()))
}
