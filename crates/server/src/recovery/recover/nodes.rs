//! The nodes whose disks are on this machine.

use crate::config::{NodeConfig, layout};
use crate::copies::{self, Survey};
use crate::external_key::open_files;
use crate::member::address_book::addresses_of;
use crate::operator::Member;
use crate::sealed::MASTER_KEY_PREFIX;
use anyhow::{Context, Result, ensure};
use ashlar_crypto::Key;
use ashlar_host::Host;
use ashlar_meta::salvage::Locations;
use ashlar_node::held_disk;
use ashlar_types::{ClusterId, ClusterMap, DiskId, NodeId};
use ashlar_wire::Security;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

pub(super) struct Nodes {
    pub(super) cluster: ClusterId,
    pub(super) by_id: BTreeMap<NodeId, Node>,
}

pub(super) struct Node {
    pub(super) config: NodeConfig,
    pub(super) survey: Survey,
}

impl Nodes {
    /// Also returns a message for each configuration that leads to no node.
    pub(super) async fn survey(host: &Host, configs: &[NodeConfig]) -> Result<(Self, Vec<String>)> {
        let (mut cluster, mut by_id, mut skipped) = (None, BTreeMap::new(), Vec::new());
        for config in configs {
            let mut survey = copies::survey(host, config).await?;
            survey.files = open_files(host, &config.meta.master_key, &survey.files).await?;
            let Some(identity) = survey.identity.clone() else {
                skipped.push(format!(
                    "{}: neither it nor its disks hold a node identity",
                    config.dir.display()
                ));
                continue;
            };
            let first = *cluster.get_or_insert(identity.cluster);
            ensure!(
                first == identity.cluster,
                "{} belongs to cluster {}, but other directories belong to {first}: list the directories of one cluster",
                config.dir.display(),
                identity.cluster
            );
            let earlier = by_id.insert(identity.node(), Node { config: config.clone(), survey });
            ensure!(
                earlier.is_none(),
                "{} is given twice: specify either its directories or one configuration file",
                identity.node()
            );
        }
        let cluster = cluster.context(
            "none of these directories holds a node identity: check the paths and that the disks are mounted. \
             Disks last used by an older release need `ashlar backup adopt` first",
        )?;
        Ok((Self { cluster, by_id }, skipped))
    }

    pub(super) fn ids(&self) -> BTreeSet<NodeId> {
        self.by_id.keys().copied().collect()
    }

    pub(super) fn map_directories(&self) -> Vec<PathBuf> {
        self.by_id.values().flat_map(Node::directories).collect()
    }

    pub(super) fn current_replicas(&self) -> Locations {
        let mut locations = Locations::default();
        for (&id, node) in &self.by_id {
            locations.replicas.extend(node.current().map(|dir| (dir.clone(), Some(id))));
        }
        locations
    }

    pub(super) fn locations(&self) -> Locations {
        let mut locations = self.current_replicas();
        for Node { survey, .. } in self.by_id.values() {
            locations.data.extend_from_slice(&survey.disks);
            for dir in &survey.meta_dirs {
                locations.replicas.entry(dir.clone()).or_default();
            }
        }
        locations
    }

    /// The master keys that can be read in any directory of these nodes.
    pub(super) async fn master_keys(&self, host: &Host) -> Vec<Key> {
        let mut keys = BTreeMap::new();
        for node in self.by_id.values() {
            let paths = node.directories().into_iter().flat_map(|dir| host.disk.list(&dir));
            for path in paths.flatten() {
                let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
                if name.starts_with(MASTER_KEY_PREFIX)
                    && !keys.contains_key(&name)
                    && let Some(key) = node.master_key(host, &name, &path).await
                {
                    keys.insert(name, key);
                }
            }
        }
        keys.into_values().collect()
    }

    /// The last known address of every member.
    pub(super) fn addresses(&self, map: Option<&ClusterMap>) -> BTreeMap<NodeId, String> {
        let mut addresses = map.map(addresses_of).unwrap_or_default();
        addresses
            .extend(self.by_id.iter().filter_map(|(&id, node)| Some((id, node.file("address")?))));
        addresses
    }

    /// The newest restore generation that a running node reports, and whether every range has a leader in it.
    pub(super) async fn running_generation(
        &self,
        host: &Host,
        map: Option<&ClusterMap>,
    ) -> Option<(u64, bool)> {
        let security = self.by_id.values().find_map(Node::security).unwrap_or(Security::Plain);
        let ask = async |address: String| {
            let member = Member::at(host, &address, &security);
            let (directory, leaders) = member.replicas_and_leaders().await.ok()?;
            let is_led = directory
                .ranges
                .iter()
                .all(|one| one.has_ended() || leaders.contains_key(&one.range.id));
            let map = member.overview().await.ok()?.map;
            (map.cluster == self.cluster).then(|| (ClusterMap::restorations_at(map.epoch), is_led))
        };
        join_all(self.addresses(map).into_values().map(ask)).await.into_iter().flatten().max()
    }

