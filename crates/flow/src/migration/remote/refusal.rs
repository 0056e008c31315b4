//! Classifies error responses. Only an S3 error code can establish that something is absent.

use crate::migration::source::SourceError;
use crate::s3_client::documents;
use http::{HeaderMap, StatusCode};

/// MinIO sends this header in error responses to HEAD.
const MINIO_CODE: &str = "x-minio-error-code";
const TEXT_CHARACTERS_MAX: usize = 300;

pub(super) fn classify(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> SourceError {
    let header = |name: &str| headers.get(name)?.to_str().ok();
    let xml = documents::error(body);
    let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let field = |name: &str, header_name: &str| -> String {
        let text = xml.as_ref().and_then(|root| root.raw_text(name));
        let text = text.or_else(|| json[name].as_str()).or_else(|| header(header_name));
        let printable = text.unwrap_or_default().chars().filter(|letter| !letter.is_control());
        printable.take(TEXT_CHARACTERS_MAX).collect()
    };
    let (code, message) = (field("Code", MINIO_CODE), field("Message", "x-minio-error-desc"));
    let cause = || if code.is_empty() { status.to_string() } else { format!("{code}: {message}") };
    match (status.as_u16(), code.as_str()) {
        (404 | 405, _) if header("x-amz-delete-marker") == Some("true") => {
            SourceError::DeleteMarker
        }
        (404, "NoSuchKey" | "NoSuchVersion") => SourceError::NotFound,
        (404, "NoSuchBucket") => SourceError::NoSuchBucket,
        (400, "XMinioInvalidObjectName" | "XMinioInvalidResourceName" | "KeyTooLongError") => {
            SourceError::InvalidName
        }
        (412, _) => SourceError::Changed,
        (401 | 403, _) if code != "InvalidObjectState" => SourceError::Denied(cause()),
        (429, _) | (503, "" | "SlowDown" | "SlowDownRead" | "TooManyRequests") => {
            SourceError::Throttled(cause())
        }
        (501, "NotImplemented") => SourceError::NotImplemented,
        (408 | 500.., _) => SourceError::Unreachable(cause()),
        (status, _) => SourceError::Refused { status, code, message },
    }
}

/// Whether the error means that a setting or attribute has no value.
pub(super) fn is_unset(error: &SourceError) -> bool {
    match error {
        SourceError::NotImplemented => true,
        SourceError::Refused { status: 400 | 404, code, message } => {
            let lacks_lock =
                code == "InvalidRequest" && message.replace(' ', "").contains("missingObjectLock");
            lacks_lock || code.contains("NoSuch") || code.ends_with("NotFoundError")
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_s3_error_code_means_absent() {
        let read = |status, body: &str| classify(status, &HeaderMap::new(), body.as_bytes());
        let no_key = "<Error><Code>NoSuchKey</Code></Error>";
        assert_eq!(read(StatusCode::NOT_FOUND, no_key), SourceError::NotFound);
        assert_ne!(read(StatusCode::BAD_GATEWAY, no_key), SourceError::NotFound);
        for body in ["", "<html>Not Found</html>", "<Error><Code>NoSuchBucket</Code></Error>"] {
            let error = read(StatusCode::NOT_FOUND, body);
            assert!(error != SourceError::NotFound && !is_unset(&error), "{body}");
        }
    }
}
