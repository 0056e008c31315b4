//! Errors, with the codes of the AWS APIs.

use ashlar_client::Failure;
use ashlar_types::RootRefusal;
use http::StatusCode;
use std::fmt::Display;

/// The result of an IAM or STS operation.
pub type Result<T> = std::result::Result<T, Error>;

/// A failed operation. Nothing was changed unless the code is [`Code::ServiceFailure`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The kind of failure.
    pub code: Code,
    /// The explanation for the caller.
    pub message: String,
}

macro_rules! codes {
    ($($name:ident = $status:ident,)+) => {
        /// An AWS error code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Code {
            $(#[doc = concat!("Sent with the status `", stringify!($status), "`.")] $name,)+
        }

        impl Code {
            /// The name on the wire.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)+ }
            }

            /// The HTTP status.
            pub fn status(self) -> StatusCode {
                match self { $(Self::$name => StatusCode::$status,)+ }
            }
        }
    };
}

// New codes go last, so that the discriminants of released ones stay the same.
codes! {
    AccessDenied = FORBIDDEN,
    DeleteConflict = CONFLICT,
    EntityAlreadyExists = CONFLICT,
    ExpiredToken = FORBIDDEN,
    ExpiredTokenException = BAD_REQUEST,
    IDPCommunicationError = BAD_REQUEST,
    IncompleteSignature = BAD_REQUEST,
    InvalidAction = BAD_REQUEST,
    InvalidClientTokenId = FORBIDDEN,
    InvalidIdentityToken = BAD_REQUEST,
    InvalidInput = BAD_REQUEST,
    LimitExceeded = CONFLICT,
    MalformedPolicyDocument = BAD_REQUEST,
    MissingAuthenticationToken = FORBIDDEN,
    NoSuchEntity = NOT_FOUND,
    NotImplemented = NOT_IMPLEMENTED,
    PackedPolicyTooLarge = BAD_REQUEST,
    RequestExpired = BAD_REQUEST,
    ServiceFailure = INTERNAL_SERVER_ERROR,
    ServiceUnavailable = SERVICE_UNAVAILABLE,
    SignatureDoesNotMatch = FORBIDDEN,
    ValidationError = BAD_REQUEST,
    Throttling = BAD_REQUEST,
}

impl Code {
    pub(crate) fn because(self, message: impl Display) -> Error {
        Error { code: self, message: message.to_string() }
    }
}

/// Returns an error with this code and message unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $code:ident, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err($crate::error::Code::$code.because(format_args!($($message)+)));
        }
    };
}
pub(crate) use ensure;

pub(crate) fn missing(what: &str, name: &str) -> Error {
    Code::NoSuchEntity.because(format_args!("the {what} {name:?} does not exist"))
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let code = match failure {
            Failure::Root(RootRefusal::IdentityLimit | RootRefusal::AccountQuota { .. }) => {
                Code::LimitExceeded
            }
            Failure::Root(RootRefusal::SecondarySite) => Code::InvalidInput,
            Failure::Root(_) | Failure::Unavailable { .. } | Failure::NoSpace => {
                Code::ServiceUnavailable
            }
            _ => Code::ServiceFailure,
        };
        code.because(failure)
    }
}
