//! Cross-origin resource sharing: preflight requests, and the headers of all other responses.
//!
//! CORS rules tell a browser which responses a page may read. They grant no access.

mod config;

use super::{Resource, SettingResource};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{Answer, empty, set};
use crate::storage::bucket::BucketSettings;
use ashlar_types::{BucketSetting, CorsRule, SettingKind};
use http::header::{ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN};
use http::request::Parts;
use http::{Method, StatusCode};
use std::sync::Arc;

pub(crate) const BUCKET: SettingResource = Resource {
    parameter: "cors",
    kind: SettingKind::Cors,
    parse: |body| Ok(Some(BucketSetting::Cors(config::parse(body)?))),
    render: |setting| match setting {
        Some(BucketSetting::Cors(rules)) => Ok(config::render(rules)),
        _ => Err(Code::NoSuchCORSConfiguration.into()),
    },
    put_status: StatusCode::OK,
};

/// The rules that apply to a request.
pub(crate) enum CorsRules {
    /// Those in a bucket's settings, if any.
    Bucket(Arc<BucketSettings>),
    /// The server's rule, which exposes every response header.
    Server(Box<CorsRule>),
}

impl CorsRules {
    /// Allows every method and header from `origins`.
    pub(crate) fn of_server(origins: &[String]) -> Self {
        Self::Server(Box::new(CorsRule {
            id: None,
            origins: origins.to_vec(),
            methods: config::METHODS.map(str::to_owned).into(),
            headers: vec!["*".to_owned()],
            exposed_headers: Vec::new(),
            max_age_seconds: None,
        }))
    }

    fn as_slice(&self) -> &[CorsRule] {
        match self {
            Self::Server(rule) => std::slice::from_ref(rule),
            Self::Bucket(settings) => match settings.get(SettingKind::Cors) {
                Some(BucketSetting::Cors(rules)) => rules,
                _ => &[],
            },
        }
    }
}

/// What a page asks to do.
pub(crate) struct CorsRequest {
    origin: String,
    method: String,
    /// In lower case.
    headers: Vec<String>,
}

impl CorsRequest {
    /// `None` if the request has no origin, or is a preflight without a method.
    pub(crate) fn of(parts: &Parts) -> Option<Self> {
        let text = |name| parts.headers.get(name)?.to_str().ok().filter(|text| !text.is_empty());
        let origin = text(ORIGIN)?.to_owned();
        let own_method = (parts.method != Method::OPTIONS).then_some(parts.method.as_str());
        let method = text(ACCESS_CONTROL_REQUEST_METHOD).or(own_method)?.to_owned();
        let mut headers = Vec::new();
        for line in parts.headers.get_all(ACCESS_CONTROL_REQUEST_HEADERS) {
            let names = line.to_str().ok()?.split(',').map(str::trim);
            headers.extend(names.filter(|name| !name.is_empty()).map(str::to_ascii_lowercase));
        }
        (headers.len() <= REQUEST_HEADERS_MAX).then_some(Self { origin, method, headers })
    }

    /// Parses an OPTIONS request.
    pub(crate) fn of_preflight(parts: &Parts) -> S3Result<Self> {
        Self::of(parts).ok_or_else(|| {
            let message = format!(
                "a CORS preflight needs the Origin and Access-Control-Request-Method headers, \
                 and may ask for at most {REQUEST_HEADERS_MAX} headers"
            );
            S3Error::new(Code::BadRequest, message)
        })
    }

    /// Answers an OPTIONS request.
    pub(crate) fn preflight(&self, rules: &CorsRules) -> S3Result<Answer> {
        if self.rule(rules).is_none() {
            let Self { origin, method, headers } = self;
            let message = format!(
                "no CORS rule of the bucket allows {method} from {origin} with the headers [{}]; \
                 add one with PutBucketCors",
                headers.join(", ")
            );
            return Err(S3Error::new(Code::AccessForbidden, message).fact("Method", method));
        }
        let mut answer = empty(StatusCode::OK);
        self.set_headers(&mut answer, rules);
        Ok(answer)
    }

    /// Adds the headers of the first matching rule.
    pub(crate) fn set_headers(&self, answer: &mut Answer, rules: &CorsRules) {
        if !rules.as_slice().is_empty() {
            set_vary(answer);
        }
        let Some(rule) = self.rule(rules) else { return };
        let exposed = match rules {
            CorsRules::Bucket(_) => &rule.exposed_headers,
            CorsRules::Server(_) => &answer.headers().keys().map(ToString::to_string).collect(),
        };
        let is_any = rule.origins.iter().any(|pattern| pattern == "*");
        set(answer, "access-control-allow-origin", if is_any { "*" } else { &self.origin });
        if !is_any {
            set(answer, "access-control-allow-credentials", "true");
        }
        for (name, values) in [
            ("access-control-allow-methods", &rule.methods),
            ("access-control-allow-headers", &self.headers),
            ("access-control-expose-headers", exposed),
        ] {
            if !values.is_empty() {
                set(answer, name, values.join(", "));
            }
        }
        if let Some(seconds) = rule.max_age_seconds {
            set(answer, "access-control-max-age", seconds.to_string());
        }
    }

    fn rule<'a>(&self, rules: &'a CorsRules) -> Option<&'a CorsRule> {
        let allows = |patterns: &[String], text| patterns.iter().any(|one| matches(one, text));
        rules.as_slice().iter().find(|rule| {
            rule.methods.contains(&self.method)
                && allows(&rule.origins, &self.origin)
                && self.headers.iter().all(|name| allows(&rule.headers, name))
        })
    }
}

/// Keeps caches from reusing a response for another origin. Responses to requests without an
/// origin need this too: a browser may load an image first and fetch it from a script later.
pub(crate) fn set_vary(answer: &mut Answer) {
    set(answer, "vary", VARY);
}

/// Applies [`set_vary`] to any result, because caches also keep 304 and 404.
pub(crate) fn with_vary(
    mut result: S3Result<Answer>,
    settings: &BucketSettings,
) -> S3Result<Answer> {
    if settings.get(SettingKind::Cors).is_some() {
        match &mut result {
            Ok(answer) => set_vary(answer),
            Err(error) => error.headers.push(("vary", VARY.to_owned())),
        }
    }
    result
}

/// Matches a pattern with at most one `*`, ignoring ASCII case.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, end)) = pattern.split_once('*') else {
        return pattern.eq_ignore_ascii_case(text);
    };
    let text = text.as_bytes();
    text.len() >= start.len() + end.len()
        && text[..start.len()].eq_ignore_ascii_case(start.as_bytes())
        && text[text.len() - end.len()..].eq_ignore_ascii_case(end.as_bytes())
}

const VARY: &str = "Origin, Access-Control-Request-Headers, Access-Control-Request-Method";
/// Bounds the matching work that an unauthenticated request can cause.
const REQUEST_HEADERS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_anchored_and_their_ends_do_not_overlap() {
        assert!(matches("https://*.example.com", "https://a.b.EXAMPLE.com"));
        assert!(!matches("https://*.example.com", "https://a.example.com.test"));
        assert!(!matches("https://*.example.com", "https://example.com"));
        assert!(matches("ab*ba", "abba"));
        assert!(!matches("ab*ba", "aba"));
    }
}
