//! Loads the node's identity, or obtains one by creating or joining a cluster.

use crate::config::{Founder, Founding, NodeConfig, RANGES_DEFAULT};
use crate::identity::{Identity, NodeDir, RootKey};
use crate::member::{certificates, membership};
use anyhow::{Context, Result, bail};
use ashlar_host::Host;
use ashlar_types::{ClusterId, Role};
use ashlar_wire::{Authority, Security};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The node's identity for this run, and its credentials.
pub(super) struct Enrolled {
    pub(super) identity: Identity,
    pub(super) founding: Option<Founding>,
    pub(super) seeds: Vec<String>,
    pub(super) security: Security,
    pub(super) certificate: Option<Arc<ashlar_wire::CurrentCertificate>>,
    pub(super) root_key: RootKey,
    pub(super) root_key_rotated_ms: u64,
    pub(super) new_root_key: bool,
    pub(super) authority: Option<Authority>,
}

pub(super) async fn enroll(
    host: &Host,
    config: &NodeConfig,
    dir: &NodeDir,
    address: &str,
) -> Result<Enrolled> {
    let mut new_root_key = false;
    let known = dir.identity()?;
    let is_joining = known.is_none() && config.join.is_some();
    let supplied_key =
        if is_joining || dir.root_key()?.is_some() { None } else { RootKey::from_env()? };
    let founding = match (&config.founding, dir.founding()?) {
        (Some(list), _) => Some(list.clone()),
        (None, Some(list)) => Some(list),
        (None, None) if known.is_none() && config.join.is_none() => {
            Some(found_alone(host, config, dir, address)?)
        }
        (None, None) => None,
    };
    let identity = match known {
        Some(identity) => {
            check_cluster(&identity, founding.as_ref(), config)?;
            identity
        }
        None => match &founding {
            Some(list) => founder_identity(list, config)?,
            None => {
                let joined = membership::join(host, config, dir, address).await?;
                dir.set_seeds(&joined.seeds)?;
                joined.identity
            }
        },
    };
    let root_key = match dir.root_key()? {
        Some(key) => {
            key.warn_of_problems(&dir.path("root.json"));
            key
        }
        None => {
            new_root_key = true;
            let key = first_root_key(host, supplied_key, founding.as_ref(), dir.members()?.len())?;
            dir.set_root_key(&key)?;
            key
        }
    };
    let (security, certificate) =
        config.internal.tls.then(|| certificates::load(dir)).transpose()?.unzip();
    let (security, authority) = (security.unwrap_or(Security::Plain), dir.authority()?);
    // Only now: a start that failed above must not leave an identity that exempts the next one from the checks.
    let identity = dir.boot(identity)?;
    dir.set_address(address)?;
    let founders = founding.as_ref().map_or(&[][..], |list| &list.nodes[..]);
    let founders = founders.iter().filter(|node| node.roles.contains(&Role::Meta));
    // All initial members may have been replaced since.
    let mut seeds: BTreeSet<String> = founders.map(|node| node.address.clone()).collect();
    seeds.extend(dir.seeds()?);
    seeds.extend(dir.members()?.into_values());
    if founding.as_ref().is_some_and(|list| list.nodes.len() == 1) {
        // The address may have changed since the bootstrap.
        seeds.insert(address.to_owned());
    }
    let seeds = seeds.into_iter().collect();
    Ok(Enrolled {
        identity,
        founding,
        seeds,
        security,
        certificate,
        root_key,
        root_key_rotated_ms: dir.root_key_rotated_ms()?,
        new_root_key,
        authority,
    })
}

/// The root key of a node that has none stored. All nodes share one key, so it is generated only by
/// a node that bootstraps alone, and only if no other has joined. `told` is the operator's key, and
/// `members` the last known number of members.
fn first_root_key(
    host: &Host,
    told: Option<RootKey>,
    founding: Option<&Founding>,
    members: usize,
) -> Result<RootKey> {
    let is_alone = founding.is_some_and(|list| list.nodes.len() == 1) && members <= 1;
    let made = || is_alone.then(|| RootKey::generate(host));
    told.or_else(made).context(
        "this node has no root key, and all nodes need the same one: set ASHLAR_ROOT_ACCESS_KEY and ASHLAR_ROOT_SECRET_KEY, or copy root.json from another member's node directory",
    )
}

