//! The record of one event, as MinIO's listeners get it. Messages to targets adapt it.

use crate::feed::Change;
use crate::protocol::description::content_headers;
use ashlar_types::Description;
use ashlar_types::feed::{Event, MIRROR_TIME, Source};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// What all records of a bucket share.
pub(crate) struct Records<'a> {
    pub(crate) bucket: &'a str,
    pub(crate) account: &'a str,
    pub(crate) region: &'a str,
}

impl Records<'_> {
    /// The key is not URL-encoded.
    pub(crate) fn record(
        &self,
        name: &str,
        event: &Event,
        change: Change<'_>,
        description: Option<&Description>,
    ) -> Value {
        let mut object = json!(change.version);
        object["key"] = change.key.into();
        object["sequencer"] = change.sequencer.into();
        if let Some(description) = description {
            let headers =
                content_headers(description).map(|(name, value)| (name.to_owned(), value));
            let metadata = description
                .metadata
                .iter()
                .map(|(name, value)| (metadata_header(name), value.as_str()));
            let all: BTreeMap<String, &str> = headers.chain(metadata).collect();
            object["contentType"] = all.get("content-type").copied().unwrap_or_default().into();
            object["userMetadata"] = json!(all);
        } else if let Some(time) = &event.mirror_time {
            object["userMetadata"] = json!({ metadata_header(MIRROR_TIME): time });
        }
        let agent = match &event.source {
            Source::Request(requester) => requester.mirror_agent.as_deref().unwrap_or_default(),
            Source::Lifecycle(_) | Source::Import(_) => "",
        };
        let address = change.source_address.unwrap_or_default();
        json!({
            "eventVersion": "2.0",
            "eventSource": "aws:s3",
            "awsRegion": self.region,
            "eventTime": change.time,
            "eventName": name,
            "userIdentity": { "principalId": change.principal.unwrap_or_default() },
            "requestParameters": { "sourceIPAddress": address },
            "responseElements": { "x-amz-request-id": change.request_id.unwrap_or_default() },
            "s3": {
                "s3SchemaVersion": "1.0",
                "configurationId": "Config",
                "bucket": {
                    "name": self.bucket,
                    "ownerIdentity": { "principalId": self.account },
                    "arn": format!("arn:aws:s3:::{}", self.bucket),
                },
                "object": object,
            },
            "source": { "host": address, "port": "", "userAgent": agent },
        })
    }
}

/// Go's spelling of the header, such as `X-Amz-Meta-Two-Words`, under which MinIO's clients look it up.
fn metadata_header(name: &str) -> String {
    let mut header = String::from("X-Amz-Meta-");
    for letter in name.chars() {
        header.push(if header.ends_with('-') { letter.to_ascii_uppercase() } else { letter });
    }
    header
}
