//! Refuses stale images and clones of a node, by durably recording each peer's newest boot (R10).
//!
//! A boot is an incarnation number, raised at each start, plus a random nonce that distinguishes
//! two starts of one image. A peer's boot is made durable before its first message is answered.
//! Each message names the boot it is addressed to, and only that boot replies. Once this node has
//! counted a vote or an entry from a boot, it therefore refuses older boots and others of the same
//! incarnation, even after a restart.
//!
//! An image of a running node would start with the next incarnation, like the node itself. A
//! running node therefore raises its incarnation soon after starting and then about once a minute,
//! by more than any series of starts would. It stores the value first and then announces it
//! ([`Boots::keep_reached`]). Messages still name the running boot, but the next boot must exceed
//! the announced value, as a genuine restart always does.
//!
//! A peer that was offline may hear from a clone first, and then refuses the original until it
//! restarts. Once the original has raised its incarnation, it can tell from its own directory that
//! it is the newer one.
//!
//! # Limits
//!
//! An image is not detected if it is newer than the last announcement that the peer received
//! (normally at most a minute old), or if it is resumed with its memory. Such a node can lose an
//! acknowledged entry (R5): A and B acknowledge it, B restarts from the image, A fails, and B
//! elects C. It can also vote twice in a term (R1). Detecting every image would cost another sync
//! and round trip per write.

use ashlar_wal::{Note, Wal, WalError};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

/// Set in a node id to form its `reached_key`. `restore_generation` uses the key `u64::MAX`, so no
/// small id, including 0, may map to that.
const BEYOND_IDS: u64 = 1 << 63;

/// One start of a node. The default value means unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Boot {
    /// Raised at each start.
    pub(crate) incarnation: u64,
    /// Distinguishes two starts of one image.
    pub(crate) nonce: u64,
}

impl fmt::Display for Boot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "incarnation {} ({:016x})", self.incarnation, self.nonce)
    }
}

impl Boot {
    /// Whether a peer that knows `self` must refuse `other` as a stale image or a clone.
    pub(crate) fn outdates(self, other: Self) -> bool {
        self.incarnation >= other.incarnation && self != other
    }

    fn to_note(self) -> Note {
        let mut note = Note::default();
        note[..8].copy_from_slice(&self.incarnation.to_le_bytes());
        note[8..].copy_from_slice(&self.nonce.to_le_bytes());
        note
    }

    fn of_note(note: Note) -> Self {
        let half = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().expect("eight bytes"));
        Self { incarnation: half(&note[..8]), nonce: half(&note[8..]) }
    }
}

/// Why a boot is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BootRefused {
    /// It is a stale image or a clone.
    #[error(
        "node-{peer} is registered as {known}, so {told} is refused. One of them is an old image or a copy: stop it and restart the original node"
    )]
    Outdated { peer: u64, told: Boot, known: Boot },
    /// It could not be recorded.
    #[error("cannot record a peer's incarnation: {0}")]
    NotKept(#[from] WalError),
}

/// A peer's refusal of this node, because it knows another boot of it.
#[derive(Debug, Clone)]
struct Outdated {
    why: String,
    /// This node's directory is no newer than that boot, so this node may be the stale one.
    is_behind: bool,
}

/// This node's boot, and the newest known boot of each peer.
pub(crate) struct Boots {
    /// `None` on a node without metadata. See [`Boots::forgetful`].
    wal: Option<Wal>,
    node: u64,
    own: Boot,
    /// The highest incarnation stored in this node's directory.
    reached: AtomicU64,
    /// The durable records: each peer's newest boot and, under [`reached_key`], its announced
    /// incarnation.
    known: Mutex<BTreeMap<u64, Boot>>,
    /// Held while a boot is made durable, so that later boots are compared with it.
    keeping: tokio::sync::Mutex<()>,
    /// Set once a peer has refused this node.
    outdated: watch::Sender<Option<Outdated>>,
}

impl Boots {
    /// Loads the peers' boots from the WAL. `own` is the current boot of `node`.
    pub(crate) fn load(wal: Wal, node: u64, own: Boot) -> Self {
        let known = wal.notes().into_iter().map(|(peer, note)| (peer, Boot::of_note(note)));
        let known = known.collect();
        Self::new(Some(wal), known, node, own)
    }

