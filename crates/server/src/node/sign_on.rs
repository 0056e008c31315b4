//! Builds the identity providers from the configuration and the files that it names.

use super::outbound;
use crate::config::{NodeConfig, SignOnConfig, paths, secrets};
use anyhow::{Context, Result, ensure};
use ashlar_host::Host;
use ashlar_iam::sign_on::{Ldap, LdapSettings, OidcSettings, OpenId, SignOn};
use ashlar_outbound::Outbound;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

const SESSION_SECONDS: RangeInclusive<u64> = 15 * 60..=7 * 24 * 3600;

pub(super) fn providers(host: &Host, config: &NodeConfig) -> Result<Arc<SignOn>> {
    let SignOnConfig { session_seconds, oidc, ldap } = config.s3.sign_on.clone();
    ensure!(
        SESSION_SECONDS.contains(&session_seconds),
        "s3.sign_on.session_seconds is {session_seconds}: use 15 minutes to 7 days"
    );
    let oidc =
        oidc.map(|settings| open_id(host, config, *settings).context("in [s3.sign_on.oidc]"));
    let ldap =
        ldap.map(|settings| directory(host, config, *settings).context("in [s3.sign_on.ldap]"));
    Ok(Arc::new(SignOn::new(oidc.transpose()?, ldap.transpose()?, session_seconds.try_into()?)))
}

fn open_id(host: &Host, config: &NodeConfig, settings: OidcSettings) -> Result<OpenId> {
    let client = match settings.issuer.starts_with("https:") {
        true => outbound::for_operator(host, config),
        false => outbound::client(host, config)?,
    };
    let client = trusting(host, client, settings.ca_file.as_deref())?;
    let secret =
        secret(host, settings.client_secret_file.as_deref()).context("client_secret_file")?;
    Ok(OpenId::new(host, settings, secret, client)?)
}

fn directory(host: &Host, config: &NodeConfig, settings: LdapSettings) -> Result<Ldap> {
    let client = trusting(host, outbound::for_operator(host, config), settings.ca_file.as_deref())?;
    let password =
        secret(host, settings.bind_password_file.as_deref()).context("bind_password_file")?;
    Ok(Ldap::new(host, settings, password, client)?)
}

fn trusting(host: &Host, client: Outbound, path: Option<&Path>) -> Result<Outbound> {
    let Some(path) = path else { return Ok(client) };
    let pem = host.disk.read(&paths::expand_one(&*host.disk, path).context("ca_file")?);
    pem.and_then(|pem| client.trusting(&pem))
        .with_context(|| format!("cannot use ca_file {}", path.display()))
}

fn secret(host: &Host, path: Option<&Path>) -> Result<Option<String>> {
    let Some(path) = path else { return Ok(None) };
    let secret = secrets::read(&*host.disk, &paths::expand_one(&*host.disk, path)?)?;
    ensure!(!secret.is_empty(), "{} is empty", path.display());
    Ok(Some(secret))
}
