//! Runs openraft's storage test suite against this crate's log and state machine.

use crate::config::Versions;
use crate::raft::Types;
use crate::replica::creation::Creations;
use crate::replica::machine::{Machine, State};
use crate::storage::log::LogStore;
use crate::storage::snapshot::Snapshots;
use ashlar_host::{Host, SimDisk};
use ashlar_map::MemMap;
use ashlar_types::{
    BucketId, ClusterId, Epoch, Interval, KeyPoint, NodeId, RangeDescriptor, RangeId,
};
use ashlar_wal::{Record, Wal, WalConfig};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{ErrorSubject, ErrorVerb, StorageError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// One WAL for all stores of the suite: each is a group of its own, as in a node.
struct Stores {
    host: Host,
    directory: PathBuf,
    wal: Wal,
    groups: AtomicU64,
}

impl Stores {
    fn on(host: Host, directory: &Path) -> Self {
        let config = WalConfig { file_bytes: 4 << 20, ..WalConfig::new(directory.join("wal")) };
        let wal = Wal::open(&host, config).expect("an empty WAL");
        Self { host, directory: directory.to_owned(), wal, groups: AtomicU64::new(1) }
    }
}

impl StoreBuilder<Types, LogStore, Machine, ()> for Stores {
    async fn build(&self) -> Result<((), LogStore, Machine), StorageError<Types>> {
        let id = self.groups.fetch_add(1, Ordering::Relaxed);
        let descriptor = RangeDescriptor {
            id: RangeId(id),
            epoch: Epoch(1),
            interval: Interval {
                start: KeyPoint::least(),
                end: Some(KeyPoint::new(BucketId(9), [])),
            },
            voters: Vec::new(),
        };
        let record = Record::Created { first: Vec::new().into() };
        let created = self.wal.submit_durable(RangeId(id), record).await;
        created.map_err(|error| {
            let error = io::Error::other(error);
            StorageError::from_io_error(ErrorSubject::Store, ErrorVerb::Write, error)
        })?;
        let log = LogStore::new(self.wal.clone(), RangeId(id), None, self.host.clock.clone());
        let snapshots = Snapshots::new(self.host.disk.clone(), self.directory.clone(), id);
        let map = Arc::new(MemMap::default());
        let state = State::open(
            &self.host,
            map,
            descriptor,
            snapshots,
            self.wal.clone(),
            Versions::default(),
        );
        let (cluster, node) = (ClusterId(1), NodeId(1));
        let creations = Creations { cluster, node, creation_queue: Arc::default() };
        let state = Arc::new(state.expect("no snapshot yet"));
        let machine = Machine::new(state, creations, None).expect("empty");
        Ok(((), log, machine))
    }
}

#[tokio::test]
async fn the_librarys_own_storage_suite_passes() {
    let directory = tempfile::tempdir().expect("a directory");
    let stores = Stores::on(Host::real(), directory.path());
    let wal = stores.wal.clone();
    Suite::test_all(stores).await.expect("the suite passes");
    wal.close().await;
}

/// The suite's assertions still apply: a wrong answer panics instead of returning an error.
#[tokio::test(start_paused = true)]
async fn r5_on_a_disk_whose_syncs_fail_the_suite_meets_errors_and_no_wrong_answer() {
    let run = async |good: Option<u64>| {
        let disk = SimDisk::new();
        let host = Host::real().with_disk(Arc::new(disk.clone()));
        let directory = Path::new("/meta");
        host.disk.create_dir_all(directory).expect("made");
        let stores = Stores::on(host, directory);
        if let Some(good) = good {
            disk.fail_sync_after(good);
        }
        let wal = stores.wal.clone();
        let ended = Suite::test_all(stores).await;
        wal.close().await;
        (ended, disk.syncs())
    };
    let (ended, syncs) = run(None).await;
    ended.expect("the suite passes");
    let mut failed = 0;
    for good in (0..syncs).step_by(usize::try_from(syncs / 20).expect("few").max(1)) {
        failed += u32::from(run(Some(good)).await.0.is_err());
    }
    assert!(failed >= 10, "{failed} of some 20 runs have met the failed sync");
}