    /// For a node without metadata. It counts no votes, so its records need not be durable.
    pub(crate) fn forgetful(node: u64, own: Boot) -> Self {
        Self::new(None, BTreeMap::new(), node, own)
    }

    fn new(wal: Option<Wal>, known: BTreeMap<u64, Boot>, node: u64, own: Boot) -> Self {
        metrics::gauge!("ashlar_raft_outdated_node").set(0.0);
        Self {
            wal,
            node,
            own,
            reached: AtomicU64::new(own.incarnation),
            known: Mutex::new(known),
            keeping: tokio::sync::Mutex::default(),
            outdated: watch::channel(None).0,
        }
    }

    /// This node's current boot.
    pub(crate) fn own(&self) -> Boot {
        self.own
    }

    /// Records that this node has durably raised its incarnation.
    pub(crate) fn note_reached(&self, reached: u64) {
        self.reached.fetch_max(reached, Ordering::Relaxed);
    }

    /// The newest known boot of a peer.
    pub(crate) fn known(&self, peer: u64) -> Boot {
        let known = self.known.lock();
        known.get(&peer).copied().unwrap_or_default()
    }

    /// Accepts `boot` unless it is outdated. A newer boot is durable when this returns.
    pub(crate) async fn accept(&self, peer: u64, boot: Boot) -> Result<(), BootRefused> {
        if self.is_known(peer, boot)? {
            return Ok(());
        }
        let _one = self.keeping.lock().await;
        if self.is_known(peer, boot)? {
            return Ok(());
        }
        self.keep(peer, boot).await
    }

    /// Durably records that a running peer has raised its incarnation to `reached`. Its next boot
    /// must exceed that.
    pub(crate) async fn keep_reached(
        &self,
        peer: u64,
        boot: Boot,
        reached: u64,
    ) -> Result<(), BootRefused> {
        let _one = self.keeping.lock().await;
        // Check again: a newer boot may have been accepted meanwhile, and this older one must not
        // outdate it.
        self.is_known(peer, boot)?;
        let key = reached_key(peer);
        if reached <= boot.incarnation.max(self.known(key).incarnation) {
            return Ok(());
        }
        self.keep(key, Boot { incarnation: reached, ..boot }).await
    }

    async fn keep(&self, key: u64, boot: Boot) -> Result<(), BootRefused> {
        if let Some(wal) = &self.wal {
            wal.note_durable(key, boot.to_note()).await?;
        }
        self.known.lock().insert(key, boot);
        Ok(())
    }

    fn is_known(&self, peer: u64, told: Boot) -> Result<bool, BootRefused> {
        let running = self.known(peer);
        if running == told {
            return Ok(true);
        }
        let reached = self.known(reached_key(peer));
        // Log damage may have lost the boot's record but kept its announcement. That outdates other
        // boots, but not the one that made it.
        let is_of_another = reached.nonce != told.nonce;
        let is_newest = is_of_another && reached.incarnation > running.incarnation;
        let known = if is_newest { reached } else { running };
        if known.outdates(told) {
            metrics::counter!("ashlar_raft_refused_boots_total", "peer" => peer.to_string())
                .increment(1);
            return Err(BootRefused::Outdated { peer, told, known });
        }
        Ok(false)
    }

    /// Handles a peer's report that it knows this node as `boot`. Unless that boot is older, this
    /// node is outdated.
    pub(crate) fn told_of_self(&self, by: u64, boot: Boot) {
        if !boot.outdates(self.own) {
            return;
        }
        let is_behind = boot.incarnation >= self.reached.load(Ordering::Relaxed);
        let advice = if is_behind { ADVICE_BEHIND } else { ADVICE_AHEAD };
        let (node, own) = (self.node, self.own);
        let why = format!(
            "node-{by} has node-{node} registered as {boot}, but this process is {own}: {advice}"
        );
        let told = |now: &mut Option<Outdated>| {
            // A report that this node is stale overrides an earlier one about a clone.
            let is_news = now.as_ref().is_none_or(|known| is_behind && !known.is_behind);
            if is_news {
                *now = Some(Outdated { why: why.clone(), is_behind });
            }
            is_news
        };
        if self.outdated.send_if_modified(told) {
            tracing::error!(why, "the cluster refuses this node");
            metrics::gauge!("ashlar_raft_outdated_node").set(1.0);
        }
    }