/// Bootstraps a single-node cluster: its authority, certificate and list of initial members. Each
/// is durable before the next.
fn found_alone(host: &Host, config: &NodeConfig, dir: &NodeDir, address: &str) -> Result<Founding> {
    if !config.has(Role::Meta) {
        bail!(
            "this node belongs to no cluster: add [join] to join one, or the role meta to create one"
        );
    }
    let authority = Authority::create()?;
    dir.set_authority(&authority)?;
    dir.set_credentials(&authority.issue("node-1")?)?;
    let founding = Founding {
        cluster: ClusterId(host.random.next_u128()).to_string(),
        nodes: vec![Founder {
            id: 1,
            name: config.name(),
            zone: config.zone.clone(),
            address: address.to_owned(),
            roles: config.roles.clone(),
        }],
        ranges: RANGES_DEFAULT,
    };
    dir.set_founding(&founding)?;
    Ok(founding)
}

fn check_cluster(
    identity: &Identity,
    founding: Option<&Founding>,
    config: &NodeConfig,
) -> Result<()> {
    let Some(list) = founding else { return Ok(()) };
    // Some programs write hexadecimal digits in upper case.
    let named: ClusterId = list.cluster.parse().context("founding.cluster")?;
    if named != identity.cluster {
        bail!(
            "{} belongs to cluster {}, but founding.cluster is {named}: mount the right disk or correct the configuration",
            config.dir.display(),
            identity.cluster
        );
    }
    Ok(())
}

pub(super) fn founder_identity(list: &Founding, config: &NodeConfig) -> Result<Identity> {
    let cluster = list.cluster.parse().context("founding.cluster")?;
    let own = list.nodes.iter().find(|node| node.name == config.name());
    let own = own.with_context(|| {
        format!(
            "founding.nodes has no node named '{}': set `name` to one of the listed names",
            config.name()
        )
    })?;
    Ok(Identity::new(cluster, own.id()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::NodeId;
    use std::path::Path;

    /// The node directory has the cluster id in lower case.
    #[test]
    fn l1_a_founder_starts_again_also_where_its_list_has_the_cluster_in_capitals() {
        let identity = Identity::new(ClusterId(0xabcd), NodeId(1));
        let config = NodeConfig::on_disks(Path::new("/disk"), &[]);
        let check = |cluster: String| {
            let list = Founding { cluster, nodes: Vec::new(), ranges: RANGES_DEFAULT };
            check_cluster(&identity, Some(&list), &config)
        };
        check(ClusterId(0xabcd).to_string().to_uppercase()).expect("it is the same cluster");
        let refused = check(ClusterId(7).to_string()).expect_err("it is another one").to_string();
        assert!(refused.contains("belongs to cluster"), "{refused}");
    }

    #[tokio::test]
    async fn l1_only_who_founds_a_cluster_alone_makes_its_root_key() {
        let (host, ranges) = (Host::real(), RANGES_DEFAULT);
        let founder = |id: u64| Founder {
            id,
            name: format!("node-{id}"),
            zone: String::new(),
            address: String::new(),
            roles: vec![Role::Meta],
        };
        let list = |count| Founding {
            cluster: String::new(),
            nodes: (1..=count).map(founder).collect(),
            ranges,
        };
        for members in [0, 1] {
            first_root_key(&host, None, Some(&list(1)), members).expect("it is alone");
        }
        let told = RootKey::generate(&host);
        // Nodes that have lost the key: one of three initial members, a node that joined, and one
        // that others joined.
        for (founding, members) in [(Some(list(3)), 0), (None, 3), (Some(list(1)), 3)] {
            let made = |told| first_root_key(&host, told, founding.as_ref(), members);
            let refused = made(None).expect_err("it is not");
            assert!(refused.to_string().contains("root.json"), "{refused}");
            let key = made(Some(told.clone()));
            assert_eq!(key.expect("an operator has said it"), told);
        }
    }
}
