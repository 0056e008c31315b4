//! What `ashlar server` does in an environment that was written for MinIO.

use anyhow::{Result, bail};
use ashlar::config::NodeConfig;
use ashlar::identity::RootKey;
use ashlar_s3::normalize_domain;
use ashlar_server::api::provision::DEFAULT_BUCKETS;
use std::collections::BTreeSet;

const DOMAIN: &str = "MINIO_DOMAIN";
const SERVER_URL: &str = "MINIO_SERVER_URL";
const METRICS_AUTH: &str = "MINIO_PROMETHEUS_AUTH_TYPE";

/// Prefixes of variables, and what replaces them.
const HINTS: &[(&str, &str)] = &[
    ("MINIO_ACCESS_KEY", "to choose the root key, set MINIO_ROOT_USER"),
    ("MINIO_SECRET_KEY", "to choose the root key, set MINIO_ROOT_PASSWORD"),
    ("MINIO_ROOT_", "ASHLAR_ROOT_ACCESS_KEY and ASHLAR_ROOT_SECRET_KEY take precedence"),
    ("MINIO_ADDRESS", "use --address"),
    ("MINIO_CONSOLE_ADDRESS", "use --console-address"),
    ("MINIO_API_CORS_", "use --cors-origins"),
    ("MINIO_REGION", "use s3.region"),
    ("MINIO_SITE_REGION", "use s3.region"),
    ("MINIO_VOLUMES", "pass the directories as arguments"),
];

/// Applies the variables that configure the S3 port.
pub(super) fn apply_variables(config: &mut NodeConfig) -> Result<()> {
    let value = |name: &str| std::env::var(name).unwrap_or_default();
    if config.s3.domains.is_empty() {
        config.s3.domains = domains(config, &value(DOMAIN), &value(SERVER_URL));
    }
    match value(METRICS_AUTH).trim().to_ascii_lowercase().as_str() {
        "" => {}
        "jwt" => config.s3.public_metrics = false,
        "public" => config.s3.public_metrics = true,
        _ => bail!("{METRICS_AUTH} must be jwt or public"),
    }
    Ok(())
}

/// The domains in `list`, and the server's own host names below them, which must not be read as buckets.
fn domains(config: &NodeConfig, list: &str, server_url: &str) -> Vec<String> {
    let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let addresses = config.meta.peers.iter().chain(&config.internal.advertise);
    let own: Vec<_> = addresses
        .chain([&config.s3.listen, &host_name])
        .map(String::as_str)
        .chain([server_url])
        .map(normalize_domain)
        .filter(|host| host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)))
        .collect();
    let mut domains = Vec::new();
    for domain in list.split(',').map(normalize_domain).filter(|domain| !domain.is_empty()) {
        let suffix = format!(".{domain}");
        domains.extend(own.iter().filter(|host| host.ends_with(&suffix)).cloned());
        // MinIO reserves the first bucket name, and the second is too short for one.
        domains.extend([format!("minio{suffix}"), format!("s3{suffix}"), domain]);
    }
    let websites = &config.s3.website_domains;
    domains.retain(|domain| websites.iter().all(|website| normalize_domain(website) != *domain));
    domains
}

/// Logs only the names, because the values may be secrets.
pub(super) fn warn_of_ignored_variables() {
    let used = [&RootKey::variables()[..], &[DOMAIN, SERVER_URL, METRICS_AUTH][..]].concat();
    let names = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    // The node reports on these itself.
    let names = names.filter(|name| !name.starts_with("MINIO_NOTIFY_") && name != DEFAULT_BUCKETS);
    for name in names.filter(|name| name.starts_with("MINIO_")).collect::<BTreeSet<_>>() {
        if !used.contains(&name.strip_suffix("_FILE").unwrap_or(&name)) {
            let hint = HINTS.iter().find(|(prefix, _)| name.starts_with(prefix));
            let hint = hint.map(|(_, hint)| format!("; {hint}")).unwrap_or_default();
            tracing::warn!("{} is ignored{hint}", name.escape_debug());
        }
    }
}
