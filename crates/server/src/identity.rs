//! A node's directory: its identity, its keys and the cluster secrets that it holds.
//!
//! ```text
//! <dir>/lock               held while the node runs
//! <dir>/identity.json      cluster, node and incarnation (raised durably at every boot, before
//!                          anything is served, and about once a minute while the node runs)
//! <dir>/tls/ca.pem  node.pem  node.key  [ca.key: metadata nodes]
//! <dir>/root.json          the root access key
//! <dir>/disks.json         which disk was last in which directory
//! <dir>/disks-reached      each disk's write position, by which an older image of it is refused
//! <dir>/cluster-map-0      a copy of the cluster map (`crate::member::kept_map`); each data disk
//!                          has one too
//! ```

pub(crate) mod root_key;

pub use root_key::{RootKey, root_key};

use crate::config::{Founding, NodeConfig};
use crate::sealed::{PENDING_TLS, SECRET_FILES, SealingKeys};
use anyhow::{Context, Result, bail};
use ashlar_host::{Disk, Host, Random};
use ashlar_node::Reached;
use ashlar_types::{ClusterId, DiskId, NodeId};
use ashlar_wire::{Authority, Credentials, KeyPem, Security};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// The version of `identity.json` that this binary writes.
const FORMAT: u32 = 1;
/// See [`NodeDir::disks_reached`].
const DISKS_REACHED: &str = "disks-reached";
/// The step by which a running node raises its incarnation. A stale image gains only one per boot,
/// so it cannot catch up by restarting. The counter lasts for thirty million years at one step per
/// minute.
const RAISED_BY: u64 = 1 << 20;

/// The identity of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    format: u32,
    /// The cluster that it belongs to.
    #[serde(with = "cluster_text")]
    pub cluster: ClusterId,
    /// Its id.
    pub node: u64,
    /// Grows with every boot, and while the node runs.
    pub incarnation: u64,
}

mod cluster_text {
    use ashlar_types::ClusterId;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(
        cluster: &ClusterId,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_str(cluster)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<ClusterId, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

impl Identity {
    /// A node that was never booted.
    pub fn new(cluster: ClusterId, node: NodeId) -> Self {
        Self { format: FORMAT, cluster, node: node.0, incarnation: 0 }
    }

    /// The identity of a node that continues in a new directory after losing its own. Its
    /// incarnation exceeds all that the node can have reached, so every earlier run becomes a stale
    /// image (R10): this one grows by 2^20 per millisecond since 1970, and a running node's by 2^20
    /// at most twice a minute. It fits into 64 bits until the year 2500.
    pub fn anew(cluster: ClusterId, node: NodeId, now_ms: u64) -> Self {
        let incarnation = now_ms.saturating_mul(RAISED_BY);
        Self { incarnation, ..Self::new(cluster, node) }
    }

    /// Its id.
    pub fn node(&self) -> NodeId {
        NodeId(self.node)
    }
}

/// A node's own directory.
pub struct NodeDir {
    root: PathBuf,
    disk: std::sync::Arc<dyn Disk>,
    random: std::sync::Arc<dyn Random>,
    keys: SealingKeys,
    /// Held while the list of added disks is changed.
    adding: Mutex<()>,
    _lock: Box<dyn Send + Sync>,
}

impl fmt::Debug for NodeDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeDir({})", self.root.display())
    }
}

