//! The request to split a range.

use ashlar_types::{BucketName, RangeId, Versioned};
use serde::{Deserialize, Serialize};

/// Where an operator wants a range to be split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitRange {
    /// In the middle of its objects.
    Middle(RangeId),
    /// Before this key of a bucket, in whichever range holds it.
    Before {
        /// The bucket.
        bucket: BucketName,
        /// The key.
        key: String,
    },
}

impl Versioned for SplitRange {
    const NAME: &'static str = "request for a split";
    const VERSION: u8 = 1;
}
