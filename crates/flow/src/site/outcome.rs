//! Separates the failures of site commands that changed nothing from those whose outcome is unknown (C7).

use super::connection::{Refused, TimedOut};
use crate::replicate::StoreError;
use anyhow::Error;
use ashlar_api::ApiError;
use ashlar_client::Failure;
use ashlar_types::DecodeError;

/// Starts the error text of a request that the answering site may have applied.
const UNKNOWN_PREFIX: &str = "the outcome is unknown: ";

/// The error of a command that may have taken effect, wholly or in part. Add no further context, which the API would drop.
pub(super) fn unknown(error: Error, advice: &'static str) -> Error {
    ApiError::unknown(error.context(advice)).into()
}

/// The text of an error for the other site.
pub(super) fn describe(error: &Error) -> String {
    let is_unknown = matches!(error.downcast_ref(), Some(Failure::Unknown { .. }));
    format!("{}{error:#}", if is_unknown { UNKNOWN_PREFIX } else { "" })
}

/// Whether the other site may have applied a request that failed with this error.
pub(super) fn may_be_applied(error: &Error) -> bool {
    if let Some(Refused(text)) = error.downcast_ref() {
        return text.starts_with(UNKNOWN_PREFIX);
    }
    match error.downcast_ref() {
        Some(StoreError::Unreachable(_)) => false,
        Some(StoreError::Interrupted(_)) => true,
        // A proxy may have given up after it passed the request on.
        Some(StoreError::Answered { status, code, .. }) => {
            status.is_server_error() && code != "ServiceUnavailable"
        }
        None => error.is::<TimedOut>() || error.is::<DecodeError>(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::api_error;
    use anyhow::anyhow;
    use http::StatusCode;

    #[test]
    fn only_a_refusal_proves_that_nothing_was_changed() {
        let answered = |status| {
            Error::new(StoreError::Answered { status, code: String::new(), message: String::new() })
        };
        for (error, expected) in [
            (Error::new(TimedOut { url: String::new(), seconds: 1 }), true),
            (Error::new(StoreError::Interrupted("reset".to_owned())), true),
            (Error::new(Refused(format!("{UNKNOWN_PREFIX}no leader"))), true),
            (answered(StatusCode::GATEWAY_TIMEOUT), true),
            (answered(StatusCode::FORBIDDEN), false),
            (Error::new(Refused(describe(&anyhow!("it has a bucket")))), false),
        ] {
            let error = error.context("the request failed");
            assert_eq!(may_be_applied(&error), expected, "{error:#}");
        }
        let error = api_error(unknown(anyhow!("cause"), "advice"));
        assert_eq!((error.status, &*error.message), (504, "advice: cause"));
    }
}
