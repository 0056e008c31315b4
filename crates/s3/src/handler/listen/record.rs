//! The records and event names of MinIO's listeners.

use crate::feed::Change;
use crate::protocol::description::content_headers;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::Query;
use crate::storage::bucket::BucketState;
use ashlar_types::feed::{Event, MIRROR_TIME, Source};
use ashlar_types::{BucketName, Description};
use serde_json::json;
use std::collections::BTreeMap;

/// The name of an event in the feed, and MinIO's name for it. MinIO has none for ACLs.
const NAMES: &[(&str, &str)] = &[
    ("ObjectCreated:Put", "s3:ObjectCreated:Put"),
    ("ObjectCreated:Post", "s3:ObjectCreated:Post"),
    ("ObjectCreated:Copy", "s3:ObjectCreated:Copy"),
    ("ObjectCreated:CompleteMultipartUpload", "s3:ObjectCreated:CompleteMultipartUpload"),
    ("ObjectTagging:Put", "s3:ObjectCreated:PutTagging"),
    ("ObjectTagging:Delete", "s3:ObjectCreated:DeleteTagging"),
    ("ObjectRetention:Put", "s3:ObjectCreated:PutRetention"),
    ("ObjectLegalHold:Put", "s3:ObjectCreated:PutLegalHold"),
    ("ObjectRemoved:Delete", "s3:ObjectRemoved:Delete"),
    ("ObjectRemoved:DeleteMarkerCreated", "s3:ObjectRemoved:DeleteMarkerCreated"),
    ("LifecycleExpiration:Delete", "s3:ObjectRemoved:Delete"),
    ("LifecycleExpiration:DeleteMarkerCreated", "s3:ObjectRemoved:DeleteMarkerCreated"),
    ("LifecycleTransition", "s3:ObjectTransition:Complete"),
];
/// Clients ask for these by default or together with others. They are accepted, and never occur.
const SILENT: &[&str] = &[
    "s3:BucketCreated",
    "s3:BucketRemoved",
    "s3:ObjectAccessed:",
    "s3:ObjectRestore:",
    "s3:ObjectTransition:",
    "s3:Replication:",
    "s3:Scanner:",
];

/// The events that a listener wants, apart from the prefix.
pub(super) struct Filter {
    names: Vec<(&'static str, &'static str)>,
    suffix: String,
}

impl Filter {
    pub(super) fn of(query: &Query) -> S3Result<Self> {
        let patterns = query.0.iter().filter(|(name, value)| name == "events" && !value.is_empty());
        let patterns: Vec<&str> = patterns.map(|(_, value)| value.as_str()).collect();
        let is_known = |pattern: &str| {
            NAMES.iter().any(|(_, name)| matches(pattern, name))
                || SILENT.iter().any(|family| pattern.starts_with(family))
        };
        if let Some(unknown) = patterns.iter().find(|pattern| !is_known(pattern)) {
            let message =
                format!("unknown event {unknown:?}; use a name such as s3:ObjectCreated:*");
            return Err(S3Error::new(Code::InvalidArgument, message));
        }
        let is_wanted = |(_, name): &(&str, &str)| {
            patterns.is_empty() || patterns.iter().any(|pattern| matches(pattern, name))
        };
        let names = NAMES.iter().copied().filter(is_wanted).collect();
        Ok(Self { names, suffix: query.get("suffix").unwrap_or_default().to_owned() })
    }

    /// MinIO's name for a change, if the listener wants it.
    pub(super) fn name_of(&self, change: &Change<'_>) -> Option<&'static str> {
        let (_, name) = self.names.iter().find(|(ours, _)| *ours == change.event)?;
        change.key.ends_with(&self.suffix).then_some(name)
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start))
}

/// What all records of a bucket share.
pub(super) struct Records {
    pub(super) bucket: BucketName,
    account: String,
    region: String,
}

impl Records {
    pub(super) fn new(state: &BucketState, region: &str) -> Self {
        let (bucket, account) = (state.bucket.name.clone(), state.account().to_owned());
        Self { bucket, account, region: region.to_owned() }
    }

    /// As in MinIO, the key is not URL-encoded.
    pub(super) fn line(
        &self,
        name: &str,
        event: &Event,
        change: Change<'_>,
        description: Option<&Description>,
    ) -> String {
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
        let record = json!({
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
                    "name": self.bucket.as_str(),
                    "ownerIdentity": { "principalId": self.account },
                    "arn": format!("arn:aws:s3:::{}", self.bucket),
                },
                "object": object,
            },
            "source": { "host": address, "port": "", "userAgent": agent },
        });
        format!("{}\n", json!({ "Records": [record] }))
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
