//! A hundred thousand bits turn in the shards of a whole cluster, in as many shards of each extent as it can miss (D5): the scrub
//! finds every shard that was hit and no other, readers get the right bytes meanwhile, and all of it is made good. What
//! turns in free room harms nothing, and is counted apart.

use crate::common::{BUCKET, Ledger, client_of, wait_for_slow_disks};
use ashlar_host::{CutStyle, Disk, OpenMode, Random, SeededRandom};
use ashlar_load::Content;
use ashlar_store::{ShardKey, Store};
use ashlar_testkit::{TestCluster, TestNode};
use ashlar_types::ExtentId;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};

/// Content of records begins at multiples of this in every segment (`docs/formats/store.md`).
const CONTENT_ALIGN: usize = 64;
const PAGE_BYTES: u64 = 4096;
/// Turned in each shard that is hit, and in free room for each of them: one round turns a hundred thousand.
const BITS_A_SHARD: u64 = 1_100;
const FREE_BITS_A_SHARD: u64 = 10;
/// Each pass heals some after each of its steps.
const PASSES_MAX: usize = 60;

/// A shard, and where its bytes lie: twice, where compaction has left a copy that counts no more.
struct Lying {
    node: usize,
    store: Store,
    key: ShardKey,
    bytes: Bytes,
    places: Vec<(PathBuf, u64)>,
}

/// What has become of all bits.
#[derive(Debug, Default)]
struct Tally {
    /// Bits turned in shards.
    live: u64,
    /// Bits turned where no shard is.
    free: u64,
    /// Shards that were hit.
    hit: u64,
    /// Of those: found by the scrub that was asked.
    found: u64,
    /// Found, and made good already, by the node's own scrub.
    found_before: u64,
    /// Made good.
    healed: u64,
}

