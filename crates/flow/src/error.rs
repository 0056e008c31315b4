//! Converts the error of a command into a response of the admin API.

use ashlar_api::ApiError;
use ashlar_client::Failure;

/// An error that does not come from the cluster is a refusal.
pub fn api_error(error: anyhow::Error) -> ApiError {
    match error.downcast_ref() {
        Some(Failure::Unknown { .. }) => ApiError::unknown(error),
        Some(Failure::Unavailable { .. }) => ApiError::unavailable(error),
        _ => error.downcast().unwrap_or_else(ApiError::conflict),
    }
}
