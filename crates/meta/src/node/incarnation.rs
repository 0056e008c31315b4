//! Announces this node's incarnation to peers, so that they can refuse a stale image of it (see
//! `boots`).
//!
//! The recipients are the nodes that share a range with it, and the root's voters, which also hear
//! from nodes without metadata. The root's own state records only a node's last start, and would
//! accept an image taken since then. Recording more there would cost an entry per node per minute
//! in an idle cluster.
//!
//! Announcements use the heartbeat RPC, which belongs to no range. Peers on an older release store
//! nothing, and are not waited for.

use super::inner::Inner;
use super::status;
use crate::codec::{Message, message_bytes};
use crate::identity::boots::{Boot, Boots};
use crate::identity::restore_generation::RestoreGeneration;
use crate::network::{Addresses, Sender};
use crate::raft::Timing;
use ashlar_host::Host;
use ashlar_types::{ClusterId, NodeId};
use ashlar_wire::proto::Frame;
use ashlar_wire::{Class, Dialer};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::{Code, Status};

/// The result of an announcement to one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Told {
    /// The peer stored it.
    Kept,
    /// The peer's release does not store incarnations.
    Forgotten,
    /// The peer did not respond, or refuses this node.
    Failed,
}

/// The incarnation announcer for one process run. Clones represent the same run.
#[derive(Clone)]
pub struct Herald {
    sender: Sender,
    /// `None`: the node holds no metadata.
    metadata: Option<Arc<Inner>>,
}

impl std::fmt::Debug for Herald {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Herald({})", self.sender.node)
    }
}

impl Herald {
    /// Creates the announcer of a node without the metadata role. Call once per process: each call
    /// counts as another start.
    pub fn new(
        host: Host,
        dialer: Dialer,
        addresses: Addresses,
        cluster: ClusterId,
        node: NodeId,
        incarnation: u64,
    ) -> Self {
        let own = Boot { incarnation, nonce: host.random.next_u64() };
        let sender = Sender {
            host,
            dialer,
            addresses,
            life: Arc::new(RestoreGeneration::of_others(cluster)),
            node,
            boots: Arc::new(Boots::forgetful(node.0, own)),
            heartbeats: Arc::default(),
            call_limits: Arc::default(),
            append_timeout: Timing::default().election_min,
        };
        Self { sender, metadata: None }
    }

    /// The announcer of a node with the metadata role.
    pub(super) fn of(metadata: &Arc<Inner>) -> Self {
        Self { sender: metadata.sender.clone(), metadata: Some(metadata.clone()) }
    }

    /// Announces the incarnation `reached`, which must already be durable. `root` lists the root's
    /// voters.
    ///
    /// Returns the number of peers that stored it and will refuse a later start without a higher
    /// one. Returns 0 if this node is itself refused.
    pub async fn tell(&self, root: &[NodeId], reached: u64) -> usize {
        self.sender.boots.note_reached(reached);
        let told = self.tell_all(root, reached).await;
        let kept = told.into_iter().filter(|&one| one == Told::Kept).count();
        if self.is_outdated() { 0 } else { kept }
    }

    async fn tell_all(&self, root: &[NodeId], reached: u64) -> Vec<Told> {
        let witnesses = self.witnesses(root).into_iter();
        join_all(witnesses.map(|peer| self.sender.tell_incarnation(peer.0, reached))).await
    }

    /// Announces this start. Returns whether a peer accepts it as the newest, or no peer stores
    /// incarnations.
    pub async fn is_heard(&self, root: &[NodeId]) -> bool {
        self.tell_of_start(root).await.is_some_and(|told| {
            let nobody_knows = told.iter().all(|&one| one == Told::Forgotten);
            nobody_knows || told.contains(&Told::Kept)
        })
    }

    /// As [`Self::is_heard`], but all peers must accept: an offline one may know a later start.
    pub async fn is_heard_by_all(&self, root: &[NodeId]) -> bool {
        let told = self.tell_of_start(root).await;
        told.is_some_and(|told| told.iter().all(|&one| one == Told::Kept))
    }

