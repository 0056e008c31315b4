//! The pipeline's entry points for browsers: CORS, websites and the signatures of forms.

use super::{S3Service, website};
use crate::access::{Origin, RequestRecord, Signer};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{bucket_in_host, host_of, parse_bucket};
use crate::protocol::response::Answer;
use crate::resources::cors::{CorsRequest, CorsRules};
use crate::signature::Scope;
use crate::signature::form::FormSignature;
use crate::storage::bucket::BucketState;
use crate::storage::failure::done;
use ashlar_types::{BucketName, SettingKind};
use http::Method;
use http::request::Parts;
use std::sync::Arc;

impl S3Service {
    /// Serves bucket websites at `BUCKET.DOMAIN`, and at `DOMAIN` for the bucket of that name.
    #[must_use]
    pub fn with_website_domains(mut self, mut domains: Vec<String>) -> Self {
        crate::protocol::domain::normalize_all(&mut domains);
        Arc::make_mut(&mut self.0).website_domains = domains;
        self
    }

    pub(super) fn is_website(&self, parts: &Parts) -> bool {
        !self.0.website_domains.is_empty() && self.website_bucket(&host_of(parts)).is_some()
    }

    /// Answers a preflight or a request to a website. Neither is authenticated.
    pub(super) async fn answer_browser(
        &self,
        parts: &Parts,
        origin: Origin,
        record: &mut RequestRecord,
    ) -> S3Result<Answer> {
        let bucket = self.bucket_of(parts);
        record.bucket = bucket.as_ref().ok().cloned();
        if parts.method == Method::OPTIONS && (bucket.is_ok() || self.server_cors().is_some()) {
            record.operation = "PreflightRequest";
            return CorsRequest::of_preflight(parts)?.preflight(&self.cors_rules(parts).await?);
        }
        let bucket = bucket?;
        let result = self.serve_website(&bucket, parts, origin, record).await;
        record.operation = website::OPERATION;
        result
    }

    /// What is needed to add CORS headers to any response, including errors and early responses.
    pub(super) async fn cors_of(&self, parts: &Parts) -> Option<(CorsRequest, CorsRules)> {
        let request = CorsRequest::of(parts).filter(|_| parts.method != Method::OPTIONS)?;
        Some((request, Box::pin(self.cors_rules(parts)).await.ok()?))
    }

    /// A bucket's rules replace the server's, so neither apply if the bucket cannot be read.
    async fn cors_rules(&self, parts: &Parts) -> S3Result<CorsRules> {
        let bucket = match self.bucket_of(parts) {
            Ok(bucket) => bucket,
            Err(error) => return self.server_cors().ok_or(error),
        };
        let settings = match self.bucket_state(&bucket).await {
            Err(error) if error.code == Code::NoSuchBucket => {
                return self.server_cors().ok_or(S3Error { code: Code::AccessForbidden, ..error });
            }
            state => state?.settings,
        };
        let server = self.server_cors().filter(|_| settings.get(SettingKind::Cors).is_none());
        Ok(server.unwrap_or(CorsRules::Bucket(settings)))
    }

    fn server_cors(&self) -> Option<CorsRules> {
        let origins = &self.0.access_rules.cors_origins;
        (!origins.is_empty()).then(|| CorsRules::of_server(origins))
    }

    pub(crate) async fn bucket_state(&self, name: &BucketName) -> S3Result<BucketState> {
        let storage = &*self.0.authority.storage;
        let bucket = done(storage.find_bucket(name, false).await)?;
        done(BucketState::load(storage, bucket).await)
    }

    pub(crate) async fn verify_form(
        &self,
        signature: FormSignature<'_>,
        token: Option<&str>,
        record: &mut RequestRecord,
    ) -> S3Result<(Signer, Option<Scope>)> {
        record.access_key = Some(signature.access_key().to_owned());
        if signature.is_version_2() {
            self.check_version_2()?;
        }
        let identities = &*self.0.authority.identities;
        let (secret, mut signer) =
            Signer::resolve(identities, signature.access_key(), token).await?;
        signer.signing = Some(signature.signing());
        Ok((signer, signature.verify(&secret, self.now_ms())?))
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.0.clock)()
    }

    /// The bucket of a request, even if its key or query is invalid.
    fn bucket_of(&self, parts: &Parts) -> S3Result<BucketName> {
        let host = host_of(parts);
        let name = self
            .website_bucket(&host)
            .or_else(|| bucket_in_host(&host, &self.0.config.domains))
            .or_else(|| parts.uri.path().split('/').nth(1).filter(|name| !name.is_empty()));
        parse_bucket(name.ok_or_else(|| {
            S3Error::new(Code::AccessForbidden, "CORS applies only to buckets and objects")
        })?)
    }

    fn website_bucket<'a>(&self, host: &'a str) -> Option<&'a str> {
        website::bucket_in_host(host, &self.0.website_domains, &self.0.config.domains)
    }
}
