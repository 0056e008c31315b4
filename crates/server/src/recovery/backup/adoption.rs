//! Recreates the identity of a node that has lost its node directory but not its data disks.
//!
//! The backup has the cluster map. The disks record their owner, and may have a newer map
//! ([`crate::member::kept_map`]). From these the machine gets the node's id, a certificate and the
//! other nodes' addresses. It is then like a node that has lost only its metadata
//! (`docs/adr/0009`): one node gets the backup ([`crate::recovery::backup::restore`]), and the
//! others resync from it.
//!
//! The original node may still be running. The adoption is refused while it responds. If it returns
//! later, it is a stale image ([`Identity::anew`]) whose metadata belongs to an earlier restore
//! generation (`docs/adr/0024`).

use crate::config::NodeConfig;
use crate::external_key::{self, conversion};
use crate::identity::{Identity, NodeDir, RootKey};
use crate::member::address_book::addresses_of;
use crate::member::kept_map;
use crate::operator;
use crate::recovery::backup::{Manifest, nobody_answers};
use crate::sealed::PENDING_TLS;
use anyhow::{Context, Result, bail, ensure};
use ashlar_host::Host;
use ashlar_meta::{founded_mark, read_saved_map};
use ashlar_node::held_disk;
use ashlar_types::{ClusterMap, Disk, DiskId, Node, Role};
use ashlar_wire::Authority;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The operator's input.
#[derive(Debug, Clone)]
pub struct Adoption {
    /// The backup. Only its manifest and the root's file are needed.
    pub backup: PathBuf,
    /// The node: node-3, or its name.
    pub node: String,
    /// A directory with copies of `root.json`, `tls/ca.pem` and `tls/ca.key` from the node that
    /// bootstrapped the cluster.
    pub keys: PathBuf,
    /// Generate the keys of which there are no copies, and store them in `keys`.
    pub new_keys: bool,
    /// The address of the node that gets the backup, if that has changed.
    pub seed: Option<String>,
}

/// The result of an adoption.
#[derive(Debug)]
pub struct Adopted {
    /// The node's new identity.
    pub identity: Identity,
    /// The node's disk in each directory. `None` if there is none, in which case the next start
    /// formats a new one.
    pub disks: BTreeMap<PathBuf, Option<DiskId>>,
    /// The node's disks that were not found.
    pub missing: Vec<DiskId>,
}

/// Gives the configured machine the identity of a node in a backup. Repeating it only raises the
/// incarnation.
pub async fn adopt(host: &Host, config: &NodeConfig, wish: &Adoption) -> Result<Adopted> {
    let manifest = Manifest::read(&*host.disk, &wish.backup)?;
    let now_ms = host.clock.wall_ms();
    ensure!(
        now_ms >= manifest.saved_ms,
        "this machine's clock is earlier than the time of the backup: set the clock first"
    );
    let (files, from) = (host.disk.clone(), wish.backup.clone());
    let map = host.tasks.run_blocking(move || read_saved_map(&*files, &from)).await?;
    // The node may have joined after the backup.
    let newest = kept_map::newest(host, config, map.cluster).await;
    let map = newest.filter(|newest| newest.epoch > map.epoch).map_or(map, Arc::new);
    let node = node_named(&map, &wish.node)?;
    nobody_answers(host, &BTreeMap::from([(node.id, node.address.clone())])).await?;
    let config = &Box::pin(unlocked(host, config, &wish.keys)).await?;
    let keys = Keys::of(host, config, wish)?;

    // The lock refuses a running node.
    let dir = NodeDir::open(host, &config.dir)?.with_keys_of(config);
    let mut identity = Identity::anew(map.cluster, node.id, now_ms);
    check_vacant(host, config, &dir, &identity)?;
    if let Some(known) = dir.identity()? {
        // The clock may have been ahead at an earlier adoption.
        identity.incarnation = identity.incarnation.max(known.incarnation);
    }
    let disks = disks_of(host, config, &identity)?;
    keys.give(&dir, config, &identity)?;
    dir.set_members(&addresses_of(&map))?;
    if let Some(seed) = &wish.seed {
        dir.set_seeds(std::slice::from_ref(seed))?;
    }
    let mut known = dir.known_disks()?;
    known.extend(disks.iter().filter_map(|(place, held)| Some((place.clone(), (*held)?))));
    dir.set_known_disks(&known)?;
    // Without the mark, an initial member that has no metadata would bootstrap an empty cluster.
    let mark = founded_mark(&config.meta_dir());
    let marked = host.disk.replace(&mark, b"");
    marked.with_context(|| format!("cannot write {}", mark.display()))?;
    dir.set_identity(&identity)?;
    crate::copies::declare_current(host, config).await?;

    let is_here = |disk: &Disk| disks.values().any(|held| *held == Some(disk.id));
    let own = map.disks.values().filter(|disk| disk.node == node.id && disk.state.is_read());
    let missing = own.filter(|disk| !is_here(disk)).map(|disk| disk.id).collect();
    Ok(Adopted { identity, disks, missing })
}

