//! The website endpoint: serves a bucket to browsers under a host name of its own.
//!
//! Each page is an anonymous GetObject through the usual pipeline. Credentials and the query are
//! ignored, so no other operation can be reached from a website's origin.

use super::{Call, S3Service};
use crate::access::{Caller, Origin, RequestRecord, Signer, explain};
use crate::protocol::description::REDIRECT;
use crate::protocol::domain::{self, without_port};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{self, Query, Request, RequestBody, decode, parse_key};
use crate::protocol::response::{self, Answer, empty, set};
use crate::protocol::url;
use crate::signature::payload::Framing;
use crate::storage::bucket::BucketState;
use ashlar_types::{
    Attributes, BucketName, BucketSetting, KeyReplacement, Redirect, RoutingRule, SettingKind,
    Website,
};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};
use quick_xml::escape::escape;

pub(crate) const OPERATION: &str = "WebsiteGetObject";

/// The bucket whose website has this host: `BUCKET.DOMAIN`, or a domain that is itself the bucket's
/// name. The longest matching domain decides between websites and the S3 API.
pub(crate) fn bucket_in_host<'a>(
    host: &'a str,
    websites: &[String],
    api: &[String],
) -> Option<&'a str> {
    let host = without_port(host);
    let label = domain::prefix(host, websites)?;
    let is_website = domain::prefix(host, api).is_none_or(|other| label.len() < other.len());
    is_website.then(|| label.strip_suffix('.').unwrap_or(host))
}

/// One request to a website.
struct Visit<'a> {
    service: &'a S3Service,
    state: &'a BucketState,
    parts: &'a Parts,
    host: String,
    origin: Origin,
    /// The decoded path without its first slash.
    key: &'a str,
    record: &'a mut RequestRecord,
}

impl S3Service {
    pub(crate) async fn serve_website(
        &self,
        bucket: &BucketName,
        parts: &Parts,
        origin: Origin,
        record: &mut RequestRecord,
    ) -> S3Result<Answer> {
        if !matches!(parts.method, Method::GET | Method::HEAD) {
            return Err(S3Error::method_not_allowed(&parts.method, "GET, HEAD, OPTIONS"));
        }
        let state = &self.bucket_state(bucket).await?;
        let Some(BucketSetting::Website(website)) = state.settings.get(SettingKind::Website) else {
            return Err(Code::NoSuchWebsiteConfiguration.into());
        };
        let path = decode(parts.uri.path())?;
        let key = path.strip_prefix('/').ok_or(Code::InvalidURI)?;
        let mut visit = Visit {
            service: self,
            state,
            parts,
            host: request::host_of(parts),
            origin,
            key,
            record,
        };
        match &**website {
            Website::RedirectAll(target) => Ok(visit.redirect(target, key)),
            Website::Serve { index, error, rules } => {
                visit.serve(index, error.as_deref(), rules).await
            }
        }
    }
}

