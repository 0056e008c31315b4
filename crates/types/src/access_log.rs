//! The setting for a bucket's access logs.

use crate::BucketName;
use serde::{Deserialize, Serialize};

/// Where the records of requests to a bucket are written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Logging {
    /// A bucket of the same account.
    pub bucket: BucketName,
    /// The start of each key.
    pub prefix: String,
    /// The rest of each key. `None` means [`KeyFormat::Simple`], without stating it.
    pub key_format: Option<KeyFormat>,
}

impl Logging {
    /// The setting with the default key format.
    pub fn new(bucket: BucketName, prefix: String) -> Self {
        Self { bucket, prefix, key_format: None }
    }
}

/// The keys of log objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KeyFormat {
    /// The time and a random suffix.
    Simple,
    /// A folder for the day of the requests.
    ByEventTime,
    /// A folder for the day of the delivery.
    ByDeliveryTime,
}
