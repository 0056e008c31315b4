//! The errors of the engine, and the retry of transient ones.

use crate::migration::source::SourceError;
use ashlar_host::Host;
use ashlar_s3::Failure;
use ashlar_types::Refusal;
use std::time::Duration;

const RETRY_DELAYS_MS: [u64; 3] = [50, 250, 1000];

pub(super) type Result<T, E = EngineError> = std::result::Result<T, E>;

/// Why the engine stopped. The same call can be repeated once the cause is gone.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum EngineError {
    /// A request to the source failed.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// A request to the source failed while a pass worked on this key.
    #[error("key {0:?}: {1}")]
    Key(String, SourceError),
    /// The disks or a quota have no room.
    #[error("the destination is full: {0}")]
    Full(String),
    /// This cluster is overloaded or partly unreachable.
    #[error("the destination is unavailable: {0}")]
    Unavailable(String),
    /// This cluster refused an operation.
    #[error("cannot store an object: {0}")]
    Destination(String),
    /// The migration's source is not known.
    #[error("cannot open the source: {0}")]
    Origin(String),
    /// Repeated transfers of the key failed verification.
    #[error("the content of {0:?} does not match its ETag or checksum")]
    Damaged(String),
    /// The bucket is in another phase.
    #[error("the migration of the bucket is not in the required phase")]
    Phase,
    /// Another import changed the key.
    #[error("a key was imported concurrently")]
    Conflict,
    /// One version cannot be copied. Passes report this as a finding.
    #[error("{0}")]
    Uncopyable(String),
}

impl EngineError {
    /// Whether a listed version has since been replaced or removed at the source.
    pub(super) fn is_outdated(&self) -> bool {
        matches!(
            self,
            Self::Source(SourceError::Changed | SourceError::NotFound | SourceError::DeleteMarker)
        )
    }

    /// Separates the refusal to read one object from a failure of the whole source.
    pub(super) fn of_read(error: SourceError) -> Self {
        match &error {
            SourceError::Refused { status: 400, code, .. }
                if matches!(code.as_str(), "" | "InvalidRequest") =>
            {
                Self::Uncopyable(format!(
                    "it is probably encrypted with a customer key (SSE-C): {error}"
                ))
            }
            SourceError::Refused { code: text, .. } | SourceError::Denied(text)
                if text.contains("InvalidObjectState") =>
            {
                Self::Uncopyable("it is archived; restore it at the source".to_owned())
            }
            _ => Self::Source(error),
        }
    }

    /// Names the key, because one damaged object can look like a failure of the whole source.
    pub(super) fn at_key(self, key: &str) -> Self {
        match self {
            Self::Source(error) => Self::Key(key.to_owned(), error),
            other => other,
        }
    }

    fn is_transient(&self) -> bool {
        match self {
            Self::Source(error) => error.is_transient(),
            other => matches!(other, Self::Unavailable(_)),
        }
    }
}

impl From<Failure> for EngineError {
    fn from(failure: Failure) -> Self {
        let text = failure.to_string();
        match failure {
            Failure::NoSpace | Failure::QuotaExceeded => Self::Full(text),
            Failure::Body(error) if error.code == ashlar_s3::Code::QuotaExceeded => {
                Self::Full(text)
            }
            Failure::Overloaded | Failure::Unavailable(_) | Failure::Unknown(_) => {
                Self::Unavailable(text)
            }
            _ => Self::Destination(text),
        }
    }
}

impl From<ashlar_client::Failure> for EngineError {
    fn from(failure: ashlar_client::Failure) -> Self {
        use ashlar_client::Failure::{NoSpace, Refused, Unavailable, Unknown};
        match failure {
            Refused(Refusal::StaleImport | Refusal::NoSuchUpload | Refusal::PartsChanged) => {
                Self::Conflict
            }
            Refused(Refusal::NoRoom { .. }) => Failure::QuotaExceeded.into(),
            NoSpace => Failure::NoSpace.into(),
            // The revision makes it safe to repeat an import whose outcome is unknown.
            Unavailable { reason } | Unknown { reason } => Self::Unavailable(reason),
            other => Self::Destination(other.to_string()),
        }
    }
}

/// Repeats `attempt` a few times while it fails with a transient error.
pub(super) async fn retry<T, E: Into<EngineError>, F: Future<Output = Result<T, E>>>(
    host: &Host,
    attempt: impl Fn() -> F,
) -> Result<T> {
    let mut delays = RETRY_DELAYS_MS.into_iter();
    loop {
        let delay_ms = match (Box::pin(attempt()).await.map_err(E::into), delays.next()) {
            (Err(error), Some(delay_ms)) if error.is_transient() => delay_ms,
            (result, _) => return result,
        };
        host.clock.sleep(Duration::from_millis(delay_ms)).await;
    }
}
