//! Creates a cluster of peers, and gives out each initial node ID once.

use super::protocol::{Enrol, InitialMember, NewNode};
use crate::config::{Founder, Founding, NodeConfig, RANGES_DEFAULT};
use crate::identity::{Identity, NodeDir, RootKey};
use anyhow::{Context, Result};
use ashlar_host::Host;
use ashlar_types::{ClusterId, NodeId, Profile, Role};
use ashlar_wire::{Authority, Credentials, KeyPem, certificate_time};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const FILE: &str = "formation.json";

/// Complements `founding.toml` on the initial members.
#[derive(Serialize, Deserialize)]
pub(crate) struct Formation {
    pub(crate) voters: Vec<NodeId>,
    /// Only on the node that created the cluster: the ticket that has claimed each address.
    claims: Option<BTreeMap<String, String>>,
}

impl Formation {
    pub(crate) fn load(dir: &NodeDir) -> Result<Option<Self>> {
        let parsed = dir.read_text(FILE)?.map(|text| serde_json::from_str(&text));
        parsed.transpose().with_context(|| dir.damaged(FILE))
    }

    fn save(&self, dir: &NodeDir) -> Result<()> {
        dir.write_private(FILE, &serde_json::to_string(self)?)
    }
}

/// Makes this node, at `address`, the first member of a new cluster. No peer learns of it before the identity is stored.
pub(super) fn create(
    host: &Host,
    dir: &NodeDir,
    address: &str,
    nodes: BTreeMap<String, NewNode>,
    replicas: usize,
) -> Result<RootKey> {
    let mut names = BTreeSet::new();
    let founder = |(id, (address, NewNode { mut name, zone, roles, .. }))| {
        while !names.insert(name.clone()) {
            name = format!("{name}-{id}");
        }
        Founder { id, name, zone, address, roles }
    };
    let nodes: Vec<Founder> = (1_u64..).zip(nodes).map(founder).collect();
    let own =
        nodes.iter().find(|node| node.address == address).context("this node is not a peer")?.id();
    let (cluster, root_key) =
        (ClusterId(host.random.next_u128()), RootKey::from_env_or_random(host)?);
    let authority = Authority::create()?;
    dir.set_authority(&authority)?;
    dir.set_credentials(&authority.issue(&own.to_string())?)?;
    dir.set_root_key(&root_key)?;
    let claims = Some([(address.to_owned(), ticket(host, dir)?)].into());
    Formation { voters: voters(&nodes, replicas), claims }.save(dir)?;
    dir.set_founding(&Founding { cluster: cluster.to_string(), nodes, ranges: RANGES_DEFAULT })?;
    dir.set_identity(&Identity::new(cluster, own))?;
    Ok(root_key)
}

/// The configured number of voters, or the one for the expected profile.
pub(super) fn replicas(config: &NodeConfig, nodes: &BTreeMap<String, NewNode>) -> Result<usize> {
    let data_nodes = nodes.values().filter(|node| node.roles.contains(&Role::Data)).count();
    Ok(match config.meta.replicas {
        0 => ashlar_placement::voters_for(config.profile()?.unwrap_or(Profile::RS_4_2), data_nodes),
        configured => configured,
    })
}

/// An odd number of metadata nodes, at most `replicas`, spread over the zones.
fn voters(nodes: &[Founder], replicas: usize) -> Vec<NodeId> {
    let (mut in_zone, mut ranked) = (BTreeMap::new(), BTreeSet::new());
    for node in nodes.iter().filter(|node| node.roles.contains(&Role::Meta)) {
        let rank = in_zone.entry(&node.zone).or_insert(0);
        *rank += 1;
        ranked.insert((*rank, node.id()));
    }
    let count = replicas.min(ranked.len().saturating_sub(1) | 1);
    ranked.into_iter().take(count).map(|(_, id)| id).collect()
}

/// The ticket of this node directory, created on first use.
pub(super) fn ticket(host: &Host, dir: &NodeDir) -> Result<String> {
    if let Some(ticket) = dir.read_text("ticket")? {
        return Ok(ticket);
    }
    let ticket = format!("{:032x}", host.random.next_u128());
    dir.write_private("ticket", &ticket)?;
    Ok(ticket)
}

