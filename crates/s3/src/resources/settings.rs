//! Settings that no bucket has here: reading one says so, or says what holds without it, in the words of S3.
//!
//! Tools read all settings of a bucket before they touch it, and some stop at a 501. That there is none pretends nothing;
//! to make one stays 501. A setting that is to be kept moves from this table to the one in `resources`.

use crate::protocol::error::Code;
use crate::protocol::request::Query;

/// A setting of buckets.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    /// The parameter that asks for it.
    pub(crate) parameter: &'static str,
    /// The operation that reads it, as S3 calls it.
    pub(crate) operation: &'static str,
    pub(crate) answer: Fixed,
}

impl Setting {
    /// Whether reading it returns 404, so that deleting it has nothing to do.
    pub(crate) fn is_absent(&self) -> bool {
        matches!(self.answer, Fixed::Absent(_))
    }
}

/// What is answered for every bucket.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fixed {
    /// 404: there is none.
    Absent(Code),
    /// A document with this root, and these elements in it.
    Document(&'static str, &'static str),
}

pub(crate) static SETTINGS: &[Setting] = &[
    absent("replication", "GetBucketReplication", Code::ReplicationConfigurationNotFoundError),
    holds("logging", "GetBucketLogging", "BucketLoggingStatus", ""),
    holds("accelerate", "GetBucketAccelerateConfiguration", "AccelerateConfiguration", ""),
    holds(
        "requestPayment",
        "GetBucketRequestPayment",
        "RequestPaymentConfiguration",
        "<Payer>BucketOwner</Payer>",
    ),
];

const fn absent(parameter: &'static str, operation: &'static str, code: Code) -> Setting {
    Setting { parameter, operation, answer: Fixed::Absent(code) }
}

const fn holds(
    parameter: &'static str,
    operation: &'static str,
    root: &'static str,
    elements: &'static str,
) -> Setting {
    Setting { parameter, operation, answer: Fixed::Document(root, elements) }
}

/// The setting that a query asks for.
pub(crate) fn asked(query: &Query) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| query.has(setting.parameter))
}
