//! Builds the message of an event. Every attempt has the same id and body.

use super::delivery::Delivery;
use super::ranges::Stream;
use ashlar_brokers::Message;
use ashlar_s3::notification::message_with_metadata;
use ashlar_types::notification::{BucketOrigin, Matched};
use ashlar_types::{BucketName, Description};
use sha2::{Digest, Sha256};

impl Delivery {
    /// `created_ms` is the bucket's creation time.
    pub(super) fn message(
        &self,
        stream: Stream,
        bucket: &BucketName,
        created_ms: u64,
        matched: &Matched,
        description: Option<&Description>,
    ) -> Message {
        let (event, region) = (&matched.event, self.targets.region());
        let origin = BucketOrigin { account: self.name.account.clone(), created_ms };
        let body = message_with_metadata(bucket.as_str(), &origin, region, matched, description);
        // Two ranges use the same sequencers for different keys.
        let time_ms = event.source.time_ms();
        let prefix = format!("{}/{}/{}/{time_ms}/", self.name, stream.1.0, event.sequencer.0);
        let id =
            hex::encode(&Sha256::new_with_prefix(prefix).chain_update(&event.key).finalize()[..16]);
        let key = format!("{bucket}/{}", String::from_utf8_lossy(&event.key));
        Message { id, key, time_ms, body: body.into() }
    }
}
