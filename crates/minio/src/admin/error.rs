//! Errors, with the codes that MinIO's clients test for.

use ashlar_client::Failure;
use ashlar_iam::{Code, Transaction};
use ashlar_s3::S3Error;
use http::StatusCode;
use std::fmt::Display;

pub(super) type Result<T> = std::result::Result<T, Error>;

/// IAM has one code for all missing entities, and names the kind at the start of its message.
const MISSING: [(&str, &str); 4] = [
    ("the user ", "XMinioAdminNoSuchUser"),
    ("the group ", "XMinioAdminNoSuchGroup"),
    ("the policy ", "XMinioAdminNoSuchPolicy"),
    ("the service account ", "XMinioAdminServiceAccountNotFound"),
];

#[derive(Debug)]
pub(super) struct Error {
    pub(super) status: StatusCode,
    pub(super) code: &'static str,
    pub(super) message: String,
}

impl Error {
    pub(super) fn new(status: StatusCode, code: &'static str, message: impl Display) -> Self {
        Self { status, code, message: message.to_string() }
    }

    pub(super) fn invalid(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "XMinioAdminInvalidArgument", message)
    }

    pub(super) fn denied(message: impl Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, "AccessDenied", message)
    }
}

impl From<ashlar_iam::Error> for Error {
    fn from(ashlar_iam::Error { code, message }: ashlar_iam::Error) -> Self {
        let missing =
            MISSING.iter().find(|row| code == Code::NoSuchEntity && message.starts_with(row.0));
        Self {
            status: code.status(),
            code: missing.map_or_else(|| code.as_str(), |row| row.1),
            message,
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        ashlar_iam::Error::from(failure).into()
    }
}

impl From<S3Error> for Error {
    fn from(error: S3Error) -> Self {
        Self::new(error.code.status(), error.code.as_str(), error.message)
    }
}

/// The value, or an empty one if the caller may not see it.
pub(super) fn unless_denied<T: Default>(
    tx: &Transaction<'_>,
    result: ashlar_iam::Result<T>,
) -> ashlar_iam::Result<T> {
    match result {
        Err(error) if error.code == Code::AccessDenied => tx.check_budget().map(|()| T::default()),
        other => other,
    }
}
