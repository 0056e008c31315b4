//! Configures the client for requests that leave the cluster.

use crate::config::{AdminConfig, InternalConfig, NodeConfig};
use anyhow::{Context, Result};
use ashlar_flow::notify::NewOutbound;
use ashlar_host::Host;
use ashlar_outbound::{AddressGuard, Outbound};
use ashlar_s3::AccessRules;
use std::sync::Arc;

pub(super) fn client(host: &Host, config: &NodeConfig) -> Result<Outbound> {
    let allowed = config.s3.outbound_allow.iter().filter_map(|text| AccessRules::parse_proxy(text));
    let guard = AddressGuard::new(allowed.collect(), cluster_ports(config));
    with_ca_file(host, config, Outbound::new(host.clone(), guard))
}

/// Each notification target gets its own client, so that a slow one takes no connections from the others.
pub(super) fn for_targets(host: &Host, config: &NodeConfig) -> NewOutbound {
    let (host, config) = (host.clone(), config.clone());
    Arc::new(move |is_operator| match is_operator {
        true => with_ca_file(&host, &config, for_operator(&host, &config)),
        false => client(&host, &config),
    })
}

fn with_ca_file(host: &Host, config: &NodeConfig, outbound: Outbound) -> Result<Outbound> {
    let Some(path) = &config.s3.outbound_ca_file else { return Ok(outbound) };
    let trusting = host.disk.read(path).and_then(|pem| outbound.trusting(&pem));
    trusting.with_context(|| format!("cannot use s3.outbound_ca_file {}", path.display()))
}

/// A client for servers that the operator has chosen, which may have private addresses.
pub(super) fn for_operator(host: &Host, config: &NodeConfig) -> Outbound {
    Outbound::new(host.clone(), operator_guard(config))
}

pub(super) fn operator_guard(config: &NodeConfig) -> AddressGuard {
    let everywhere = ["0.0.0.0/0", "::/0"].into_iter().filter_map(AccessRules::parse_proxy);
    AddressGuard::new(everywhere.collect(), cluster_ports(config))
}

/// This node's internal and admin ports, and the defaults, which other nodes may use.
fn cluster_ports(config: &NodeConfig) -> Vec<u16> {
    let defaults = [InternalConfig::default().listen, AdminConfig::default().listen];
    let own = [&config.internal.listen, &config.admin.listen]
        .into_iter()
        .chain(&config.internal.advertise);
    own.chain(&defaults).filter_map(|address| address.rsplit_once(':')?.1.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::MemoryNetwork;
    use ashlar_outbound::OutboundError;

    #[tokio::test]
    async fn a_tenant_target_reaches_only_allowed_networks_and_no_target_reaches_the_cluster() {
        let host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 16)));
        let mut config: NodeConfig = toml::from_str("dir = '/node'").unwrap();
        config.s3.outbound_allow = vec!["10.1.0.0/16".to_owned()];
        let new_client = for_targets(&host, &config);
        for (url, allowed) in [
            ("http://10.1.0.1/", [true, true]),
            ("https://10.2.0.1/", [false, true]),
            ("https://[::ffff:127.0.0.1]/", [false, true]),
            ("https://169.254.169.254/", [false, false]),
            ("http://10.1.0.1:7400/", [false, false]),
        ] {
            for (is_operator, is_allowed) in [false, true].into_iter().zip(allowed) {
                let client = new_client(is_operator).unwrap();
                assert_eq!(client.check(&url.parse().unwrap()).await.is_ok(), is_allowed, "{url}");
                let is_refused =
                    matches!(client.get(url, 1).await, Err(OutboundError::Refused(..)));
                assert_eq!(is_refused, !is_allowed, "{url}");
            }
        }
    }
}
