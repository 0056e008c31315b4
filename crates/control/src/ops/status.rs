//! Converts client failures to RPC statuses.

use ashlar_client::Failure;
use tonic::Status;

/// Maps a refusal by the root to `FailedPrecondition`, and any other failure to `Unavailable`.
pub fn not_answered(failure: &Failure) -> Status {
    match failure {
        Failure::Root(refusal) => Status::failed_precondition(refusal.to_string()),
        other => Status::unavailable(other.to_string()),
    }
}