    /// The reason, if a peer has refused this node.
    pub(crate) fn outdated(&self) -> Option<String> {
        self.outdated.borrow().as_ref().map(|told| told.why.clone())
    }

    /// Waits until a peer refuses this node.
    pub(crate) async fn until_outdated(&self) -> String {
        self.until_told(|_| true).await
    }

    /// Waits for a refusal which shows that this node may be a stale image.
    pub(crate) async fn until_behind(&self) -> String {
        self.until_told(|told| told.is_behind).await
    }

    async fn until_told(&self, counts: fn(&Outdated) -> bool) -> String {
        let mut outdated = self.outdated.subscribe();
        loop {
            let told = outdated.borrow_and_update().clone();
            if let Some(Outdated { why, .. }) = told.filter(counts) {
                return why;
            }
            if outdated.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// The peer may have heard from a clone, but the evidence suggests that this node is the stale one.
const ADVICE_BEHIND: &str = "this directory is an old image or a copy of the node and cannot rejoin the cluster. Stop this process and join as a new node with an empty directory. If this is the original node and a copy was started elsewhere, stop the copy and restart this node";
const ADVICE_AHEAD: &str = "a copy of the node was started from an older image and registered first. Stop the copy and restart this node; until then it serves its disks but no metadata";

/// The WAL key for a peer's announced incarnation.
fn reached_key(peer: u64) -> u64 {
    peer | BEYOND_IDS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::restore_generation::RestoreGeneration;
    use ashlar_host::{CutStyle, Host, SimDisk};
    use ashlar_types::ClusterId;
    use ashlar_wal::WalConfig;
    use futures::FutureExt;
    use std::sync::Arc;

    const OWN: Boot = Boot { incarnation: 3, nonce: 9 };

    fn open(disk: &SimDisk) -> Boots {
        let host = Host::real().with_disk(Arc::new(disk.boot()));
        let config = WalConfig { file_bytes: 1 << 20, ..WalConfig::new("/wal".into()) };
        Boots::load(Wal::open(&host, config).expect("opens"), 1, OWN)
    }

    fn boot(incarnation: u64, nonce: u64) -> Boot {
        Boot { incarnation, nonce }
    }

    #[tokio::test]
    async fn r10_an_older_boot_and_another_one_of_the_same_incarnation_are_refused_after_a_restart_too()
     {
        let disk = SimDisk::new();
        open(&disk).accept(2, boot(5, 1)).await.expect("the first that is heard");
        for style in [CutStyle::DropAll, CutStyle::Torn { seed: 1 }] {
            disk.cut(style);
            let boots = open(&disk);
            boots.accept(2, boot(5, 1)).await.expect("the same");
            for outdated in [boot(4, 1), boot(5, 2), boot(0, 0)] {
                let refused = boots.accept(2, outdated).await;
                assert!(matches!(refused, Err(BootRefused::Outdated { .. })), "{refused:?}");
            }
        }
        disk.cut(CutStyle::KeepAll);
        let boots = open(&disk);
        boots.accept(2, boot(6, 4)).await.expect("a later one");
        assert!(boots.accept(2, boot(5, 1)).await.is_err());
        assert_eq!(boots.accept(3, boot(1, 1)).await, Ok(()), "another node");
    }

    #[tokio::test]
    async fn r10_an_image_of_a_running_node_is_refused_however_often_it_starts() {
        let disk = SimDisk::new();
        let (boots, running) = (open(&disk), boot(5, 1));
        boots.accept(2, running).await.expect("heard");
        boots.keep_reached(2, running, 1000).await.expect("kept");
        boots.keep_reached(2, running, 5).await.expect("known");
        for style in [CutStyle::DropAll, CutStyle::Torn { seed: 1 }] {
            disk.cut(style);
            let boots = open(&disk);
            assert_eq!(boots.accept(2, running).await, Ok(()), "it runs on");
            assert_eq!(boots.known(2), running, "messages are meant for it");
            for incarnation in [6, 7, 1000] {
                let refused = boots.accept(2, boot(incarnation, 2)).await;
                assert!(matches!(refused, Err(BootRefused::Outdated { .. })), "{refused:?}");
            }
        }
        disk.cut(CutStyle::KeepAll);
        let boots = open(&disk);
        assert_eq!(boots.accept(2, boot(1001, 3)).await, Ok(()), "the node itself starts again");
        assert!(
            boots.keep_reached(2, running, 5000).await.is_err(),
            "the range was merged into another"
        );
        assert_eq!(boots.accept(2, boot(1002, 4)).await, Ok(()), "and outdates no later one");
    }

    /// A boot is recorded once and announcements every minute, so corruption may affect only the
    /// former.
    #[tokio::test]
    async fn l1_a_node_is_heard_also_where_rot_has_taken_the_note_of_its_boot() {
        let disk = SimDisk::new();
        let (boots, running) = (open(&disk), boot(6, 4));
        boots.accept(2, boot(5, 1)).await.expect("the one before");
        boots.keep(reached_key(2), boot(1000, 4)).await.expect("kept");
        assert!(boots.accept(2, boot(7, 5)).await.is_err(), "an image");
        assert_eq!(boots.accept(2, running).await, Ok(()), "it runs");
        assert_eq!(boots.known(2), running);
        disk.cut(CutStyle::DropAll);
        let boots = open(&disk);
        assert_eq!(boots.accept(2, running).await, Ok(()));
        assert!(boots.accept(2, boot(7, 5)).await.is_err(), "an image");
        assert_eq!(boots.accept(2, boot(1001, 6)).await, Ok(()), "it starts again");
        assert!(boots.accept(2, running).await.is_err(), "the range was merged into another");
    }

    /// A bootstrap list may start with node id 0.
    #[tokio::test]
    async fn l1_how_far_a_node_has_come_is_not_taken_for_a_life_of_the_cluster() {
        let disk = SimDisk::new();
        let boots = open(&disk);
        for peer in [0, 2] {
            boots.accept(peer, boot(5, 1)).await.expect("heard");
            boots.keep_reached(peer, boot(5, 1), 1000).await.expect("kept");
        }
        assert_eq!(
            RestoreGeneration::load(boots.wal.clone().expect("it has one"), ClusterId(7)).number(),
            0
        );
    }

    #[tokio::test]
    async fn a_boot_that_was_not_synced_is_not_accepted() {
        let disk = SimDisk::new();
        let boots = open(&disk);
        boots.accept(2, boot(5, 1)).await.expect("kept");
        disk.fail_sync_after(0);
        assert!(matches!(boots.accept(2, boot(6, 1)).await, Err(BootRefused::NotKept(_))));
        assert_eq!(boots.known(2), boot(5, 1));
        // Power fails before the sync. The boot was never answered, so forgetting it is safe.
        disk.cut(CutStyle::DropAll);
        let boots = open(&disk);
        assert_eq!(boots.known(2), boot(5, 1));
        assert_eq!(boots.accept(2, boot(6, 7)).await, Ok(()));
        assert!(boots.accept(2, boot(6, 1)).await.is_err());
    }

    #[tokio::test]
    async fn a_node_that_is_told_of_a_newer_start_of_itself_knows_that_it_is_an_old_image() {
        let boots = open(&SimDisk::new());
        for older in [Boot::default(), boot(2, 77), OWN] {
            boots.told_of_self(2, older);
            assert_eq!(boots.outdated(), None);
        }
        boots.told_of_self(2, boot(3, 10));
        assert!(boots.until_outdated().await.contains("empty directory"));
        assert!(boots.until_behind().await.contains("empty directory"));
    }

    /// A peer was offline when the node started, and heard from the clone first.
    #[tokio::test]
    async fn d4_a_node_that_has_come_further_than_its_copy_does_not_take_itself_for_old() {
        let boots = open(&SimDisk::new());
        boots.note_reached(1000);
        boots.told_of_self(2, boot(4, 10));
        let told = boots.until_outdated().await;
        assert!(told.contains("restart this node") && !told.contains("empty"), "{told}");
        assert_eq!(boots.until_behind().now_or_never(), None);
        boots.told_of_self(3, boot(1000, 11));
        assert!(boots.until_behind().await.contains("empty directory"), "of the node that ran on");
    }
}