    /// The disks that `map` assigns to these nodes and that were not found.
    pub(super) fn absent_disks(&self, host: &Host, map: &ClusterMap) -> Vec<(NodeId, DiskId)> {
        let mut absent = Vec::new();
        for (&id, node) in &self.by_id {
            let found: Vec<_> = node
                .survey
                .disks
                .iter()
                .filter_map(|dir| held_disk(&*host.disk, dir, self.cluster, id).ok()?)
                .collect();
            let own = map.disks.values().filter(|disk| disk.node == id && disk.state.is_read());
            absent.extend(own.filter(|disk| !found.contains(&disk.id)).map(|disk| (id, disk.id)));
        }
        absent
    }
}

impl Node {
    /// The `meta` directory that the node would start from.
    pub(super) fn current(&self) -> Option<&PathBuf> {
        self.survey.current.as_ref().filter(|_| self.survey.refusal.is_none())
    }

    async fn master_key(&self, host: &Host, name: &str, path: &Path) -> Option<Key> {
        let stored =
            [(name.to_owned(), String::from_utf8(host.disk.read(path).ok()?).ok()?)].into();
        let opened = open_files(host, &self.config.meta.master_key, &stored).await.ok()?;
        Key::from_text(opened.get(name)?.as_bytes()).ok()
    }

    /// Its data directories and node directories.
    pub(super) fn directories(&self) -> BTreeSet<PathBuf> {
        let others =
            self.survey.meta_dirs.iter().filter_map(|dir| dir.parent()).map(Path::to_owned);
        self.survey.disks.iter().chain([&self.config.dir]).cloned().chain(others).collect()
    }

    /// Sets the metadata aside, and returns the node directory to use from now on.
    pub(super) async fn reset(&self, host: &Host) -> Result<PathBuf> {
        let (disk, home) = (&host.disk, &self.config.dir);
        // Elsewhere, a missing node directory may be an unmounted disk.
        let device = home.parent().and_then(|parent| disk.file_system(parent));
        let shares = |dir: &PathBuf| disk.file_system(&dir.join("ashlar.super")) == device;
        if device.is_some()
            && self.survey.disks.iter().any(shares)
            && let Err(error) = disk.create_dir_all(home)
        {
            tracing::warn!(dir = %home.display(), %error, "cannot recreate the node directory");
        }
        copies::reset(host, &self.config).await
    }

    /// Frees the space of interrupted restores. Their marks stay, so that they are never read.
    pub(super) fn discard_unfinished(&self, host: &Host) {
        let unfinished =
            self.survey.meta_dirs.iter().filter(|dir| host.disk.exists(&dir.join("restoring")));
        for part in unfinished.flat_map(|dir| [dir.join("wal"), dir.join("snapshots")]) {
            if host.disk.exists(&part)
                && let Err(error) = host.disk.remove_dir_all(&part)
            {
                tracing::warn!(dir = %part.display(), %error, "cannot remove an unfinished restore");
            }
        }
    }

    fn file(&self, name: &str) -> Option<String> {
        self.survey.files.get(name).cloned()
    }

    fn security(&self) -> Option<Security> {
        copies::security(&self.config, &self.survey.files).ok()
    }
}

/// The node and data directories of a node, including those that only its records name.
pub async fn directories_of(host: &Host, config: &NodeConfig) -> BTreeSet<PathBuf> {
    let node =
        copies::survey(host, config).await.map(|survey| Node { config: config.clone(), survey });
    let configured = config.data.disks.iter().chain([&config.dir]).cloned();
    node.iter().flat_map(Node::directories).chain(configured).collect()
}

/// Sorts directories into one configuration per node. Also returns those that belong to no node.
pub fn group_directories(host: &Host, dirs: &[PathBuf]) -> Result<(Vec<NodeConfig>, Vec<PathBuf>)> {
    let (mut groups, mut unowned) = (BTreeMap::<_, Vec<PathBuf>>::new(), Vec::new());
    for dir in dirs {
        let mut places = layout::data_directories(&*host.disk, dir);
        places.extend([dir.clone(), dir.join("disk"), layout::mount_point(dir).join("node")]);
        match places.iter().find_map(|place| copies::owner(&*host.disk, place)) {
            Some(owner) => groups.entry((owner.cluster, owner.node)).or_default().push(dir.clone()),
            None => unowned.push(dir.clone()),
        }
    }
    let configs = groups.values().map(|dirs| configuration(host, dirs));
    Ok((configs.collect::<Result<_>>()?, unowned))
}

/// A node directory may be listed among the data directories.
fn configuration(host: &Host, dirs: &[PathBuf]) -> Result<NodeConfig> {
    let mut config = NodeConfig::on_directories(&*host.disk, dirs)?;
    if let Some(dir) = dirs.iter().find(|dir| host.disk.exists(&dir.join("identity.json"))) {
        config.dir.clone_from(dir);
    }
    Ok(config)
}