/// Grants the initial ID for the caller's address, unless another directory has claimed it and may have voted with it.
/// Calls must not overlap.
pub(super) fn claim(dir: &NodeDir, request: &Enrol) -> Result<Option<InitialMember>> {
    let (Some(mut formation), Some(founding)) = (Formation::load(dir)?, dir.founding()?) else {
        return Ok(None);
    };
    let founder = founding.nodes.iter().find(|node| node.address == request.address);
    let (Some(claims), Some(founder)) = (&mut formation.claims, founder) else { return Ok(None) };
    if *claims.entry(request.address.clone()).or_insert_with(|| request.ticket.clone())
        != request.ticket
    {
        return Ok(None);
    }
    let authority = dir.authority()?.context("tls/ca.key is missing")?;
    let signed = authority.sign(&request.csr_pem, &founder.id().to_string())?;
    formation.save(dir)?;
    Ok(Some(InitialMember {
        node: founder.id(),
        voters: formation.voters,
        root_key: dir.root_key()?.context("root.json is missing")?,
        certificate_pem: authority.renew(&signed, certificate_time())?.0,
        authority_pem: authority.certificate_pem().to_owned(),
        authority_key: founder
            .roles
            .contains(&Role::Meta)
            .then(|| authority.key().reveal().to_owned()),
        founding,
    }))
}

/// Stores a granted claim. The identity comes last, so a crash leads to the same claim again.
pub(super) fn accept(dir: &NodeDir, member: InitialMember, key: KeyPem) -> Result<()> {
    let InitialMember { authority_pem, certificate_pem, .. } = member;
    if let Some(key) = member.authority_key {
        dir.set_authority(&Authority::load(authority_pem.clone(), KeyPem::new(key))?)?;
    }
    dir.set_credentials(&Credentials { authority_pem, certificate_pem, key })?;
    dir.set_root_key(&member.root_key)?;
    Formation { voters: member.voters, claims: None }.save(dir)?;
    dir.set_founding(&member.founding)?;
    dir.set_identity(&Identity::new(member.founding.cluster.parse()?, member.node))
}

/// Removes what an interrupted [`create`] or [`accept`] left in a directory without an identity.
pub(super) fn discard(host: &Host, dir: &NodeDir) -> Result<()> {
    for path in ["tls/ca.key", "founding.toml", FILE].map(|name| dir.path(name)) {
        if host.disk.exists(&path) {
            host.disk
                .remove_file(&path)
                .with_context(|| format!("cannot remove {}", path.display()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_initial_id_goes_to_one_directory_and_voters_span_the_zones() {
        let (host, place) = (Host::real(), tempfile::tempdir().unwrap());
        let dir = NodeDir::open(&host, place.path()).unwrap();
        let nodes = [("a", "x"), ("b", "x"), ("c", "y"), ("d", "z")].map(|(address, zone)| {
            let (name, zone) = ("host".to_owned(), zone.to_owned());
            (
                address.to_owned(),
                NewNode {
                    name,
                    zone,
                    roles: vec![Role::Meta],
                    peers: Vec::new(),
                    veto: None,
                    creation: crate::peers::protocol::Creation::Allowed,
                },
            )
        });
        create(&host, &dir, "a", nodes.into(), 5).unwrap();
        assert_eq!(Formation::load(&dir).unwrap().unwrap().voters, [1, 3, 4].map(NodeId));
        let granted = [("b", "1"), ("b", "1"), ("b", "wiped"), ("a", "2"), ("e", "3")].map(
            |(address, ticket)| {
                let csr_pem = ashlar_wire::signing_request().unwrap().1;
                let request = Enrol {
                    address: address.to_owned(),
                    ticket: ticket.to_owned(),
                    csr_pem,
                    has_external_key: false,
                };
                claim(&dir, &request).unwrap().map(|member| member.node.0)
            },
        );
        assert_eq!(granted, [Some(2), Some(2), None, None, None]);
    }
}
