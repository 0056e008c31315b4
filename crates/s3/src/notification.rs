//! The messages of bucket notifications, in the formats of S3 and of MinIO.

pub(crate) mod record;

use crate::event_names;
use crate::feed::Change;
use crate::protocol::time::iso_exact;
use ashlar_types::Description;
use ashlar_types::notification::{BucketOrigin, EventType, Matched};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use record::Records;
use serde_json::{Value, json};

/// What MinIO escapes in a key, apart from the space. S3 also leaves `/` as it is.
const MINIO_ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b' ');
const S3_ESCAPED: &AsciiSet = &MINIO_ESCAPED.remove(b'/');
/// The source address of changes that S3 makes itself. Parsers accept only this text or an IP address.
const INTERNAL_SOURCE: &str = "s3.amazonaws.com";

/// The name of an event in its message.
pub fn event_name(matched: &Matched) -> &'static str {
    let kind = EventType::of(&matched.event);
    if matched.is_minio { event_names::of_minio(kind) } else { event_names::of_s3(kind) }
}

/// [`message_with_metadata`] for an event whose metadata is unknown.
pub fn message(bucket: &str, origin: &BucketOrigin, region: &str, matched: &Matched) -> String {
    message_with_metadata(bucket, origin, region, matched, None)
}

/// The JSON document that a target receives. Only MinIO's format shows the description.
pub fn message_with_metadata(
    bucket: &str,
    origin: &BucketOrigin,
    region: &str,
    matched: &Matched,
    description: Option<&Description>,
) -> String {
    let Matched { event, rule_id, is_minio } = matched;
    let (name, mut change) = (event_name(matched), Change::new(event, true));
    let escaped = if *is_minio { MINIO_ESCAPED } else { S3_ESCAPED };
    let encoded = utf8_percent_encode(&change.key, escaped).to_string().replace(' ', "+");
    // PostgreSQL cannot store NUL in JSON. The encoded key is exact.
    let path = format!("{bucket}/{}", change.key.replace('\0', "\u{fffd}"));
    let sequencer = format!("{:012X}{}", origin.created_ms, change.sequencer);
    change.source_address.get_or_insert_with(|| INTERNAL_SOURCE.to_owned());
    let request_id = change.request_id.get_or_insert_with(|| change.sequencer.clone()).clone();
    let description = description.filter(|_| *is_minio);
    let mut record = Records { bucket, account: &origin.account, region }.record(
        name,
        event,
        change,
        description,
    );
    record["s3"]["object"]["key"] = encoded.into();
    record["s3"]["object"]["sequencer"] = sequencer.into();
    record["s3"]["configurationId"] = rule_id.as_str().into();
    record["responseElements"]["x-amz-id-2"] = request_id.into();
    if *is_minio {
        add_minio_fields(&mut record, description);
        return json!({ "EventName": name, "Key": path, "Records": [record] }).to_string();
    }
    let is_basic = name.starts_with("ObjectCreated:") || name.starts_with("ObjectRemoved:");
    record["eventVersion"] = if is_basic { "2.1" } else { "2.3" }.into();
    record.as_object_mut().and_then(|fields| fields.remove("source"));
    json!({ "Records": [record] }).to_string()
}

fn add_minio_fields(record: &mut Value, description: Option<&Description>) {
    record["eventSource"] = "minio:s3".into();
    record["requestParameters"]["region"] = record["awsRegion"].clone();
    record["requestParameters"]["principalId"] = record["userIdentity"]["principalId"].clone();
    if let Some(content_type) = description.map(Description::content_type) {
        record["s3"]["object"]["contentType"] = content_type.into();
        record["s3"]["object"]["userMetadata"]["content-type"] = content_type.into();
    }
}

/// The document with which S3 tests a target.
pub fn test_message(time_ms: u64) -> String {
    json!({ "Service": "Amazon S3", "Event": "s3:TestEvent", "Time": iso_exact(time_ms) })
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::Generation;
    use ashlar_types::feed::{Current, Event, EventKind, EventVersion, Requester, Source};

    #[test]
    fn a_change_without_a_client_has_the_source_address_that_s3_gives_it() {
        for source in [Source::Lifecycle(1), Source::Request(Requester::default())] {
            let event = Event {
                sequencer: Generation(10),
                key: b"k".to_vec(),
                kind: EventKind::Removed,
                source,
                version: EventVersion { name: None, foreign_id: None, content: None },
                current: Current::Absent,
                mirror_time: None,
            };
            let matched = Matched { event, rule_id: String::new(), is_minio: false };
            let text = message("photos", &BucketOrigin::default(), "us-east-1", &matched);
            let document: Value = serde_json::from_str(&text).unwrap();
            let record = &document["Records"][0];
            assert_eq!(record["requestParameters"]["sourceIPAddress"], "s3.amazonaws.com");
            assert_eq!(record["responseElements"]["x-amz-request-id"], "000000000000000A");
        }
    }
}