/// All segments of a disk.
fn segments(disk: &(dyn Disk + 'static), store: &Store) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = disk.list(&store.dir().join("seg")).unwrap();
    paths.into_iter().map(|path| (path.clone(), disk.read(&path).unwrap())).collect()
}

/// The shards of one disk. They are found by their content, so that nothing depends on the code that is tested.
async fn lying(node: usize, disk: &(dyn Disk + 'static), store: &Store) -> Vec<Lying> {
    let mut all = Vec::new();
    let mut begins: HashMap<[u8; 16], usize> = HashMap::new();
    for meta in store.list(None, usize::MAX) {
        let bytes = store.read(meta.key, 0, meta.length).await.unwrap();
        begins.insert(*bytes.first_chunk().unwrap(), all.len());
        all.push(Lying { node, store: store.clone(), key: meta.key, bytes, places: Vec::new() });
    }
    for (path, content) in segments(disk, store) {
        for at in (0..content.len()).step_by(CONTENT_ALIGN) {
            let Some(shard) = content[at..].first_chunk().and_then(|begin| begins.get(begin))
            else {
                continue;
            };
            let Lying { bytes, places, .. } = &mut all[*shard];
            if content[at..].starts_with(bytes) {
                places.push((path.clone(), at as u64));
            }
        }
    }
    assert!(all.iter().all(|shard| !shard.places.is_empty()), "every shard lies somewhere");
    all
}

/// As many shards of each extent as it can miss, by chance.
fn victims(all: Vec<Lying>, random: &SeededRandom) -> Vec<Lying> {
    let mut extents: BTreeMap<ExtentId, Vec<Lying>> = BTreeMap::new();
    for shard in all {
        extents.entry(shard.key.extent).or_default().push(shard);
    }
    let mut victims = Vec::new();
    for mut shards in extents.into_values() {
        let spare = shards[0].store.meta(shards[0].key).unwrap().profile.parity;
        for _ in 0..spare {
            victims.push(shards.swap_remove(pick(random, shards.len())));
        }
    }
    victims
}

fn roll(random: &SeededRandom, sides: u64) -> u64 {
    random.next_u64() % sides
}

fn pick(random: &SeededRandom, length: usize) -> usize {
    usize::try_from(roll(random, length as u64)).unwrap()
}

/// Turns these bits of a file, each by the offset of its byte and its place in it, as rot does.
fn turn(disk: &(dyn Disk + 'static), path: &Path, bits: impl Iterator<Item = (u64, u64)>) {
    let file = disk.open(path, OpenMode::ReadWrite).unwrap();
    for (at, bit) in bits {
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        file.write_at(&[byte[0] ^ 1 << bit], at).unwrap();
    }
    file.sync_data().unwrap();
}

/// Turns bits of a shard, in all copies of it.
fn strike(disk: &(dyn Disk + 'static), shard: &Lying, random: &SeededRandom) -> u64 {
    let mut bits = BTreeSet::new();
    while (bits.len() as u64) < BITS_A_SHARD {
        bits.insert((roll(random, shard.bytes.len() as u64), roll(random, 8)));
    }
    for (path, from) in &shard.places {
        turn(disk, path, bits.iter().map(|(at, bit)| (from + at, *bit)));
    }
    bits.len() as u64
}

/// Turns bits in pages in and beside which no shard lies: prefilled room, and copies that count no more.
fn strike_free_room(
    disk: &(dyn Disk + 'static),
    store: &Store,
    taken: &[(PathBuf, u64, u64)],
    bits: u64,
    random: &SeededRandom,
) -> u64 {
    let segments = segments(disk, store);
    let is_free = |path: &Path, page: u64| {
        let (from, to) = (page.saturating_sub(1) * PAGE_BYTES, (page + 2) * PAGE_BYTES);
        // the first page says what the segment is
        page > 0 && !taken.iter().any(|(of, start, end)| of == path && *start < to && from < *end)
    };
    let mut turned = 0;
    for _ in 0..10 * bits {
        let (path, content) = &segments[pick(random, segments.len())];
        let page = roll(random, content.len() as u64 / PAGE_BYTES);
        if turned < bits && is_free(path, page) {
            let at = page * PAGE_BYTES + roll(random, PAGE_BYTES);
            turn(disk, path, [(at, roll(random, 8))].into_iter());
            turned += 1;
        }
    }
    turned
}

/// Bits turn on all disks, the scrub looks, clients read, and the nodes make it good.
async fn round(cluster: &TestCluster, ledger: &Ledger, random: &SeededRandom, tally: &mut Tally) {
    let mut all = Vec::new();
    for (number, node) in cluster.nodes().iter().enumerate() {
        for store in stores(node) {
            all.extend(lying(number, node.disk(), &store).await);
        }
    }
    let taken: Vec<(PathBuf, u64, u64)> = all
        .iter()
        .flat_map(|shard| {
            let length = shard.bytes.len() as u64;
            shard.places.iter().map(move |(path, from)| (path.clone(), *from, from + length))
        })
        .collect();
    let victims = victims(all, random);
    tally.hit += victims.len() as u64;
    for (number, node) in cluster.nodes().iter().enumerate() {
        for store in stores(node) {
            let id = store.disk_id();
            let here = || victims.iter().filter(|v| v.node == number && v.store.disk_id() == id);
            tally.live += here().map(|shard| strike(node.disk(), shard, random)).sum::<u64>();
            let free = FREE_BITS_A_SHARD * here().count() as u64;
            tally.free += strike_free_room(node.disk(), &store, &taken, free, random);
            look(&store, &here().collect::<Vec<_>>(), tally).await;
        }
    }
    assert_eq!(ledger.losses_of_reads(&client_of(cluster)).await, Vec::<String>::new());
    heal(cluster).await;
    for Lying { store, key, bytes, .. } in &victims {
        assert_eq!(store.read(*key, 0, bytes.len() as u64).await.as_ref(), Ok(bytes), "{key:?}");
        tally.healed += 1;
    }
}

/// The scrub looks at a whole disk: what it finds is what was hit.
async fn look(store: &Store, hit: &[&Lying], tally: &mut Tally) {
    let mut found = BTreeSet::new();
    // it may stand in the middle: from there to the end, and once more from the beginning
    for _ in 0..2 {
        let step = store.scrub_step(u64::MAX).await;
        found.extend(step.found.into_iter().map(|(key, _)| key));
    }
    for shard in hit {
        if found.remove(&shard.key) {
            tally.found += 1;
            continue;
        }
        // the node's own scrub may have come by since the bits turned: then it is listed, or whole again
        let is_listed = store.damaged_shards().iter().any(|(key, _)| *key == shard.key);
        let read = store.read(shard.key, 0, shard.bytes.len() as u64).await;
        assert!(is_listed || read.as_ref() == Ok(&shard.bytes), "{:?} is not found", shard.key);
        tally.found_before += 1;
    }
    assert_eq!(found, BTreeSet::new(), "nothing else is damaged");
}

async fn heal(cluster: &TestCluster) {
    let is_damaged = |node: &TestNode| stores(node).iter().any(|s| !s.damaged_shards().is_empty());
    for _ in 0..PASSES_MAX {
        let hurt: Vec<&TestNode> = cluster.nodes().iter().filter(|node| is_damaged(node)).collect();
        if hurt.is_empty() {
            return;
        }
        for node in hurt.into_iter().filter_map(TestNode::running) {
            node.data().unwrap().scrub_once(node.client()).await;
        }
    }
    panic!("shards stay damaged");
}

fn stores(node: &TestNode) -> Vec<Store> {
    let data = node.running().and_then(|node| node.data());
    data.map(|data| data.stores().values().cloned().collect()).unwrap_or_default()
}

/// Rounds until so many bits have turned in shards.
async fn flip(bits: u64) -> Tally {
    let mut cluster = TestCluster::demo_with(wait_for_slow_disks).await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    for number in 0..12 {
        for len in [20 << 10, 50_000, 300 << 10, 1 << 20] {
            let key = format!("{len}/{number}");
            ledger.put(&client, number, &key, Content::of_key(&key, 0, len)).await;
        }
    }
    let (random, mut tally) = (SeededRandom::new(bits), Tally::default());
    while tally.live < bits {
        round(&cluster, &ledger, &random, &mut tally).await;
    }
    assert_eq!(tally.found + tally.found_before, tally.hit, "{tally:?}");
    assert_eq!(tally.healed, tally.hit, "{tally:?}");
    assert!(tally.free > 0, "{tally:?}");
    // what turned in free room is met when the indexes are built again
    cluster.cut_all(CutStyle::DropAll).await.unwrap();
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
    tally
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d5_a_hundred_thousand_bits_turn_and_every_shard_that_was_hit_is_found_and_healed() {
    println!("{:?}", flip(100_000).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes a minute or two: cargo test -p ashlar-testkit --test cluster -- --ignored --nocapture flips"]
async fn d5_a_million_bits_turn_and_every_shard_that_was_hit_is_found_and_healed() {
    println!("{:?}", flip(1_000_000).await);
}
