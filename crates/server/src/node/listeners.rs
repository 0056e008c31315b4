//! Opens the node's ports and loads the certificate of the public ones.

use crate::config::NodeConfig;
use anyhow::{Context, Result, anyhow};
use ashlar_host::{Host, Listener};
use ashlar_types::Role;

pub(super) async fn listen(host: &Host, what: &str, address: &str) -> Result<Box<dyn Listener>> {
    host.network.listen(address).await.with_context(|| {
        format!("cannot listen on {address} for the {what} port (specify HOST:PORT with a local address and a free port)")
    })
}

pub(super) fn dialled_address(config: &NodeConfig, internal: &dyn Listener) -> Result<String> {
    match &config.internal.advertise {
        Some(address) => Ok(address.clone()),
        None => Ok(internal.local_addr()?.to_string()),
    }
}

pub(super) fn gateway_tls(
    host: &Host,
    config: &NodeConfig,
) -> Result<Option<ashlar_gateway::TlsConfig>> {
    if !config.has(Role::Gateway) {
        return Ok(None);
    }
    let (Some(cert), Some(key)) = (&config.s3.tls_cert, &config.s3.tls_key) else {
        return Ok(None);
    };
    let read = |path: &std::path::Path| {
        let bytes =
            host.disk.read(path).with_context(|| format!("cannot read {}", path.display()))?;
        String::from_utf8(bytes).with_context(|| format!("{} is not PEM", path.display()))
    };
    let tls = ashlar_gateway::TlsConfig { cert_pem: read(cert)?, key_pem: read(key)? };
    // The error's text already includes its cause.
    tls.check()
        .map_err(|error| anyhow!("cannot use {} and {}: {error}", cert.display(), key.display()))?;
    Ok(Some(tls))
}