/// The external key must open the saved keys, but not the node's own: those are replaced, and their key may be lost.
async fn unlocked(host: &Host, config: &NodeConfig, saved: &Path) -> Result<NodeConfig> {
    let mut config = config.clone();
    let settings = &mut config.meta.master_key;
    settings.read_environment();
    if !settings.is_unset() {
        let stored = conversion::read(host, saved.to_owned()).await?.into_iter();
        let files = stored
            .filter_map(|(name, bytes)| Some((name, String::from_utf8(bytes).ok()?)))
            .collect();
        settings.keys = external_key::for_writing(host, settings, &files, &[]).await?;
    }
    Ok(config)
}

fn node_named<'a>(map: &'a ClusterMap, name: &str) -> Result<&'a Node> {
    operator::node_named(map, name)?.with_context(|| {
        let named = |node: &Node| format!("{} ({})", node.id, node.name);
        let all: Vec<String> = map.nodes.values().map(named).collect();
        format!("the backup has no node '{name}': it has {}", all.join(", "))
    })
}

/// Refuses to overwrite a directory whose contents may still be needed.
fn check_vacant(host: &Host, config: &NodeConfig, dir: &NodeDir, wanted: &Identity) -> Result<()> {
    let meta = config.meta_dir();
    let at = || format!("cannot list {}", meta.display());
    if host.disk.exists(&meta) && !host.disk.list(&meta).with_context(at)?.is_empty() {
        bail!("{} holds metadata: move it away first", meta.display());
    }
    let other = dir.identity()?;
    let other = other.filter(|known| (known.cluster, known.node) != (wanted.cluster, wanted.node));
    if let Some(known) = other {
        bail!(
            "{} belongs to {} of cluster {}: specify another directory",
            config.dir.display(),
            known.node(),
            known.cluster
        );
    }
    Ok(())
}

/// The disks in the configured directories. Refuses a disk of another node.
fn disks_of(
    host: &Host,
    config: &NodeConfig,
    identity: &Identity,
) -> Result<BTreeMap<PathBuf, Option<DiskId>>> {
    let mut disks = BTreeMap::new();
    for place in config.data.disks.iter().filter(|_| config.has(Role::Data)) {
        let held = held_disk(&*host.disk, place, identity.cluster, identity.node())?;
        disks.insert(place.clone(), held);
    }
    Ok(disks)
}

/// The cluster's shared secrets, which a backup does not contain.
struct Keys {
    root: RootKey,
    rotated_ms: u64,
    /// `None` if the internal port has no TLS.
    authority: Option<Authority>,
}

