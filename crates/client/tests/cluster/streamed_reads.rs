//! Long reads: how many requests and bytes they take, and faults in the middle of a response.

use super::*;
use ashlar_client::ReadAhead;
use ashlar_wire::shard::{BLOCK_CRCS_HEADER, ERROR_HEADER, format_block_crcs};
use axum::body::Body;
use axum::response::Response;
use fake::Shared;
use futures::StreamExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

const BLOCK: usize = BLOCK_BYTES as usize;
/// Divides neither a block nor a cell.
const FRAME_BYTES: usize = 50_001;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Defect {
    /// A bit is flipped on the disk.
    Damaged,
    /// A bit is flipped in unverified responses only.
    Garbled,
    Disconnects,
    Hangs,
}

/// How the fake nodes send shards, and what they have sent.
#[derive(Default)]
pub(crate) struct Bodies {
    /// The nodes do not know block checksums.
    are_old: bool,
    /// With the offset in the shard.
    defects: BTreeMap<DiskId, (usize, Defect)>,
    found_damage: BTreeSet<DiskId>,
    sent_bytes: usize,
    /// Each unfinished body holds a clone.
    open: Arc<()>,
}

/// The response with `bytes`, which begin at the offset `first` of a shard.
pub(crate) fn respond(
    shared: &Arc<Mutex<Shared>>,
    disk: DiskId,
    request: &http::HeaderMap,
    first: usize,
    bytes: &[u8],
) -> Response {
    let bodies = &mut shared.lock().unwrap().bodies;
    let mut response = Response::builder().status(206).header("content-length", bytes.len());
    let verifies = bodies.are_old || !request.contains_key(BLOCK_CRCS_HEADER);
    if !verifies {
        let crcs: Vec<u32> = bytes.chunks(BLOCK).map(crc32c::crc32c).collect();
        response = response.header(BLOCK_CRCS_HEADER, format_block_crcs(&crcs));
    }
    let defect =
        bodies.defects.get(&disk).filter(|(at, _)| (first..first + bytes.len()).contains(at));
    let (mut bytes, mut end) = (bytes.to_vec(), futures::stream::empty().boxed());
    match defect.map(|&(at, defect)| (at - first, defect)) {
        Some((at, Defect::Damaged | Defect::Garbled)) if !verifies => bytes[at] ^= 1,
        Some((_, Defect::Garbled)) | None => {}
        Some((_, Defect::Damaged)) => {
            bodies.found_damage.insert(disk);
            let refusal = Response::builder().status(422).header(ERROR_HEADER, "corrupt");
            return refusal.body(Body::empty()).unwrap();
        }
        Some((at, Defect::Disconnects)) => {
            bytes.truncate(at);
            end = futures::stream::iter([Err(std::io::Error::other("disconnected"))]).boxed();
        }
        Some((at, Defect::Hangs)) => {
            bytes.truncate(at);
            end = futures::stream::pending().boxed();
        }
    }
    let (shared, open) = (shared.clone(), bodies.open.clone());
    let frames: Vec<_> = bytes.chunks(FRAME_BYTES).map(Bytes::copy_from_slice).collect();
    let frames = futures::stream::iter(frames).map(Ok).chain(end).inspect_ok(move |frame| {
        let _open = &open;
        shared.lock().unwrap().bodies.sent_bytes += frame.len();
    });
    response.body(Body::from_stream(frames)).unwrap()
}

struct Stored {
    cluster: FakeCluster,
    content: Content,
    bytes: Bytes,
}

impl Stored {
    async fn new(length: usize) -> Self {
        let (cluster, bytes) = (FakeCluster::start_in_memory().await, content_of(length));
        let (content, _ticket) = write(&cluster, &bytes).await.unwrap();
        assert_eq!(content.extents.len(), 1);
        Self { cluster, content, bytes }
    }

    fn add_defect(&self, node: u64, at: usize, defect: Defect) {
        self.cluster.with(|shared| shared.bodies.defects.insert(disk(node), (at, defect)));
    }

    /// Reads and compares a range. Returns the number of requests to each disk.
    async fn requests(&self, from: usize, to: usize) -> [u64; 6] {
        assert!(
            read(&self.cluster, &self.content, from, to).await.unwrap() == self.bytes[from..to]
        );
        let gets = self.cluster.with(|shared| std::mem::take(&mut shared.gets));
        [1, 2, 3, 4, 5, 6].map(|node| gets.get(&disk(node)).copied().unwrap_or_default())
    }

