//! A declared target of notifications, transforms or replication.

use crate::api::provision::references::Resolver;
use crate::api::provision::syntax::Node;
use crate::api::provision::{Checked, Problem};
use ashlar_api::iam::Secret;
use ashlar_api::targets::AddTarget;
use ashlar_types::notification::TargetName;

type SecretField = fn(&mut AddTarget) -> &mut Option<Secret>;

/// The keys whose values may be secret.
pub(crate) const SECRETS: [(&str, SecretField); 4] = [
    ("url", |request| &mut request.url),
    ("password", |request| &mut request.password),
    ("signing_secret", |request| &mut request.signing_secret),
    ("client_key", |request| &mut request.client_key_pem),
];
const OTHER_KEYS: [&str; 6] = ["topic", "access_key", "region", "bandwidth", "ca", "client_cert"];

#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) line: usize,
    pub(crate) request: AddTarget,
    /// The optional secrets that were not supplied.
    pub(crate) absent: Vec<(SecretField, Problem)>,
    /// Whether it also replaces an equal target that is not an operator's.
    pub(crate) takes_over: bool,
}

pub(super) fn parse(node: &Node, resolver: &mut Resolver<'_, '_>) -> Checked<Target> {
    node.check_keys(&[&SECRETS.map(|(key, _)| key)[..], &OTHER_KEYS].concat())?;
    if !TargetName::is_valid(&node.key) {
        return Err(
            node.problem("a target name has 1 to 64 letters, digits, hyphens and underscores")
        );
    }
    node.required("url")?;
    let (mut request, mut absent) = (AddTarget::default(), Vec::new());
    for (key, field) in SECRETS {
        let supplied = node.optional(key, |it| match key {
            "url" => Ok(resolver.text_or_secret(it)?.map(|url| Secret(url.0.trim().to_owned()))),
            _ => resolver.secret(it),
        })?;
        match supplied.transpose() {
            Ok(secret) => *field(&mut request) = secret,
            Err(problem) => absent.push((field, problem)),
        }
    }
    let mut text = |key| node.optional(key, |it| resolver.text(it));
    (request.topic, request.region) = (text("topic")?, text("region")?);
    (request.ca_pem, request.client_cert_pem) = (text("ca")?, text("client_cert")?);
    request.access_key = text("access_key")?;
    request.bandwidth_bytes_per_second = node.optional("bandwidth", Node::bytes)?;
    request.name.clone_from(&node.key);
    Ok(Target { line: node.line, request, absent, takes_over: false })
}
