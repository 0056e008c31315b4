//! Writes the objects that the server itself produces. They pass through the pipeline like any PutObject, so the destination's
//! policy, quota, encryption, lock and notifications apply.

use super::{Call, S3Service};
use crate::access::{AccountRef, Caller, CallerKind, Origin, RequestRecord, Signer};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{Query, Request, parse_key};
use crate::signature::payload::Framing;
use ashlar_policy::{Kind, Policy};
use ashlar_types::BucketName;
use ashlar_types::encryption::DefaultEncryption;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::{BodyExt as _, Full};
use std::sync::{Arc, LazyLock};

static WRITER: LazyLock<Arc<Policy>> = LazyLock::new(|| {
    let text = r#"{"Statement":{"Effect":"Allow","Action":["s3:PutObject","kms:GenerateDataKey"],"Resource":"*"}}"#;
    Arc::new(Policy::parse_or_deny(text, Kind::Identity))
});

/// The destination and the writer of delivered objects.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivery {
    /// The writer's name as a `Service` principal.
    pub service: &'static str,
    /// The id of the account, which must own the bucket.
    pub account: String,
    /// The bucket that the objects describe.
    pub source: BucketName,
    /// The bucket.
    pub bucket: BucketName,
    /// Overrides the bucket's default encryption.
    pub encryption: Option<DefaultEncryption>,
    /// Fails with `PreconditionFailed` instead of replacing an object.
    pub only_if_absent: bool,
}

impl Delivery {
    /// A delivery with the bucket's default encryption.
    pub fn new(
        service: &'static str,
        account: &str,
        source: &BucketName,
        bucket: &BucketName,
    ) -> Self {
        let (account, source, bucket) = (account.to_owned(), source.clone(), bucket.clone());
        Self { service, account, source, bucket, encryption: None, only_if_absent: false }
    }

    fn headers(&self, content_type: &str, length: usize) -> S3Result<HeaderMap> {
        let (algorithm, key_id) = match &self.encryption {
            None => (None, None),
            Some(DefaultEncryption::Managed) => (Some("AES256"), None),
            Some(DefaultEncryption::Named(id)) => (Some("aws:kms"), id.as_deref()),
        };
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("content-length", Some(length.to_string().as_str())),
            ("content-type", Some(content_type)),
            ("if-none-match", self.only_if_absent.then_some("*")),
            ("x-amz-expected-bucket-owner", Some(&self.account)),
            ("x-amz-server-side-encryption", algorithm),
            ("x-amz-server-side-encryption-aws-kms-key-id", key_id),
        ] {
            if let Some(value) = value {
                let value = HeaderValue::from_bytes(value.as_bytes());
                headers.insert(name, value.map_err(|_| Code::InvalidArgument)?);
            }
        }
        Ok(headers)
    }
}

impl S3Service {
    /// Stores one object. The request appears in no access log.
    pub async fn deliver(
        &self,
        delivery: &Delivery,
        key: &str,
        content_type: &str,
        content: Bytes,
    ) -> S3Result<()> {
        let request = Request {
            method: Method::PUT,
            resource: String::new(),
            host: String::new(),
            virtual_hosted: false,
            is_control: false,
            query: Query::default(),
            headers: delivery.headers(content_type, content.len())?,
            bucket: Some(delivery.bucket.clone()),
            key: Some(parse_key(key)?),
            is_https: true,
            is_form: false,
            id: 0,
            extensions: http::Extensions::new(),
        };
        let call = Call {
            request,
            framing: Framing::Plain { sha256: None },
            signer: Signer::internal(self.writer(delivery).await?),
            scope: None,
            origin: Origin { source: None, is_secure: true, now_ms: self.now_ms() },
        };
        let body = Full::new(content).map_err(|never| match never {}).boxed_unsync();
        let mut record = RequestRecord::default();
        let Err(error) = Box::pin(self.run(call, body, &mut record)).await else { return Ok(()) };
        let cause = match record.bucket_account {
            Some(account) if account != delivery.account => "it now belongs to another account",
            _ => &error.message,
        };
        Err(S3Error::new(
            error.code,
            format!("cannot write to the bucket {}: {cause}", delivery.bucket),
        ))
    }

    async fn writer(
        &self,
        Delivery { service, account, source, .. }: &Delivery,
    ) -> S3Result<Caller> {
        let identities = &self.0.authority.identities;
        identities.admit_anonymous().await?;
        let keys = [
            ("aws:principalisawsservice", "true".to_owned()),
            ("aws:principalservicename", service.to_string()),
            ("aws:sourceaccount", account.clone()),
            ("aws:sourcearn", format!("arn:aws:s3:::{source}")),
        ];
        let account = identities.account(AccountRef::Id(account));
        let (id, name, arn) = (service.to_string(), service.to_string(), service.to_string());
        Ok(Caller {
            account: account
                .ok_or_else(|| S3Error::new(Code::AccessDenied, "the account was deleted"))?,
            kind: CallerKind::User { id, name, arn },
            policies: vec![Arc::clone(&WRITER)],
            keys: keys.map(|(key, value)| (key.to_owned(), vec![value])).into(),
            ..Caller::default()
        })
    }
}