    async fn requests_for_all(&self) -> [u64; 6] {
        self.requests(0, self.bytes.len()).await
    }
}

#[tokio::test(start_paused = true)]
async fn an_extent_takes_one_request_for_each_data_shard_from_old_and_new_nodes() {
    let stored = Stored::new(6 * MIB + 300_001).await;
    for are_old in [false, true] {
        stored.cluster.with(|shared| shared.bodies.are_old = are_old);
        assert_eq!(stored.requests_for_all().await, [1, 1, 1, 1, 0, 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_transfers_only_its_own_bytes() {
    let stored = Stored::new(6 * MIB).await;
    assert_eq!(stored.requests(MIB - 7, 5 * MIB + 9).await, [2, 1, 1, 2, 0, 0]);
    assert_eq!(stored.cluster.with(|shared| shared.bodies.sent_bytes), 4 * MIB + 16);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_down_costs_no_extra_request() {
    let stored = Stored::new(4 * MIB + 20_001).await;
    stored.cluster.fault(2, Fault::Dead);
    assert_eq!(stored.requests_for_all().await, [1, 0, 1, 1, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn parity_replaces_shards_that_hang_or_disconnect_in_the_middle() {
    let stored = Stored::new(8 * MIB).await;
    stored.add_defect(1, 600_000, Defect::Hangs);
    stored.add_defect(3, 1_500_000, Defect::Disconnects);
    let clock = &stored.cluster.host.clock;
    let started = clock.now();
    let requests = stored.requests_for_all().await;
    assert!(matches!(requests, [1, 1, 2..=3, 1, 1, 1]), "{requests:?}");
    assert!(clock.now() - started <= Duration::from_millis(300));
}

#[tokio::test(start_paused = true)]
async fn d5_damage_in_every_data_shard_is_decoded_and_reported_if_the_stripes_differ() {
    let stored = Stored::new(6 * MIB + 20_001).await;
    for (node, at) in [(1, 0), (2, 600_000), (3, MIB - 1), (4, 3 * MIB / 2 + 100)] {
        stored.add_defect(node, at, Defect::Damaged);
    }
    stored.requests_for_all().await;
    stored
        .cluster
        .with(|shared| assert_eq!(shared.bodies.found_damage, [1, 2, 3, 4].map(disk).into()));
}

#[tokio::test(start_paused = true)]
async fn d5_a_cell_that_changed_in_transit_is_read_again() {
    let stored = Stored::new(4 * MIB).await;
    stored.add_defect(2, 300_000, Defect::Garbled);
    assert_eq!(stored.requests_for_all().await, [1, 2, 1, 1, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn d5_a_wrong_shard_with_valid_block_checksums_fails_the_read() {
    let Stored { cluster, content, bytes } = Stored::new(3 * MIB).await;
    cluster.fault(2, Fault::LiesQuietly);
    assert!(matches!(read(&cluster, &content, 0, bytes.len()).await, Err(Failure::Corrupt { .. })));
}

#[tokio::test(start_paused = true)]
async fn streams_avoid_a_slow_disk_until_it_has_recovered() {
    let stored = Stored::new(2 * MIB).await;
    let clock = &stored.cluster.host.clock;
    let last_of_many = async || {
        for _ in 0..40 {
            stored.requests_for_all().await;
            clock.sleep(fake::LATE).await;
        }
        let started = clock.now();
        (stored.requests_for_all().await[4], clock.now() - started)
    };
    stored.cluster.fault(2, Fault::LateReads);
    assert_eq!(last_of_many().await, (1, Duration::ZERO));
    stored.cluster.with(|shared| shared.faults.clear());
    assert_eq!(last_of_many().await, (0, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn s5_an_idle_reader_stops_the_nodes_and_a_released_one_ends_its_requests() {
    let Stored { cluster, content, .. } = Stored::new(24 * MIB).await;
    let client = &cluster.client;
    let mut reader =
        client.object_reader(client.open_read(), the_key(), pieces(&content), 0, content.length());
    let settled = async || {
        cluster.host.clock.sleep(Duration::from_secs(1)).await;
        cluster
            .with(|shared| (Arc::strong_count(&shared.bodies.open) - 1, shared.bodies.sent_bytes))
    };
    reader.next(ReadAhead::Full).await.unwrap();
    let (open, sent_bytes) = settled().await;
    // The network buffers 1 MiB for each connection.
    assert!(open == 4 && sent_bytes < 10 * MIB, "{open} bodies, {sent_bytes} bytes");
    reader.release();
    assert_eq!(settled().await.0, 0);
}