    /// Returns `None` if this node is refused or has stopped.
    async fn tell_of_start(&self, root: &[NodeId]) -> Option<Vec<Told>> {
        if let Some(metadata) = &self.metadata {
            for group in metadata.groups() {
                // A group's voters are known only once it has answered a first request.
                drop(group.raft.is_initialized().await);
            }
            if metadata.has_ended() {
                return None;
            }
        }
        let told = self.tell_all(root, self.sender.boots.own().incarnation).await;
        (!self.is_outdated()).then_some(told)
    }

    /// Whether a peer refuses this start. See [`Herald::until_outdated`].
    pub fn is_outdated(&self) -> bool {
        self.sender.boots.outdated().is_some()
    }

    /// Waits until a peer refuses this start because it knows another that is not older, and
    /// returns the explanation. The node then takes no part in any group.
    pub async fn until_outdated(&self) -> String {
        self.sender.boots.until_outdated().await
    }

    /// Waits for a refusal which shows that this node's data directory is no newer than the start
    /// the peer knows, so that the node is a stale image or a clone. Does not return if the peer
    /// merely heard from a clone first.
    pub async fn until_behind(&self) -> String {
        self.sender.boots.until_behind().await
    }

    fn witnesses(&self, root: &[NodeId]) -> BTreeSet<NodeId> {
        let groups = self.metadata.iter().flat_map(|metadata| metadata.groups());
        let voters = groups.flat_map(|group| status(&group).voters);
        let all = voters.chain(root.iter().copied());
        all.filter(|&voter| voter != self.sender.node).collect()
    }
}

impl Sender {
    async fn tell_incarnation(&self, peer: u64, reached: u64) -> Told {
        let told = async {
            match self.say_incarnation(peer, reached).await {
                Err(refusal) if self.learn(peer, &refusal).await => {
                    self.say_incarnation(peer, reached).await
                }
                answered => answered,
            }
        };
        // An older release does not know this message type or RPC.
        let forgets = [Code::InvalidArgument, Code::Unimplemented];
        match self.host.clock.timeout(self.append_timeout, told).await {
            Ok(Ok(())) => Told::Kept,
            Ok(Err(status)) if forgets.contains(&status.code()) => Told::Forgotten,
            Ok(Err(_)) | Err(_) => Told::Failed,
        }
    }

    async fn say_incarnation(&self, peer: u64, reached: u64) -> Result<(), Status> {
        // Every node already has this connection, for metadata requests.
        let client = self.client(peer, Class::Metadata);
        let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
        metrics::counter!("ashlar_rpc_sent_total", "peer" => peer.to_string(), "service" => "raft incarnation")
            .increment(1);
        let body = message_bytes(&self.envelope(peer), &Message::Incarnation(reached));
        client.heartbeats(Frame { range: 0, body, last: true }).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::heartbeats::tests::{PEER, pair};
    use std::sync::atomic::Ordering;

    /// Otherwise no node could start until the root's voters were upgraded.
    #[tokio::test]
    async fn l1_a_start_does_not_wait_for_peers_whose_release_keeps_nothing() {
        let (follower, sender) = pair().await;
        let mut announcer = Herald { sender, metadata: None };
        let peer = NodeId(PEER);
        for knows_the_call in [false, true] {
            follower.is_of_earlier_release.store(!knows_the_call, Ordering::Relaxed);
            assert!(announcer.is_heard(&[peer]).await);
            assert!(!announcer.is_heard_by_all(&[peer]).await, "it may know better all the same");
            assert_eq!(announcer.tell(&[peer], 7).await, 0, "it is not to raise its incarnation");
        }
        let address = move |node: NodeId| (node == peer).then(|| "follower".to_owned());
        announcer.sender.addresses = Arc::new(address);
        assert!(!announcer.is_heard(&[peer, NodeId(3)]).await, "who is away may know more");
    }
}
