//! The `CORSConfiguration` document.

use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{Answer, document};
use crate::protocol::xml::{self, Element};
use ashlar_types::CorsRule;
use http::HeaderName;

const DOCUMENT_BYTES_MAX: usize = 64 * 1024;
const RULES_MAX: usize = 100;
const ID_CHARS_MAX: usize = 255;
pub(super) const METHODS: [&str; 5] = ["GET", "PUT", "HEAD", "POST", "DELETE"];

pub(super) fn parse(body: &[u8]) -> S3Result<Vec<CorsRule>> {
    let root = xml::parse_setting(body, "CORSConfiguration", DOCUMENT_BYTES_MAX)?;
    root.check_children(&[], &["CORSRule"])?;
    let count = root.children.len();
    if !(1..=RULES_MAX).contains(&count) {
        let message = format!("the CORS configuration has {count} rules; use 1 to {RULES_MAX}");
        return Err(S3Error::new(Code::MalformedXML, message));
    }
    root.children.iter().map(parse_rule).collect()
}

fn parse_rule(element: &Element) -> S3Result<CorsRule> {
    let lists = ["AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader"];
    element.check_children(&["ID", "MaxAgeSeconds"], &lists)?;
    let [origins, methods, headers, exposed_headers] = lists.map(|name| element.texts(name));
    if origins.is_empty() || methods.is_empty() {
        let message = "each <CORSRule> needs an <AllowedOrigin> and an <AllowedMethod>";
        return Err(S3Error::new(Code::MalformedXML, message));
    }
    let (id, max_age_seconds) =
        (element.raw_text("ID").map(str::to_owned), element.integer("MaxAgeSeconds")?);
    let rule = CorsRule { id, origins, methods, headers, exposed_headers, max_age_seconds };
    validate(&rule).map_err(|message| S3Error::new(Code::InvalidRequest, message))?;
    Ok(rule)
}

fn validate(rule: &CorsRule) -> Result<(), String> {
    if rule.id.as_ref().is_some_and(|id| id.chars().count() > ID_CHARS_MAX) {
        return Err(format!("the ID of a CORS rule is longer than {ID_CHARS_MAX} characters"));
    }
    if let Some(method) = rule.methods.iter().find(|method| !METHODS.contains(&method.as_str())) {
        return Err(format!("the CORS method '{method}' is not one of {}", METHODS.join(", ")));
    }
    let mut patterns = rule.origins.iter().chain(&rule.headers);
    if let Some(pattern) = patterns.find(|pattern| pattern.matches('*').count() > 1) {
        return Err(format!("the CORS pattern '{pattern}' has more than one wildcard"));
    }
    let is_invalid = |name: &&String| name.contains('*') || HeaderName::try_from(*name).is_err();
    match rule.exposed_headers.iter().find(is_invalid) {
        Some(name) => Err(format!("ExposeHeader '{name}' must be a header name without wildcards")),
        None => Ok(()),
    }
}

pub(super) fn render(rules: &[CorsRule]) -> Answer {
    document("CORSConfiguration", |xml| {
        for rule in rules {
            xml.element("CORSRule", |xml| {
                xml.each("ID", &rule.id);
                xml.each("AllowedOrigin", &rule.origins);
                xml.each("AllowedMethod", &rule.methods);
                xml.each("AllowedHeader", &rule.headers);
                xml.each("ExposeHeader", &rule.exposed_headers);
                xml.each("MaxAgeSeconds", rule.max_age_seconds);
            });
        }
    })
}
