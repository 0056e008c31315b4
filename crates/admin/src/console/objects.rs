//! S3 requests and share links for the console. Objects are served from the console's origin, so no response may be
//! usable as a page, script or style sheet.

use super::headers::returned;
use crate::registry::malformed;
use ashlar_api::{ApiError, SigningKey};
use ashlar_types::BucketName;
use axum::extract::Request;
use axum::response::Response;
use futures::future::BoxFuture;
use http::HeaderValue;
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The limit of Signature Version 4.
const SHARE_SECONDS_MAX: u32 = 7 * 24 * 3600;
/// The types that previews need. An SVG image runs no script in an `img` element, and elsewhere it is an attachment.
const MEDIA_TYPES: [&str; 11] = [
    "audio/mpeg",
    "audio/ogg",
    "audio/wav",
    "image/avif",
    "image/gif",
    "image/jpeg",
    "image/png",
    "image/svg+xml",
    "image/webp",
    "video/mp4",
    "video/webm",
];

/// The S3 service of this node.
pub struct LocalGateway {
    /// Answers a request as the S3 port would.
    pub call: Box<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>,
    /// The region to sign for.
    pub region: String,
    /// The S3 port, for share links.
    pub port: u16,
    /// Whether that port uses TLS.
    pub is_tls: bool,
}

#[derive(Deserialize)]
struct Share {
    bucket: String,
    key: String,
    version: Option<String>,
    host: String,
    seconds: u32,
}

impl LocalGateway {
    pub(super) fn describe(&self) -> Value {
        let scheme = if self.is_tls { "https" } else { "http" };
        json!({ "scheme": scheme, "port": self.port, "region": self.region })
    }

    /// Presigns a download. Permissions are checked when the link is used.
    pub(super) fn share(
        &self,
        key: &SigningKey,
        body: &[u8],
        now_ms: u64,
    ) -> Result<Value, ApiError> {
        let share: Share = serde_json::from_slice(body).map_err(malformed)?;
        if !(1..=SHARE_SECONDS_MAX).contains(&share.seconds) {
            return Err(ApiError::invalid("a link lasts from 1 second to 7 days"));
        }
        let path = object_path(&share.bucket, &share.key)?;
        let version = share.version.as_deref().map(|version| ("versionId", version));
        let exact = share.key.starts_with('/').then_some((ashlar_s3::foreign::EXACT_KEYS, "true"));
        let parameters: Vec<_> = version.into_iter().chain(exact).collect();
        let query =
            key.presign(&share.host, &path, &parameters, &self.region, now_ms, share.seconds);
        Ok(json!({ "path": format!("{path}?{query}") }))
    }
}

/// The S3 request behind `/console/s3?bucket=…&key=…`.
pub(super) struct Target {
    pub(super) uri: String,
    file_name: String,
}

impl Target {
    pub(super) fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let mut pairs: BTreeMap<String, String> =
            serde_urlencoded::from_str(query.unwrap_or_default()).map_err(malformed)?;
        let key = pairs.remove("key").unwrap_or_default();
        let file_name = ashlar_sign::encode(key.rsplit('/').next().unwrap_or_default());
        // Without a bucket, parameters would select IAM and STS actions, which a GET must not reach.
        let Some(bucket) = pairs.remove("bucket") else {
            return Ok(Self { uri: "/".to_owned(), file_name });
        };
        let pairs: Vec<_> = pairs.iter().map(|(name, value)| (&**name, &**value)).collect();
        Ok(Self {
            uri: format!("{}?{}", object_path(&bucket, &key)?, ashlar_sign::query(&pairs)),
            file_name,
        })
    }

    /// Replaces the headers that the owner of an object or bucket controls.
    pub(super) fn contain(&self, mut response: Response) -> Response {
        let headers = response.headers_mut();
        let original = std::mem::take(headers);
        *headers = returned(&original);
        let declared = original.get(CONTENT_TYPE);
        let media =
            MEDIA_TYPES.into_iter().find(|kind| declared.is_some_and(|declared| declared == kind));
        headers.insert(
            CONTENT_TYPE,
            HeaderValue::from_static(media.unwrap_or("application/octet-stream")),
        );
        let disposition = format!("attachment; filename*=UTF-8''{}", self.file_name);
        headers
            .insert(CONTENT_DISPOSITION, disposition.parse().expect("the name is percent-encoded"));
        response
    }
}

fn object_path(bucket: &str, key: &str) -> Result<String, ApiError> {
    Ok(ashlar_sign::path(BucketName::parse(bucket).map_err(ApiError::invalid)?.as_str(), key))
}
