//! Starts the data role, the metadata role and the cluster client, in that order.

use super::enrolment::Enrolled;
use super::metadata_disks;
use super::setup::Setup;
use crate::config::{Founder, Founding, NodeConfig};
use crate::identity::{Identity, NodeDir};
use crate::member::address_book::AddressBook;
use crate::member::disk_list::DiskList;
use anyhow::Result;
use arc_swap::ArcSwap;
use ashlar_client::{Client, ClientConfig};
use ashlar_host::{Disk, Host};
use ashlar_meta::{Addresses, Beginning, Formation, Herald, MetaConfig, MetaNode};
use ashlar_node::{DataConfig, DataNode};
use ashlar_types::{ClusterId, Node, NodeId, Role};
use ashlar_wire::Dialer;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The node's own storage, and its access to that of the other nodes.
pub(super) struct Storage {
    pub(super) client: Client,
    pub(super) announcer: Herald,
    pub(super) meta: Option<Arc<MetaNode>>,
    pub(super) data: Option<Arc<DataNode>>,
    pub(super) dialer: Dialer,
    pub(super) book: AddressBook,
    /// Addresses found among the configured peers. They take precedence over `book`.
    pub(super) discovered: AddressBook,
}

impl Storage {
    pub(super) async fn start(setup: &Setup) -> Result<Self> {
        let Setup { host, config, enrolled, copies, dir, .. } = setup;
        let dialer = Dialer::new(host.clone(), &enrolled.security);
        let book = address_book(enrolled.founding.as_ref(), dir)?;

        if config.admin.serve {
            // Must precede opening the disks and the log, whose metrics bind to the recorder
            // installed then.
            drop(ashlar_admin::install_recorder());
        }
        let data = start_data(host, config, &enrolled.identity, dir).await?;
        if let Some((copies, data)) = copies.clone().zip(data.as_deref()) {
            metadata_disks::attach(host, config, enrolled, data, copies).await?;
        }
        let discovered = AddressBook::default();
        let addresses = addresses(&book, &discovered);
        let meta = start_meta(host, config, enrolled, &dialer, addresses.clone()).await?;
        let announcer = match &meta {
            Some(meta) => meta.herald(),
            None => announcer(host, &enrolled.identity, &dialer, addresses),
        };
        let client =
            Client::start(host.clone(), dialer.clone(), client_config(enrolled, config)).await;
        client.set_replication_limit(config.data.replicate_up_to_bytes);
        client.set_inline_limit(config.meta.inline_up_to_bytes);
        Ok(Self { client, announcer, meta, data, dialer, book, discovered })
    }
}

/// The last known addresses, so that nodes find each other before any of them has the map.
fn address_book(founding: Option<&Founding>, dir: &NodeDir) -> Result<AddressBook> {
    let founders = founding.map_or(&[][..], |list| &list.nodes[..]);
    let mut book: BTreeMap<NodeId, String> =
        founders.iter().map(|node| (node.id(), node.address.clone())).collect();
    book.extend(dir.members()?);
    Ok(Arc::new(ArcSwap::from_pointee(book)))
}

async fn start_data(
    host: &Host,
    config: &NodeConfig,
    identity: &Identity,
    dir: &NodeDir,
) -> Result<Option<Arc<DataNode>>> {
    if !config.has(Role::Data) {
        return Ok(None);
    }
    let DiskList { dirs, known, .. } = DiskList::prepare(&*host.disk, &config.data.disks, dir)?;
    // The other nodes can rebuild this node's disks, but only if it runs and accepts their replacements.
    let stored = dir.founding()?;
    let members = address_book(config.founding.as_ref().or(stored.as_ref()), dir)?;
    let can_be_rebuilt = !known.is_empty() && members.load().len() > 1;
    let data = DataConfig {
        node: identity.node(),
        incarnation: identity.incarnation,
        cluster: identity.cluster,
        disks: dirs,
        known,
        reached: dir.disks_reached(),
        small_segment_bytes: config.data.small_segment_bytes,
        large_segment_bytes: config.data.large_segment_bytes,
        reserve_bytes: config.data.reserve_bytes,
        direct_io: config.data.direct_io,
        scrub_cycle: Duration::from_secs(config.data.scrub_cycle_seconds),
        move_bytes_per_second: config.data.move_bytes_per_second,
    };
    let data = match can_be_rebuilt {
        true => DataNode::start_degraded(host.clone(), data).await?,
        false => DataNode::start(host.clone(), data).await?,
    };
    if config.data.assume_separate_devices {
        data.assume_separate_devices();
    }
    if let Some(bytes) = config.s3.memory_bytes {
        data.set_stream_memory(bytes / 2);
    }
    Ok(Some(data))
}

