//! The list of peers and the shared secret.

use super::{MetaSection, paths, secrets};
use anyhow::{Context, Result, ensure};
use ashlar_host::Disk;
use std::net::Ipv6Addr;

const DEFAULT_PORT: u16 = 7400;
const PEERS_MAX: usize = 1024;
const SECRET_CHARS_MIN: usize = 16;

impl MetaSection {
    /// The peers as `HOST:PORT`, sorted and without duplicates.
    pub fn peer_addresses(&self) -> Result<Vec<String>> {
        let mut all = Vec::new();
        for entry in
            self.peers.iter().flat_map(|list| list.split(',')).flat_map(str::split_whitespace)
        {
            let invalid = || format!("invalid peer {entry:?}");
            for peer in paths::expand_ranges(entry).with_context(invalid)? {
                let address = address(&peer).context(
                    "write HOST or HOST:PORT with a port from 1 to 65535, and no scheme or path",
                );
                all.push(address.with_context(invalid)?);
            }
            ensure!(
                all.len() <= PEERS_MAX,
                "there are more than {PEERS_MAX} peers: list fewer, and start the other nodes with --advertise"
            );
        }
        ensure!(
            self.peers.is_empty() || !all.is_empty(),
            "the list of peers is blank: name the nodes, or remove the setting to run a single node"
        );
        all.sort();
        all.dedup();
        Ok(all)
    }

    pub(crate) fn cluster_secret(&self, disk: &dyn Disk) -> Result<String> {
        let secret = match &self.secret_file {
            Some(file) => secrets::read(disk, file)?,
            None => secrets::from_env(disk, "ASHLAR_CLUSTER_SECRET")?.context(
                "peers are set, but no cluster secret is: pass --secret-file or set ASHLAR_CLUSTER_SECRET, with the same value on every node",
            )?,
        };
        let secret = secret.trim();
        ensure!(
            secret.chars().count() >= SECRET_CHARS_MIN,
            "the cluster secret has fewer than {SECRET_CHARS_MIN} characters: generate one with `openssl rand -hex 32`"
        );
        Ok(secret.to_owned())
    }
}

fn address(peer: &str) -> Option<String> {
    let (host, port) = match peer.rsplit_once(':').filter(|_| !peer.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok().filter(|&port| port != 0)?),
        None => (peer, DEFAULT_PORT),
    };
    let is_valid = match host.strip_prefix('[') {
        Some(rest) => !rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?.is_unspecified(),
        None => {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            (1..250).contains(&host.len()) && host.bytes().all(is_allowed) && host != "0.0.0.0"
        }
    };
    is_valid.then(|| format!("{}:{port}", host.to_ascii_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_normalised_or_rejected() {
        let parse = |text: &str| {
            MetaSection { peers: vec![text.to_owned()], ..MetaSection::default() }.peer_addresses()
        };
        let parsed = parse("N2, n{1...2} [::1],[::1]:9,\n").unwrap();
        assert_eq!(parsed, ["[::1]:7400", "[::1]:9", "n1:7400", "n2:7400"]);
        for bad in ["", "http://n1", "n1/data", "n1:", "n1:0", "n1:70000", "::1", "n{1", "0.0.0.0"]
        {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
