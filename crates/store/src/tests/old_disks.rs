//! Disk images of the first release, in which every later release must find the same shards.
//!
//! Their bytes were assembled from the tables in `docs/formats/store.md`, not by this code. They
//! never change: a new format gets additional images.

use super::sim::*;
use super::{assert_reads, content, meta};
use crate::{ShardMeta, Store};
use ashlar_host::{CutStyle, Disk, File, OpenMode, SimDisk};
use std::path::Path;

/// Lines `disk NAME` and `file PATH LENGTH`, each file followed by its content at given offsets:
/// literal bytes, or `shard NUMBER LENGTH` for the first bytes of a shard. All else is zero.
const DISKS: &str = include_str!("old_disks.txt");
/// The number and length of the shards on each image.
const SHARDS: [(u64, usize); 4] = [(2, 3000), (3, 70_000), (5, 0), (6, 500)];

fn disk(name: &str) -> SimDisk {
    let (disk, dir) = (new_disk(), Path::new(DIR));
    for part in ["seg", "free", "idx"] {
        disk.create_dir_all(&dir.join(part)).unwrap();
    }
    let its = |line: &&str| !line.starts_with("disk ");
    let begin = DISKS.lines().position(|line| line.strip_prefix("disk ") == Some(name)).unwrap();
    let mut file: Option<Box<dyn File>> = None;
    for line in DISKS.lines().skip(begin + 1).take_while(its) {
        let words: Vec<&str> = line.split(' ').collect();
        let (at, bytes) = match words[..] {
            ["file", path, length] => {
                let made = disk.open(&dir.join(path), OpenMode::CreateNew).unwrap();
                made.set_len(length.parse().unwrap()).unwrap();
                file = Some(made);
                continue;
            }
            [at, "shard", number, length] => {
                (at, content(number.parse().unwrap(), length.parse().unwrap()).to_vec())
            }
            [at, hex] => (at, bytes_of(hex)),
            _ => panic!("{line}"),
        };
        file.as_ref().unwrap().write_at(&bytes, at.parse().unwrap()).unwrap();
    }
    disk.cut(CutStyle::KeepAll);
    disk
}

fn bytes_of(hex: &str) -> Vec<u8> {
    let digits = (0..hex.len()).step_by(2).map(|at| &hex[at..at + 2]);
    digits.map(|two| u8::from_str_radix(two, 16).unwrap()).collect()
}

async fn assert_shards(store: &Store, name: &str) {
    let wanted: Vec<ShardMeta> =
        SHARDS.iter().map(|&(number, length)| meta(number, length)).collect();
    assert_eq!(store.list(None, 100), wanted, "{name}");
    for (number, length) in SHARDS {
        assert_reads(store, number, length).await;
    }
}

/// One was killed while a shard was being written, the other one was closed. On both a shard was deleted, and one moved.
#[tokio::test]
async fn d9_every_release_finds_the_shards_on_disks_of_format_1() {
    for (name, is_clean) in [("killed", false), ("closed", true)] {
        let disk = disk(name);
        let store = open(&disk).await;
        let found = store.recovered();
        let wanted = (is_clean, u64::from(!is_clean), 0);
        assert_eq!((found.clean, found.torn, found.damaged), wanted, "{name}");
        assert_shards(&store, name).await;
        // The disk is still writable.
        put(&store, 9, 10).await.unwrap();
        delete(&store, [9]).await;
        store.close().await;
        let store = open(&disk).await;
        assert!(store.recovered().clean, "{name}");
        assert_shards(&store, name).await;
        store.close().await;
    }
}

/// The store wrote this disk from `closed`. Its second run adds shard 9, and its third deletes it.
#[tokio::test]
async fn d9_every_release_reads_an_index_in_runs() {
    let store = open(&disk("runs")).await;
    assert!(store.recovered().clean && store.core.index.read().is_on_disk());
    assert_shards(&store, "runs").await;
    let ShardMeta { pg, key, .. } = meta(9, 10);
    assert_eq!(store.try_meta(key), Ok(None));
    assert_eq!(store.try_list_slot(pg, key.slot, None, 100).unwrap().0.len(), SHARDS.len());
    assert_eq!(store.scrub_step(u64::MAX).await.verified_shards, SHARDS.len() as u64);
}