impl Keys {
    /// Reads the keys from the operator's directory, after generating them there if requested.
    fn of(host: &Host, config: &NodeConfig, wish: &Adoption) -> Result<Self> {
        let tls = config.internal.tls;
        if wish.new_keys {
            Self::make(host, &wish.keys, config)?;
        }
        let place = NodeDir::beside(host, &wish.keys).with_keys_of(config);
        let lacks = |what: &str| {
            format!(
                "{} has no {what}: copy root.json, tls/ca.pem and tls/ca.key there from the node that created the cluster, or use --new-keys if they are lost",
                wish.keys.display()
            )
        };
        let root = place.root_key()?.with_context(|| lacks("root.json"))?;
        let authority = match tls {
            true => Some(place.authority()?.with_context(|| lacks("tls/ca.key"))?),
            false => None,
        };
        Ok(Self { root, rotated_ms: place.root_key_rotated_ms()?, authority })
    }

    /// Generates only the missing keys, so that clients keep their root key if only the authority
    /// is lost.
    fn make(host: &Host, place: &Path, config: &NodeConfig) -> Result<()> {
        let dir = NodeDir::open(host, place)?.with_keys_of(config);
        let lacks_root = dir.root_key()?.is_none();
        let lacks_authority = config.internal.tls && dir.authority()?.is_none();
        ensure!(
            lacks_root || lacks_authority,
            "{} has keys already, and all nodes need the same ones: omit --new-keys",
            place.display()
        );
        if lacks_authority {
            dir.set_authority(&Authority::create()?)?;
        }
        if lacks_root {
            dir.set_rotated_root_key(RootKey::from_env_or_random(host)?, host.clock.wall_ms())?;
        }
        Ok(())
    }

    /// Installs the keys. A metadata node also gets the authority's key, so that other nodes can
    /// join through it.
    fn give(&self, dir: &NodeDir, config: &NodeConfig, to: &Identity) -> Result<()> {
        if let Some(authority) = &self.authority {
            // No earlier secret may remain: it would override these, or need a lost external key.
            dir.write_private(PENDING_TLS, "")?;
            if config.has(Role::Meta) || !matches!(dir.read_text("tls/ca.key"), Ok(None)) {
                dir.set_authority(authority)?;
            }
            dir.set_credentials(&authority.issue(&to.node().to_string())?)?;
        }
        dir.set_rotated_root_key(self.root.clone(), self.rotated_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::SimDisk;
    use ashlar_types::{ClusterId, NodeId};

    #[tokio::test]
    async fn all_machines_get_certificates_of_one_authority_and_no_second_one_is_made() {
        let host = Host::real().with_disk(Arc::new(SimDisk::new()));
        let config = NodeConfig::on_disks(Path::new("/disk"), &[]);
        let keys = |new_keys| {
            let (backup, node, keys) = (PathBuf::new(), String::new(), "/keys".into());
            Keys::of(&host, &config, &Adoption { backup, node, keys, new_keys, seed: None })
        };
        let refused = |new_keys| keys(new_keys).err().expect("refused").to_string();
        assert!(refused(false).contains("has no root.json"));
        let made = keys(true).expect("made");
        assert!(refused(true).contains("has keys already"));
        let found = keys(false).expect("as they were left");
        assert_eq!(found.root, made.root);

        let dir = NodeDir::open(&host, &config.dir).expect("opens");
        let identity = Identity::anew(ClusterId(7), NodeId(3), 1);
        found.give(&dir, &config, &identity).expect("written");
        dir.security(true).expect("it can speak to the others");
        let mark = |authority: Option<Authority>| {
            authority.expect("it holds metadata").fingerprint().expect("hashes")
        };
        assert_eq!(mark(dir.authority().expect("reads")), mark(made.authority));
    }

    /// Not every node has the authority's key, so the root key can survive without it.
    #[tokio::test]
    async fn a_key_that_is_left_stays_where_the_other_one_is_made_anew() {
        let host = Host::real().with_disk(Arc::new(SimDisk::new()));
        let (place, left) = (Path::new("/keys"), RootKey::generate(&host));
        NodeDir::open(&host, place).expect("opens").set_root_key(&left).expect("kept");
        Keys::make(&host, place, &NodeConfig::on_disks(place, &[])).expect("the authority is lost");
        let dir = NodeDir::beside(&host, place);
        assert_eq!(dir.root_key().expect("reads"), Some(left));
        assert!(dir.authority().expect("reads").is_some());
    }
}
