//! The restore generation ("life") to which a node's metadata belongs.
//!
//! A restore from a backup starts a new generation (`docs/adr/0024`). Replicas from the previous
//! one would still vote, lead and answer reads. Every message therefore carries its sender's
//! generation, and others are refused. A node without replicas adopts the generation of the first
//! peer that refuses it, and keeps it.

use ashlar_host::Monotonic;
use ashlar_types::ClusterId;
use ashlar_wal::{Note, Wal, WalError};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Peers retry many times a second, so a mismatch is logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The WAL key for the generation. No node has this id.
const KEY: u64 = u64::MAX;

/// The kinds of generation mismatch between this node and a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mismatch {
    /// This node has no replicas, and adopts the peer's generation.
    Follows,
    /// The peer predates the restore. This node's metadata is current, so its operator must not be
    /// told to remove it.
    PeerIsBehind,
    /// This node's metadata predates the restore.
    IsBehind,
    /// There were two restores, and the nodes cannot tell which is intended.
    Apart,
}

impl Mismatch {
    fn of(own: u128, has_replica: bool, theirs: u128) -> Self {
        match (own, theirs) {
            (0, _) if !has_replica => Self::Follows,
            (0, _) => Self::IsBehind,
            (_, 0) => Self::PeerIsBehind,
            _ => Self::Apart,
        }
    }

    /// Advice for the operator, or `None` if the mismatch resolves automatically.
    fn advice(self) -> Option<&'static str> {
        match self {
            Self::Follows => None,
            Self::PeerIsBehind => Some("no action is needed on this node; check the peer's log"),
            Self::IsBehind => Some(
                "this node's metadata predates the restore: stop the node, run `ashlar recover` with its directories, and restart it",
            ),
            Self::Apart => Some(
                "two backups were restored: stop the node that has the older one, move its `meta` directory away, and restart it",
            ),
        }
    }
}

/// This node's restore generation.
pub(crate) struct RestoreGeneration {
    /// `None` on a node without metadata, which keeps the generation only in memory.
    wal: Option<Wal>,
    cluster: ClusterId,
    /// A random id, or 0 if the cluster has never been restored.
    number: Mutex<u128>,
    /// When each kind of mismatch was last logged.
    logged: Mutex<BTreeMap<&'static str, Monotonic>>,
}

impl RestoreGeneration {
    /// Loads the generation from the WAL.
    pub(crate) fn load(wal: Wal, cluster: ClusterId) -> Self {
        let number = wal.notes().get(&KEY).map_or(0, |note| u128::from_le_bytes(*note));
        Self { wal: Some(wal), cluster, number: Mutex::new(number), logged: Mutex::default() }
    }

    /// For a node without metadata.
    pub(crate) fn of_others(cluster: ClusterId) -> Self {
        Self { wal: None, cluster, number: Mutex::default(), logged: Mutex::default() }
    }

    /// Records a new generation in a WAL that has no replicas yet.
    pub(crate) async fn begin(wal: &Wal, number: u128) -> Result<(), WalError> {
        let note: Note = number.to_le_bytes();
        wal.note_durable(KEY, note).await
    }

    /// The generation's id.
    pub(crate) fn number(&self) -> u128 {
        *self.number.lock()
    }

    /// The cluster id to put in messages. Before any restore it is the plain id, as in older
    /// releases.
    pub(crate) fn name(&self) -> ClusterId {
        ClusterId(self.cluster.0 ^ self.number())
    }

    /// Warns that a message from another cluster or restore generation was refused.
    pub(crate) fn warn_of_foreign_sender(&self, peer: u64, now: Monotonic) {
        if self.may_log("sender", now) {
            tracing::warn!(
                peer,
                "nodes of another cluster are connecting to the internal port; unless a backup was just restored, check that this node's data directory is mounted and is the right one"
            );
        }
    }

    fn may_log(&self, kind: &'static str, now: Monotonic) -> bool {
        let mut logged = self.logged.lock();
        let is_due = logged.get(kind).is_none_or(|&last| now - last >= LOG_INTERVAL);
        if is_due {
            logged.insert(kind, now);
        }
        is_due
    }