impl Visit<'_> {
    async fn serve(
        &mut self,
        index: &str,
        error_key: Option<&str>,
        rules: &[RoutingRule],
    ) -> S3Result<Answer> {
        if let Some(answer) = self.route(rules, None) {
            return Ok(answer);
        }
        let error = match self.page(index).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let status = error.code.status();
        if let Some(answer) = self.route(rules, Some(status.as_u16())) {
            return Ok(answer);
        }
        if let Some(key) = error_key.filter(|_| is_unavailable(&error))
            && let Some(mut answer) = self.read_other(self.parts.method.clone(), key).await?
        {
            *answer.status_mut() = status;
            return Ok(answer);
        }
        Err(error)
    }

    async fn page(&mut self, index: &str) -> S3Result<Answer> {
        let is_directory = self.key.is_empty() || self.key.ends_with('/');
        let key = [self.key, if is_directory { index } else { "" }].concat();
        let headers =
            self.headers(|name| is_context(name) || name == "range" || name.starts_with("if-"));
        let call = self.call(self.parts.method.clone(), &key, headers)?;
        self.record.key.clone_from(&call.request.key);
        let error = match Box::pin(self.service.run(call, RequestBody::default(), self.record))
            .await
        {
            Ok(answer) => {
                let location = answer.headers().get(REDIRECT).cloned();
                return Ok(location.map_or(answer, |to| moved(StatusCode::MOVED_PERMANENTLY, to)));
            }
            Err(error) if is_unavailable(&error) => error,
            Err(error) => return Err(error),
        };
        if !is_directory
            && self.read_other(Method::HEAD, &format!("{key}/{index}")).await?.is_some()
        {
            // A browser would take a path that starts with two slashes for a host.
            let start = if key.starts_with('/') { "/./" } else { "/" };
            let location = self.with_query(format!("{start}{}/", url::encode_path(&key)));
            return Ok(moved(StatusCode::FOUND, location));
        }
        Err(if self.is_public(&key) { Code::NoSuchKey.into() } else { error })
    }

    /// Whether the policy publishes this key. If so, a page that cannot be read is 404 even without
    /// the right to list. The answer does not depend on the object, so it reveals nothing about it.
    fn is_public(&self, key: &str) -> bool {
        let (anonymous, object) = (Caller::default(), Attributes::default());
        explain(&anonymous, self.state, Some(key), &object, "s3:GetObject", &self.origin, &())
            .is_allowed()
    }

    /// Reads an object other than the requested one; `None` if it is missing or private.
    async fn read_other(&self, method: Method, key: &str) -> S3Result<Option<Answer>> {
        let Ok(call) = self.call(method, key, self.headers(is_context)) else { return Ok(None) };
        match Box::pin(self.service.run(call, RequestBody::default(), &mut self.record.clone()))
            .await
        {
            Err(error) if error.code.status().is_client_error() => Ok(None),
            other => other.map(Some),
        }
    }

    fn headers(&self, is_kept: impl Fn(&str) -> bool) -> HeaderMap {
        let kept = self.parts.headers.iter().filter(|(name, _)| is_kept(name.as_str()));
        kept.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    fn call(&self, method: Method, key: &str, headers: HeaderMap) -> S3Result<Call> {
        let request = Request {
            is_form: false,
            id: 0,
            method,
            resource: self.parts.uri.path().to_owned(),
            host: self.host.clone(),
            virtual_hosted: true,
            is_control: false,
            query: Query::default(),
            headers,
            bucket: Some(self.state.bucket.name.clone()),
            key: Some(parse_key(key)?),
            is_https: request::is_https(self.parts),
            extensions: self.parts.extensions.clone(),
        };
        let framing = Framing::Plain { sha256: None };
        Ok(Call { request, framing, signer: Signer::anonymous(), scope: None, origin: self.origin })
    }

    fn route(&self, rules: &[RoutingRule], error_status: Option<u16>) -> Option<Answer> {
        rules.iter().filter(|rule| rule.error_status == error_status).find_map(|rule| {
            let rest = self.key.strip_prefix(rule.prefix.as_deref().unwrap_or_default())?;
            Some(self.redirect(&rule.redirect, rest))
        })
    }

    /// `rest` is the key without the matched prefix. Replacements are URL text, because sites use
    /// them to add a query or a fragment such as `#!/`.
    fn redirect(&self, target: &Redirect, rest: &str) -> Answer {
        let (start, rest) = match &target.replacement {
            Some(KeyReplacement::Key(key)) => (key.as_str(), ""),
            Some(KeyReplacement::Prefix(prefix)) => (prefix.as_str(), rest),
            None => ("", self.key),
        };
        let scheme = target
            .protocol
            .as_deref()
            .unwrap_or_else(|| url::scheme(request::is_https(self.parts)));
        let host = target.host.as_deref().unwrap_or(&self.host);
        let location =
            format!("{scheme}://{host}/{}{}", url::to_ascii(start), url::encode_path(rest));
        let status = target.status.and_then(|status| StatusCode::from_u16(status).ok());
        moved(status.unwrap_or(StatusCode::MOVED_PERMANENTLY), self.with_query(location))
    }

    fn with_query(&self, location: String) -> String {
        match self.parts.uri.query() {
            Some(query) if !location.contains('?') => format!("{location}?{query}"),
            _ => location,
        }
    }
}

/// Replaces the XML body of an error response with a page for people.
pub(crate) fn error_page(mut answer: Answer, error: &S3Error, request_id: &str) -> Answer {
    if !answer.headers().contains_key("content-type") {
        return answer;
    }
    let (status, code, message) = (answer.status(), error.code.as_str(), escape(&error.message));
    let page = format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><head><title>{status}</title></head><body><h1>{status}</h1>\
         <ul><li>Code: {code}</li><li>Message: {message}</li><li>RequestId: {request_id}</li></ul></body></html>\n"
    );
    set(&mut answer, "content-type", "text/html; charset=utf-8");
    answer.map(|_| response::xml(status, page).into_body())
}

/// Headers that a bucket policy can test.
fn is_context(header: &str) -> bool {
    matches!(header, "referer" | "user-agent")
}

fn is_unavailable(error: &S3Error) -> bool {
    matches!(error.code, Code::AccessDenied | Code::NoSuchKey)
}

fn moved(status: StatusCode, location: impl AsRef<[u8]>) -> Answer {
    let mut answer = empty(status);
    set(&mut answer, "location", location);
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_domain_decides_between_website_and_api() {
        let websites = ["example.com", "web.s3.example.com", "www.test"].map(String::from);
        for (host, bucket) in [
            ("a.b.example.com:9000", Some("a.b")),
            ("docs.web.s3.example.com", Some("docs")),
            ("www.test", Some("www.test")),
            ("s3.example.com", None),
            ("docs.s3.example.com", None),
            ("myexample.com", None),
        ] {
            assert_eq!(
                bucket_in_host(host, &websites, &["s3.example.com".into()]),
                bucket,
                "{host}"
            );
        }
    }
}
