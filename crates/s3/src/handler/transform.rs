//! GetTransformedObject: authorises a read, and returns what the bucket's webhook makes of the object.

use super::Handler;
use super::objects::{content, started};
use super::versions::not_read;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{Answer, set};
use crate::protocol::version::set_version;
use crate::storage::TransformRequest;
use crate::storage::failure::done;
use ashlar_types::encryption::Scheme;
use ashlar_types::{BucketSetting, ContentHeader, SettingKind, Span};
use http::StatusCode;

/// The headers of the webhook's response that reach the client.
const RELAYED: [&str; 7] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-length",
    "content-type",
    "expires",
];

impl Handler<'_> {
    pub(crate) async fn get_transformed(&self) -> S3Result<Answer> {
        self.check_transform_options()?;
        let (place, version, state) = (self.place()?, self.version()?, self.state()?);
        let read = self.read(&place, version, Span::All).await;
        let (found, attributes) = read.map_err(|failure| not_read(&failure, version))?;
        let name = self.request.query.get("transform").unwrap_or_default();
        let target = match self.setting(SettingKind::Transforms) {
            Some(BucketSetting::Transforms(all)) => all.get(name),
            _ => None,
        };
        let target = target.ok_or(Code::NoSuchTransform)?;
        if attributes.encryption().is_some_and(|it| it.scheme == Scheme::Customer) {
            let message = "an object that is encrypted with SSE-C cannot be transformed";
            return Err(S3Error::new(Code::InvalidRequest, message));
        }
        let found = self.decrypt(found, &attributes).await?;
        let mut headers = found.record.description.headers.iter();
        let encoding = headers.find(|(header, _)| *header == ContentHeader::Encoding);
        let request = TransformRequest {
            name,
            account: state.account(),
            target,
            bucket: &state.bucket.name,
            key: &place.key,
            content_type: found.record.description.content_type(),
            content_encoding: encoding.map(|(_, value)| value.as_str()),
            length: found.record.size,
            content: done(started(found.content).await)?,
        };
        let (head, body) = done(self.storage.transform(request).await)?.into_parts();
        let mut answer = content(StatusCode::OK, done(started(body).await)?);
        set(&mut answer, "content-type", "application/octet-stream");
        let is_chunked = head.headers.contains_key(http::header::TRANSFER_ENCODING);
        for name in RELAYED.into_iter().filter(|name| !is_chunked || *name != "content-length") {
            head.headers.get(name).into_iter().for_each(|value| set(&mut answer, name, value));
        }
        set_version(&mut answer, found.version);
        self.overrides().for_each(|(name, value)| set(&mut answer, name, value));
        Ok(answer)
    }

    /// The result has neither known offsets nor an ETag.
    fn check_transform_options(&self) -> S3Result<()> {
        let has = |name: &&str| self.request.headers.contains_key(*name);
        let option = ["range", "if-match", "if-unmodified-since"].into_iter().find(has);
        match option.or_else(|| self.request.query.has("partNumber").then_some("partNumber")) {
            Some(option) => {
                let message = format!("a transform cannot be combined with {option}");
                Err(S3Error::new(Code::InvalidRequest, message))
            }
            None => self.check_overrides(),
        }
    }
}