impl NodeDir {
    /// Creates the directory if necessary, and locks it.
    pub fn open(host: &Host, root: &Path) -> Result<Self> {
        let said = |what: &str| {
            format!(
                "cannot {what} the node directory {} (it must be writable by this user)",
                root.display()
            )
        };
        host.disk.create_dir_all(&root.join("tls")).with_context(|| said("create"))?;
        let lock = match host.disk.lock(&root.join("lock")) {
            Ok(lock) => lock,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                bail!("{} is in use by another process: stop that one first", root.display());
            }
            Err(error) => return Err(error).with_context(|| said("lock")),
        };
        Ok(Self { _lock: lock, ..Self::beside(host, root) })
    }

    /// Reads and writes secrets with the external key that `config` has unlocked, if any.
    pub(crate) fn with_keys_of(self, config: &NodeConfig) -> Self {
        Self { keys: config.meta.master_key.keys.clone(), ..self }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    pub(crate) fn damaged(&self, name: &str) -> String {
        format!("{} is damaged", self.path(name).display())
    }

    pub(crate) fn read_text(&self, name: &str) -> Result<Option<String>> {
        let path = self.path(name);
        if !self.disk.exists(&path) {
            return Ok(None);
        }
        let bytes =
            self.disk.read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let bytes = self.keys.open(name, &bytes)?;
        Ok(Some(
            String::from_utf8(bytes).with_context(|| format!("{} is not UTF-8", path.display()))?,
        ))
    }

    pub(crate) fn write_private(&self, name: &str, text: &str) -> Result<()> {
        let path = self.path(name);
        let bytes = match SECRET_FILES.contains(&name) {
            true => self.keys.seal(&*self.random, name, text.as_bytes())?,
            false => text.into(),
        };
        self.disk
            .replace_private(&path, &bytes)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// The node's identity; `None` if it has none yet.
    pub fn identity(&self) -> Result<Option<Identity>> {
        let Some(text) = self.read_text("identity.json")? else { return Ok(None) };
        let path = self.path("identity.json");
        let identity: Identity = serde_json::from_str(&text)
            .with_context(|| format!("{} is damaged", path.display()))?;
        if identity.format > FORMAT {
            bail!(
                "{} has format {}, but this release supports up to {FORMAT}: upgrade ashlar",
                path.display(),
                identity.format
            );
        }
        Ok(Some(identity))
    }

    /// Stores the identity durably.
    pub fn set_identity(&self, identity: &Identity) -> Result<()> {
        self.write_private("identity.json", &serde_json::to_string_pretty(identity)?)
    }

    /// Raises the incarnation durably (R10, R12). The node must serve nothing before this returns.
    pub fn boot(&self, mut identity: Identity) -> Result<Identity> {
        identity.incarnation += 1;
        self.set_identity(&identity)?;
        Ok(identity)
    }

    /// Durably raises the incarnation of a running node, so that an earlier image of it can be
    /// recognised (R10). Returns the new value. The running process keeps using that of its boot.
    pub fn raise(&self) -> Result<u64> {
        let mut identity = self
            .identity()?
            .context("identity.json is missing: check that the node directory is still mounted")?;
        identity.incarnation += RAISED_BY;
        self.set_identity(&identity)?;
        Ok(identity.incarnation)
    }

    /// The root access key.
    pub fn root_key(&self) -> Result<Option<RootKey>> {
        let text = self.read_text("root.json")?;
        text.map(|text| serde_json::from_str(&text))
            .transpose()
            .with_context(|| self.damaged("root.json"))
    }

    /// Stores the root access key.
    pub fn set_root_key(&self, key: &RootKey) -> Result<()> {
        self.write_private("root.json", &serde_json::to_string(key)?)
    }

    /// The time of the rotation that created the root key, or 0.
    pub(crate) fn root_key_rotated_ms(&self) -> Result<u64> {
        let Some(text) = self.read_text("root.json")? else { return Ok(0) };
        let file: root_key::RotatedKey =
            serde_json::from_str(&text).with_context(|| self.damaged("root.json"))?;
        Ok(file.rotated_ms.unwrap_or(0))
    }

    /// Stores a root key that replaces all keys from before `rotated_ms`.
    pub(crate) fn set_rotated_root_key(&self, key: RootKey, rotated_ms: u64) -> Result<()> {
        let file = root_key::RotatedKey { key, rotated_ms: (rotated_ms > 0).then_some(rotated_ms) };
        self.write_private("root.json", &serde_json::to_string(&file)?)
    }

    /// The cluster's certificate authority, if this node has its key.
    pub fn authority(&self) -> Result<Option<Authority>> {
        let (Some(certificate), Some(key)) =
            (self.read_text("tls/ca.pem")?, self.read_text("tls/ca.key")?)
        else {
            return Ok(None);
        };
        Ok(Some(Authority::load(certificate, KeyPem::new(key))?))
    }

    /// Stores the authority's key.
    pub fn set_authority(&self, authority: &Authority) -> Result<()> {
        self.write_private("tls/ca.pem", authority.certificate_pem())?;
        self.write_private("tls/ca.key", authority.key().reveal())
    }

    /// The node's TLS credentials.
    pub fn credentials(&self) -> Result<Option<Credentials>> {
        let (Some(authority_pem), Some(certificate_pem), Some(key)) = (
            self.read_text("tls/ca.pem")?,
            self.read_text("tls/node.pem")?,
            self.read_text("tls/node.key")?,
        ) else {
            return Ok(None);
        };
        Ok(Some(Credentials { authority_pem, certificate_pem, key: KeyPem::new(key) }))
    }

    /// Stores the node's TLS credentials.
    pub fn set_credentials(&self, credentials: &Credentials) -> Result<()> {
        self.write_private("tls/ca.pem", &credentials.authority_pem)?;
        self.write_private("tls/node.key", credentials.key.reveal())?;
        self.write_private("tls/node.pem", &credentials.certificate_pem)
    }

    /// Replaces several TLS files, given by name. After a crash, [`Self::finish_tls_change`] leaves all or none replaced.
    pub(crate) fn change_tls(&self, files: &BTreeMap<&str, &str>) -> Result<()> {
        self.write_private(PENDING_TLS, &serde_json::to_string(files)?)?;
        self.finish_tls_change()
    }

    pub(crate) fn finish_tls_change(&self) -> Result<()> {
        let files = pending_tls(&self.read_text(PENDING_TLS)?.unwrap_or_default())?;
        files.iter().try_for_each(|(name, text)| self.write_private(name, text))?;
        // The node record does not follow deletions.
        if files.is_empty() { Ok(()) } else { self.write_private(PENDING_TLS, "") }
    }

    /// The TLS settings of the member in `root`, for commands that call it. Does not take the lock.
    pub fn security_of(host: &Host, root: &Path, tls: bool) -> Result<Security> {
        Self::beside(host, root).security(tls)
    }

    /// The internal address of the member in `root`.
    pub fn address_of(host: &Host, root: &Path) -> Result<Option<String>> {
        Self::beside(host, root).read_text("address")
    }

    /// Opens the directory of a node that may be running, without taking the lock.
    pub fn beside(host: &Host, root: &Path) -> Self {
        let (root, disk) = (root.to_owned(), host.disk.clone());
        let (random, keys) = (host.random.clone(), SealingKeys::default());
        Self { root, disk, random, keys, adding: Mutex::default(), _lock: Box::new(()) }
    }

    /// Stores the node's internal address.
    pub fn set_address(&self, address: &str) -> Result<()> {
        self.write_private("address", address)
    }

    /// The members' addresses in the last known cluster map.
    pub fn members(&self) -> Result<BTreeMap<NodeId, String>> {
        let Some(text) = self.read_text("members.json")? else { return Ok(BTreeMap::new()) };
        let members: BTreeMap<u64, String> =
            serde_json::from_str(&text).with_context(|| self.damaged("members.json"))?;
        Ok(members.into_iter().map(|(id, address)| (NodeId(id), address)).collect())
    }

    /// Stores the members' addresses.
    pub fn set_members(&self, members: &BTreeMap<NodeId, String>) -> Result<()> {
        let members: BTreeMap<u64, &String> =
            members.iter().map(|(id, address)| (id.0, address)).collect();
        self.write_private("members.json", &serde_json::to_string(&members)?)
    }

    /// The member addresses that this node was given when it joined.
    pub fn seeds(&self) -> Result<Vec<String>> {
        let text = self.read_text("seeds.json")?;
        Ok(text
            .map(|text| serde_json::from_str(&text))
            .transpose()
            .with_context(|| self.damaged("seeds.json"))?
            .unwrap_or_default())
    }

    /// Stores the seed addresses.
    pub fn set_seeds(&self, seeds: &[String]) -> Result<()> {
        self.write_private("seeds.json", &serde_json::to_string(seeds)?)
    }

    /// Which disk was in a directory when it was last served.
    pub fn known_disks(&self) -> Result<BTreeMap<PathBuf, DiskId>> {
        let Some(text) = self.read_text("disks.json")? else { return Ok(BTreeMap::new()) };
        let known: BTreeMap<PathBuf, String> =
            serde_json::from_str(&text).with_context(|| self.damaged("disks.json"))?;
        let parsed = known.into_iter().map(|(dir, disk)| Ok((dir, disk.parse()?)));
        parsed.collect::<Result<_>>().with_context(|| self.damaged("disks.json"))
    }

    /// Stores which disk is in which directory.
    pub fn set_known_disks(&self, known: &BTreeMap<PathBuf, DiskId>) -> Result<()> {
        let known: BTreeMap<&PathBuf, String> =
            known.iter().map(|(dir, disk)| (dir, disk.to_string())).collect();
        self.write_private("disks.json", &serde_json::to_string(&known)?)
    }

    /// The last recorded write position of each disk. A damaged file is ignored, because a wrong
    /// position would lock out a good disk.
    pub fn disks_reached(&self) -> BTreeMap<DiskId, Reached> {
        let reached = match self.read_text(DISKS_REACHED) {
            Ok(None) => Some(BTreeMap::new()),
            Ok(Some(text)) => reached_in(&text),
            Err(_) => None,
        };
        reached.unwrap_or_else(|| {
            tracing::warn!(
                file = DISKS_REACHED,
                "file is damaged; outdated disk images cannot be detected until it is rewritten"
            );
            BTreeMap::new()
        })
    }

    /// Stores the write positions of the disks.
    pub fn set_disks_reached(&self, reached: &BTreeMap<DiskId, Reached>) -> Result<()> {
        self.write_private(DISKS_REACHED, &text_of(reached))
    }

    /// The data directories that were added online, in addition to the configured ones.
    pub fn added_disks(&self) -> Result<BTreeSet<PathBuf>> {
        let text = self.read_text("added-disks.json")?;
        let added = text.map(|text| serde_json::from_str(&text)).transpose();
        Ok(added.with_context(|| self.damaged("added-disks.json"))?.unwrap_or_default())
    }

    /// Adds a directory to [`Self::added_disks`], or removes it.
    pub fn set_added_disk(&self, directory: &Path, is_disk: bool) -> Result<()> {
        let _one = self.adding.lock();
        let mut added = self.added_disks()?;
        let has_changed = match is_disk {
            true => added.insert(directory.to_owned()),
            false => added.remove(directory),
        };
        if has_changed {
            self.write_private("added-disks.json", &serde_json::to_string(&added)?)?;
        }
        Ok(())
    }

    /// The list of initial members (`founding`) of a node that bootstrapped a cluster alone.
    pub fn founding(&self) -> Result<Option<Founding>> {
        let text = self.read_text("founding.toml")?;
        text.map(|text| toml::from_str(&text))
            .transpose()
            .with_context(|| self.damaged("founding.toml"))
    }

    /// Stores the list of initial members.
    pub fn set_founding(&self, founding: &Founding) -> Result<()> {
        self.write_private("founding.toml", &toml::to_string(founding)?)
    }

    /// How the internal port is protected.
    pub fn security(&self, tls: bool) -> Result<Security> {
        if !tls {
            return Ok(Security::Plain);
        }
        Ok(Security::mutual(&self.required_credentials()?)?)
    }

    pub(crate) fn required_credentials(&self) -> Result<Credentials> {
        self.credentials()?.with_context(|| {
            format!(
                "{} has no node certificate: check the path, its permissions and that its disk is mounted; a new node needs `ashlar node join`, a lost node directory `ashlar recover`",
                self.root.display()
            )
        })
    }
}

/// The files of an unfinished [`NodeDir::change_tls`].
pub(crate) fn pending_tls(text: &str) -> Result<BTreeMap<String, String>> {
    if text.is_empty() {
        return Ok(BTreeMap::new());
    }
    serde_json::from_str(text).ok().with_context(|| format!("{PENDING_TLS} is damaged"))
}

/// The first line is the CRC-32C of the others. Each further line has a disk's id, superblock
/// sequence and newest record.
fn text_of(reached: &BTreeMap<DiskId, Reached>) -> String {
    let line = |(disk, reached): (&DiskId, &Reached)| {
        let Reached { superblock, record } = reached;
        format!("{disk} {superblock} {record}\n")
    };
    let lines: String = reached.iter().map(line).collect();
    format!("{:08x}\n{lines}", crc32c::crc32c(lines.as_bytes()))
}

/// `None` if the text is damaged.
fn reached_in(text: &str) -> Option<BTreeMap<DiskId, Reached>> {
    let (crc, lines) = text.split_once('\n')?;
    if u32::from_str_radix(crc, 16) != Ok(crc32c::crc32c(lines.as_bytes())) {
        return None;
    }
    let line = |line: &str| {
        let mut words = line.split(' ');
        let disk: DiskId = words.next()?.parse().ok()?;
        let (superblock, record) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some((disk, Reached { superblock, record }))
    };
    lines.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incarnation_grows_with_every_boot_and_a_directory_has_one_owner() {
        let runtime = tokio::runtime::Runtime::new().expect("starts");
        let _inside = runtime.enter();
        let (host, place) = (Host::real(), tempfile::tempdir().expect("makes"));
        let dir = NodeDir::open(&host, place.path()).expect("opens");
        assert!(dir.identity().expect("reads").is_none());
        dir.set_identity(&Identity::new(ClusterId(7), NodeId(3))).expect("writes");
        for expected in 1..=2 {
            let identity = dir.identity().expect("reads").expect("is there");
            assert_eq!(dir.boot(identity).expect("writes").incarnation, expected);
        }
        let second = NodeDir::open(&host, place.path()).expect_err("is locked");
        assert!(second.to_string().contains("in use by another process"));
    }

    #[test]
    fn r10_an_image_of_a_running_node_stays_behind_it_however_often_it_starts() {
        let runtime = tokio::runtime::Runtime::new().expect("starts");
        let _inside = runtime.enter();
        let (host, place) = (Host::real(), tempfile::tempdir().expect("makes"));
        let dir = NodeDir::open(&host, place.path()).expect("opens");
        let mut image = dir.boot(Identity::new(ClusterId(7), NodeId(3))).expect("writes");
        let reached = dir.raise().expect("writes");
        let found = dir.identity().expect("reads").expect("is there");
        assert_eq!(dir.boot(found).expect("writes").incarnation, reached + 1, "the node itself");
        for _ in 0..9 {
            image = dir.boot(image).expect("writes");
            assert!(image.incarnation < reached);
        }
    }

    #[test]
    fn r10_who_goes_on_without_its_directory_is_past_all_its_lives() {
        let anew = |now_ms| Identity::anew(ClusterId(7), NodeId(3), now_ms).incarnation;
        let (day_ms, now_ms) = (24 * 3600 * 1000, 1_800_000_000_000);
        // The node has run since 1970, with two raises a minute.
        let ran = now_ms / 30_000 * RAISED_BY;
        assert!(ran < anew(now_ms));
        // Its directory is lost again a day later.
        let ran_on = anew(now_ms) + 1 + day_ms / 30_000 * RAISED_BY;
        assert!(ran_on < anew(now_ms + day_ms));
        assert!(anew(now_ms) < u64::MAX / 8, "it can go on");
    }

    #[test]
    fn r10_how_far_disks_had_come_is_kept_and_a_wrong_number_keeps_no_disk_out() {
        let runtime = tokio::runtime::Runtime::new().expect("starts");
        let _inside = runtime.enter();
        let (host, place) = (Host::real(), tempfile::tempdir().expect("makes"));
        let dir = NodeDir::open(&host, place.path()).expect("opens");
        assert_eq!(dir.disks_reached(), BTreeMap::new());
        let reached = BTreeMap::from([
            (DiskId(7), Reached { superblock: 12, record: (3 << 40) + 5 }),
            (DiskId(255), Reached { superblock: 1, record: 2 }),
        ]);
        dir.set_disks_reached(&reached).expect("writes");
        assert_eq!(dir.disks_reached(), reached);
        // As written by the first release.
        let text = "c8280fe5\n00000000000000000000000000000007 12 3298534883333\n\
                    000000000000000000000000000000ff 1 2\n";
        assert_eq!(text_of(&reached), text);
        for damaged in [text.replace(" 12 ", " 92 "), text.replace("ff 1 2\n", ""), String::new()] {
            dir.write_private(DISKS_REACHED, &damaged).expect("writes");
            assert_eq!(dir.disks_reached(), BTreeMap::new(), "{damaged}");
        }
    }

    #[test]
    fn a_newer_identity_is_refused() {
        let runtime = tokio::runtime::Runtime::new().expect("starts");
        let _inside = runtime.enter();
        let (host, place) = (Host::real(), tempfile::tempdir().expect("makes"));
        let dir = NodeDir::open(&host, place.path()).expect("opens");
        let newer = Identity { format: FORMAT + 1, ..Identity::new(ClusterId(7), NodeId(3)) };
        dir.set_identity(&newer).expect("writes");
        assert!(dir.identity().expect_err("is refused").to_string().contains("upgrade"));
    }
}
