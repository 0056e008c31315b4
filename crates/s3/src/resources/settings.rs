//! Settings that no bucket has here: reading one says what holds without it, in the words of S3.
//!
//! Tools read all settings of a bucket before they touch it, and some stop at a 501. That there is none pretends nothing;
//! to make one stays 501. A setting that is to be kept moves from this table to the one in `resources`.

use crate::protocol::request::Query;

/// A setting of buckets.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    /// The parameter that asks for it.
    pub(crate) parameter: &'static str,
    /// The operation that reads it, as S3 calls it.
    pub(crate) operation: &'static str,
    /// The root of the document that is returned for every bucket, and the elements in it.
    pub(crate) root: &'static str,
    pub(crate) elements: &'static str,
}

pub(crate) static SETTINGS: &[Setting] = &[
    holds("accelerate", "GetBucketAccelerateConfiguration", "AccelerateConfiguration", ""),
    holds(
        "requestPayment",
        "GetBucketRequestPayment",
        "RequestPaymentConfiguration",
        "<Payer>BucketOwner</Payer>",
    ),
];

const fn holds(
    parameter: &'static str,
    operation: &'static str,
    root: &'static str,
    elements: &'static str,
) -> Setting {
    Setting { parameter, operation, root, elements }
}

/// The setting that a query asks for.
pub(crate) fn asked(query: &Query) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| query.has(setting.parameter))
}