    /// Handles a refusal by a peer of another generation. Returns `true` if this node now shares
    /// that generation and may resend the message.
    pub(crate) async fn told_of_other(
        &self,
        peer: u64,
        cluster: ClusterId,
        number: u128,
        now: Monotonic,
    ) -> bool {
        if cluster != self.cluster {
            if self.may_log("address", now) {
                tracing::error!(peer, %cluster, "a member's address is in use by a node of another cluster");
            }
            return false;
        }
        if number == self.number() {
            // Adopted from another peer since the message was sent.
            return true;
        }
        let has_replica = self.wal.as_ref().is_some_and(has_replica);
        if let Some(advice) = Mismatch::of(self.number(), has_replica, number).advice() {
            if self.may_log(advice, now) {
                tracing::error!(
                    peer,
                    advice,
                    "a peer belongs to a different restore generation of the cluster"
                );
            }
            return false;
        }
        if let Some(wal) = &self.wal
            && let Err(error) = Self::begin(wal, number).await
        {
            tracing::warn!(%error, "cannot record the cluster's new restore generation");
            return false;
        }
        *self.number.lock() = number;
        tracing::info!(
            peer,
            "the cluster was restored from a backup; this node joins the restored cluster"
        );
        true
    }
}

fn has_replica(wal: &Wal) -> bool {
    wal.groups().into_iter().any(|group| wal.state(group).created.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::{Host, SimDisk};
    use ashlar_types::RangeId;
    use ashlar_wal::{Record, WalConfig};
    use std::sync::Arc;

    const CLUSTER: ClusterId = ClusterId(0x77);
    const NOW: Monotonic = Monotonic(Duration::ZERO);

    #[test]
    fn each_kind_of_mismatch_is_logged_once_a_minute() {
        let life = RestoreGeneration::of_others(CLUSTER);
        let at = |second| NOW + Duration::from_secs(second);
        let logged: Vec<_> =
            (0..150).filter(|&second| life.may_log("sender", at(second))).collect();
        assert_eq!(logged, [0, 60, 120]);
        assert!(life.may_log("address", at(150)));
    }

    fn open(disk: &SimDisk) -> RestoreGeneration {
        let host = Host::real().with_disk(Arc::new(disk.boot()));
        let config = WalConfig { file_bytes: 1 << 20, ..WalConfig::new("/wal".into()) };
        RestoreGeneration::load(Wal::open(&host, config).expect("opens"), CLUSTER)
    }

    /// A voter that lost its disk starts in generation 0. Intact nodes must not be told to discard
    /// their metadata.
    #[test]
    fn d2_nobody_is_told_to_give_up_what_the_cluster_goes_on_from() {
        assert_eq!(Mismatch::of(5, true, 0), Mismatch::PeerIsBehind);
        assert_eq!(Mismatch::of(5, false, 0), Mismatch::PeerIsBehind);
        assert_eq!(Mismatch::of(0, true, 5), Mismatch::IsBehind);
        assert_eq!(Mismatch::of(0, false, 5), Mismatch::Follows);
        assert_eq!(Mismatch::of(6, true, 5), Mismatch::Apart);
    }

    #[tokio::test]
    async fn only_who_has_no_replica_takes_another_life_and_only_once() {
        let disk = SimDisk::new();
        let life = open(&disk);
        assert_eq!(life.name(), CLUSTER, "as releases of before say it");
        assert!(!life.told_of_other(2, ClusterId(9), 5, NOW).await, "of another cluster");
        assert!(life.told_of_other(2, CLUSTER, 5, NOW).await);
        assert!(!life.told_of_other(3, CLUSTER, 0, NOW).await, "one that was left behind");
        life.wal.as_ref().expect("it has one").close().await;
        drop(life);
        assert_eq!(open(&disk).name(), ClusterId(0x77 ^ 5), "also after a start");

        let life = open(&SimDisk::new());
        let created = Record::Created { first: vec![1].into() };
        let wal = life.wal.as_ref().expect("it has one");
        wal.submit_durable(RangeId(1), created).await.expect("kept");
        assert!(!life.told_of_other(2, CLUSTER, 5, NOW).await, "it has something of the first one");
        assert_eq!(life.name(), CLUSTER);
    }

    /// A node contacts all root voters at once, and each refuses its generation 0 message.
    #[tokio::test]
    async fn d2_one_restoration_of_which_two_peers_tell_is_not_taken_for_two() {
        let life = RestoreGeneration::of_others(CLUSTER);
        assert!(life.told_of_other(2, CLUSTER, 5, NOW).await);
        assert!(life.told_of_other(3, CLUSTER, 5, NOW).await, "it may ask again");
        assert!(!life.told_of_other(4, CLUSTER, 6, NOW).await, "another one");
        assert_eq!(life.name(), ClusterId(0x77 ^ 5));
    }
}
