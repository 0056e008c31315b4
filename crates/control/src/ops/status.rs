//! Converts client failures to RPC statuses.

use ashlar_client::Failure;
use tonic::Status;

/// A failure in words that an operator can act on.
pub fn not_answered(failure: &Failure) -> Status {
    match failure {
        Failure::Root(refusal) => Status::failed_precondition(refusal.to_string()),
        other => Status::unavailable(other.to_string()),
    }
}