async fn start_meta(
    host: &Host,
    config: &NodeConfig,
    enrolled: &Enrolled,
    dialer: &Dialer,
    addresses: Addresses,
) -> Result<Option<Arc<MetaNode>>> {
    if !config.has(Role::Meta) {
        return Ok(None);
    }
    let (told, files) = (config.clone(), host.disk.clone());
    // Not awaited, because a disk may hang.
    host.tasks.blocking(Box::new(move || {
        warn_of_reserves(&told, &*files);
        warn_of_shared_disks(&told, &*files);
    }));
    let cluster = enrolled.identity.cluster;
    let beginning = match &enrolled.founding {
        Some(list) => {
            let mut formation = formation(list, cluster, &config.s3.region);
            if config.founding.is_none()
                && let Some(of_peers) =
                    crate::peers::formation::Formation::load(&NodeDir::beside(host, &config.dir))?
            {
                formation.voters = of_peers.voters;
            }
            Beginning::Founder(formation)
        }
        None => Beginning::Joined(cluster),
    };
    let meta = MetaConfig {
        node: enrolled.identity.node(),
        incarnation: enrolled.identity.incarnation,
        dir: config.meta_dir(),
        engine: config.meta.engine.parse()?,
        wal_file_bytes: config.meta.wal_file_bytes,
        lease_reads: config.meta.lease_reads,
        snapshot_log_bytes: config.meta.snapshot_log_bytes,
        reserve_bytes: config.meta.reserve_bytes,
        versions: config.meta.versions,
        ..MetaConfig::default()
    };
    let (host, dialer) = (host.clone(), dialer.clone());
    Ok(Some(MetaNode::start(host, dialer, meta, addresses, beginning).await?))
}

fn warn_of_reserves(config: &NodeConfig, files: &dyn Disk) {
    let Some(disk) = config.overfilled_disk(files) else { return };
    tracing::warn!(
        disk = %disk.display(),
        data_reserve_bytes = config.data.reserve_bytes,
        meta_reserve_bytes = config.meta.reserve_bytes,
        "this disk also holds the metadata, so filling it with shards would block all writes: set data.reserve_bytes to twice meta.reserve_bytes"
    );
}

/// Only for metadata nodes: several shards of an extent share a node only in small clusters.
fn warn_of_shared_disks(config: &NodeConfig, files: &dyn Disk) {
    let Some([first, second]) = config.shared_disks(files) else { return };
    tracing::warn!(
        first = %first.display(),
        second = %second.display(),
        "two data directories share one file system, so a single disk failure loses both: put each on its own disk"
    );
}

/// The incarnation announcer of a node without metadata.
fn announcer(host: &Host, identity: &Identity, dialer: &Dialer, addresses: Addresses) -> Herald {
    let (host, dialer) = (host.clone(), dialer.clone());
    let Identity { cluster, incarnation, .. } = *identity;
    Herald::new(host, dialer, addresses, cluster, identity.node(), incarnation)
}

/// Resolves node ids to addresses.
fn addresses(book: &AddressBook, discovered: &AddressBook) -> Addresses {
    let books = [discovered.clone(), book.clone()];
    Arc::new(move |node: NodeId| books.iter().find_map(|book| book.load().get(&node).cloned()))
}

fn formation(list: &Founding, cluster: ClusterId, region: &str) -> Formation {
    let voters = list.nodes.iter().filter(|node| node.roles.contains(&Role::Meta));
    Formation {
        cluster,
        voters: voters.map(Founder::id).collect(),
        nodes: list.nodes.iter().map(member).collect(),
        region: region.to_owned(),
        ranges: list.ranges,
    }
}

fn member(founder: &Founder) -> Node {
    Node {
        id: founder.id(),
        name: founder.name.clone(),
        zone: founder.zone.clone(),
        address: founder.address.clone(),
        roles: founder.roles.clone(),
        incarnation: 0,
    }
}

pub(super) fn client_config(enrolled: &Enrolled, config: &NodeConfig) -> ClientConfig {
    let identity = &enrolled.identity;
    let default = ClientConfig::new(enrolled.seeds.clone(), identity.node(), identity.incarnation);
    let streams = config.s3.memory_bytes.filter(|_| config.has(Role::Gateway)).unwrap_or_default();
    // A short body takes twice its length here, and requests that the S3 port has admitted must not
    // wait for memory.
    let memory_bytes = default.memory_bytes.max(streams.saturating_mul(2));
    let stall_after_min = config.s3.stall_after_min.unwrap_or(default.stall_after_min);
    ClientConfig { memory_bytes, stall_after_min, ..default }
}
