//! Wraps a node's key with the transit engine of Vault or OpenBao.

use crate::config::{MasterKeyConfig, secrets};
use crate::sealed::{Label, Origin, SealingKeys};
use anyhow::{Context, Result, anyhow, ensure};
use ashlar_crypto::Key;
use ashlar_host::Host;
use ashlar_outbound::{AddressGuard, Outbound, OutboundError};
use ashlar_s3::AccessRules;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::{HeaderMap, HeaderValue, Uri};
use serde_json::{Value, json};
use std::net::IpAddr;

const RESPONSE_BYTES_MAX: usize = 64 << 10;

pub(super) struct Vault<'a> {
    host: &'a Host,
    key: TransitKey<'a>,
    client: Outbound,
    headers: HeaderMap,
}

struct TransitKey<'a> {
    url: &'a str,
    server: &'a str,
    /// Includes any namespace.
    mount: &'a str,
    name: &'a str,
}

impl<'a> Vault<'a> {
    pub(super) fn of(host: &'a Host, settings: &'a MasterKeyConfig) -> Result<Option<Self>> {
        let Some(url) = &settings.vault_key else { return Ok(None) };
        let key = TransitKey::parse(url).context(
            "invalid Vault key: use https://HOST:PORT/v1/MOUNT/keys/NAME (plain HTTP is allowed only on loopback)",
        )?;
        let token = match &settings.vault_token_file {
            Some(path) => Some(secrets::read(&*host.disk, path)?),
            None => secrets::from_env(&*host.disk, "ASHLAR_VAULT_TOKEN")?,
        };
        let token = token
            .and_then(|token| HeaderValue::from_bytes(token.trim().as_bytes()).ok())
            .filter(|token| !token.is_empty());
        let mut headers = HeaderMap::new();
        headers.insert("x-vault-token", token.context("the Vault token is missing or malformed: set --vault-token-file (ASHLAR_VAULT_TOKEN_FILE)")?);
        // The operator chose the address, so it may be private.
        let networks = ["0.0.0.0/0", "::/0"].into_iter().filter_map(AccessRules::parse_proxy);
        let mut client =
            Outbound::new(host.clone(), AddressGuard::new(networks.collect(), Vec::new()));
        if let Some(path) = &settings.vault_ca_file {
            let trusting = host.disk.read(path).and_then(|pem| client.trusting(&pem));
            client =
                trusting.with_context(|| format!("cannot use {} for Vault", path.display()))?;
        }
        Ok(Some(Self { host, key, client, headers }))
    }

    /// Adds the key of `label`, if Vault has wrapped it and `keys` lacks it.
    pub(super) async fn fetch(&self, label: &Label, keys: &mut SealingKeys) -> Result<()> {
        if let Origin::Vault { ciphertext, .. } = &label.origin
            && !keys.has(&label.fingerprint)
        {
            let text =
                self.transit("decrypt", json!({ "ciphertext": ciphertext }), "plaintext").await?;
            let key = BASE64_STANDARD.decode(text).ok().and_then(|bytes| Key::from_bytes(&bytes));
            let key = key.filter(|key| key.fingerprint() == label.fingerprint);
            keys.add(key.context("Vault returned a different key")?);
        }
        Ok(())
    }

    /// Selects the key `in_use`, or a new one if there is none or the transit key has been rotated.
    pub(super) async fn select(&self, in_use: Option<Label>, keys: &mut SealingKeys) -> Result<()> {
        let key = Key::generate(|bytes| self.host.random.fill(bytes));
        let request = json!({ "plaintext": BASE64_STANDARD.encode(key.expose()) });
        let ciphertext = self.transit("encrypt", request, "ciphertext").await?;
        let new = Label {
            fingerprint: key.fingerprint(),
            origin: Origin::Vault { url: self.key.url.to_owned(), ciphertext },
        };
        let label = in_use.filter(|old| version(old) == version(&new)).unwrap_or(new);
        // Taking the key back from Vault proves that the next start can.
        self.fetch(&label, keys).await?;
        keys.select(label);
        Ok(())
    }

    /// Not every token is renewable, so a failure is no error.
    pub(super) async fn renew_token(&self) {
        if let Err(error) = self.post("auth/token/renew-self", &json!({})).await {
            tracing::debug!(%error, "the Vault token was not renewed");
        }
    }

    async fn transit(&self, operation: &str, request: Value, field: &str) -> Result<String> {
        let TransitKey { url, mount, name, .. } = self.key;
        let response = self.post(&format!("{mount}/{operation}/{name}"), &request).await;
        let response = response.map_err(|error| {
            anyhow!("cannot {operation} with the Vault key {url}: {error}; {}", remedy(&error))
        })?;
        let text = response["data"][field].as_str().unwrap_or_default();
        ensure!(!text.is_empty(), "{url} returned no {field}: check that it is a transit key");
        Ok(text.to_owned())
    }

    async fn post(&self, path: &str, request: &Value) -> Result<Value, OutboundError> {
        let (url, body) = (format!("{}/v1/{path}", self.key.server), request.to_string().into());
        let response =
            Box::pin(self.client.post(&url, &self.headers, body, RESPONSE_BYTES_MAX)).await?;
        Ok(serde_json::from_slice(&response).unwrap_or_default())
    }
}

impl<'a> TransitKey<'a> {
    fn parse(url: &'a str) -> Option<Self> {
        let uri: Uri = url.parse().ok().filter(|_| !url.contains(['@', '?', '#']))?;
        let host = uri.host()?.trim_matches(['[', ']']);
        let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let is_private = uri.scheme_str()? == "https" || (uri.scheme_str()? == "http" && is_local);
        let (server, path) = url.trim_end_matches('/').split_once("/v1/")?;
        let (mount, name) = path.rsplit_once("/keys/")?;
        (is_private && !name.contains('/')).then_some(Self { url, server, mount, name })
    }
}

/// The transit key, and the `vault:vN` that begins its ciphertexts.
fn version(label: &Label) -> Option<(&str, Option<&str>)> {
    let Origin::Vault { url, ciphertext } = &label.origin else { return None };
    Some((url, ciphertext.rsplit_once(':').map(|(version, _)| version)))
}

fn remedy(error: &OutboundError) -> &'static str {
    let OutboundError::Status(status) = error else {
        return "check that Vault is reachable and that --vault-ca-file names its authority";
    };
    match status.as_u16() {
        400 => "check that this is the node's original transit key, and its min_decryption_version",
        403 => "check that the token is valid and may encrypt and decrypt with this key",
        404 => "check that the transit engine is enabled at this path",
        _ => "check that Vault is unsealed and that the address leads to its active node",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_never_crosses_the_network_unencrypted() {
        for (server, is_valid) in [
            ("https://vault.test:8200", true),
            ("http://[::1]:8200", true),
            ("http://vault.test", false),
            ("http://127.0.0.1.test", false),
            ("https://user:secret@vault.test", false),
            ("vault.test", false),
        ] {
            let url = format!("{server}/v1/team/transit/keys/k/");
            let parts = TransitKey::parse(&url).map(|key| (key.server, key.mount, key.name));
            assert_eq!(parts, is_valid.then_some((server, "team/transit", "k")));
        }
    }
}
