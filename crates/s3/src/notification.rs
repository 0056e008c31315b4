//! The messages of bucket notifications, in the formats of S3 and of MinIO.

pub(crate) mod record;

use crate::event_names;
use crate::feed::Change;
use crate::protocol::time::iso_exact;
use ashlar_types::notification::{BucketOrigin, EventType, Matched};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use record::Records;
use serde_json::json;

/// What MinIO escapes in a key, apart from the space. S3 also leaves `/` as it is.
const MINIO_ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b' ');
const S3_ESCAPED: &AsciiSet = &MINIO_ESCAPED.remove(b'/');

/// The JSON document that a target receives.
pub fn message(bucket: &str, origin: &BucketOrigin, region: &str, matched: &Matched) -> String {
    let Matched { event, rule_id, is_minio } = matched;
    let (kind, change) = (EventType::of(event), Change::new(event, true));
    let escaped = if *is_minio { MINIO_ESCAPED } else { S3_ESCAPED };
    let encoded = utf8_percent_encode(&change.key, escaped).to_string().replace(' ', "+");
    // PostgreSQL cannot store NUL in JSON. The encoded key is exact.
    let path = format!("{bucket}/{}", change.key.replace('\0', "\u{fffd}"));
    let name = if *is_minio { event_names::of_minio(kind) } else { change.event };
    let sequencer = format!("{:012X}{}", origin.created_ms, change.sequencer);
    let mut record =
        Records { bucket, account: &origin.account, region }.record(name, event, change, None);
    record["s3"]["object"]["key"] = encoded.into();
    record["s3"]["object"]["sequencer"] = sequencer.into();
    record["s3"]["configurationId"] = rule_id.as_str().into();
    if *is_minio {
        record["eventSource"] = "minio:s3".into();
        return json!({ "EventName": name, "Key": path, "Records": [record] }).to_string();
    }
    let is_basic = name.starts_with("ObjectCreated:") || name.starts_with("ObjectRemoved:");
    record["eventVersion"] = if is_basic { "2.1" } else { "2.3" }.into();
    record["responseElements"]["x-amz-id-2"] =
        record["responseElements"]["x-amz-request-id"].clone();
    record.as_object_mut().and_then(|fields| fields.remove("source"));
    json!({ "Records": [record] }).to_string()
}

/// The document with which S3 tests a target.
pub fn test_message(time_ms: u64) -> String {
    json!({ "Service": "Amazon S3", "Event": "s3:TestEvent", "Time": iso_exact(time_ms) })
        .to_string()
}
