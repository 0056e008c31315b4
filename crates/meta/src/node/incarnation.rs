//! Tells others how far the incarnation of this node has come (`boots`).
//!
//! Those who share ranges with it count its votes. The voters of the root hear it of every node, also of one that holds no
//! metadata: the root itself knows only the last start of a node, and would take an image of one that has run since for its
//! next. It could know more, but that would be an entry a minute of each node, in a cluster where nothing else happens.
//!
//! It goes by the call for heartbeats, which belongs to no range. A peer of an earlier release does not understand it, and keeps
//! nothing: nobody waits for it.

use super::inner::Inner;
use super::status;
use crate::codec::{Message, message_bytes};
use crate::identity::boots::{Boot, Boots};
use crate::identity::life::Life;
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

/// What has become of a word to one of those who remember.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Told {
    /// It has kept it.
    Kept,
    /// It is of a release that keeps nothing.
    Forgotten,
    /// It did not answer, or it refuses this node.
    InVain,
}

/// Speaks for this start of a node. A clone speaks for the same one.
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
    /// That of a node without the metadata role. Each one is another start: a node has one.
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
            life: Arc::new(Life::of_others(cluster)),
            node,
            boots: Arc::new(Boots::forgetful(node.0, own)),
            heartbeats: Arc::default(),
            call_limits: Arc::default(),
            patience: Timing::default().election_min,
        };
        Self { sender, metadata: None }
    }

    /// That of a node with it.
    pub(super) fn of(metadata: &Arc<Inner>) -> Self {
        Self { sender: metadata.sender.clone(), metadata: Some(metadata.clone()) }
    }

    /// Tells what the incarnation of this node has come to while it runs, and how many have kept that: they refuse a next start
    /// that has not a higher one. It must be durable here before. 0: nobody has heard it, or this node is itself an old image.
    ///
    /// `root`: the voters of the root.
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

    /// Tells of this start; whether one of them takes it for the newest one of the node, or there is nobody who could know.
    pub async fn is_heard(&self, root: &[NodeId]) -> bool {
        self.tell_of_start(root).await.is_some_and(|told| {
            let nobody_knows = told.iter().all(|&one| one == Told::Forgotten);
            nobody_knows || told.contains(&Told::Kept)
        })
    }

    /// The same, and whether all of them do: whoever is away may know a later start.
    pub async fn is_heard_by_all(&self, root: &[NodeId]) -> bool {
        let told = self.tell_of_start(root).await;
        told.is_some_and(|told| told.iter().all(|&one| one == Told::Kept))
    }

    /// `None`: it is refused, or has ended.
    async fn tell_of_start(&self, root: &[NodeId]) -> Option<Vec<Told>> {
        if let Some(metadata) = &self.metadata {
            for group in metadata.groups() {
                // who votes in a group is known when it has answered for the first time
                drop(group.raft.is_initialized().await);
            }
            if metadata.has_ended() {
                return None;
            }
        }
        let told = self.tell_all(root, self.sender.boots.own().incarnation).await;
        (!self.is_outdated()).then_some(told)
    }

    /// Whether somebody refuses this start: see [`Herald::until_outdated`].
    pub fn is_outdated(&self) -> bool {
        self.sender.boots.outdated().is_some()
    }

    /// Waits until somebody refuses this start, for he knows another one of the node that is not older; gives that as a sentence.
    /// From then on the node takes no part in any group.
    pub async fn until_outdated(&self) -> String {
        self.sender.boots.until_outdated().await
    }

    /// Waits until somebody does so because of a start than which the directory of this node has not come further: then it is an
    /// old image, or a copy, as far as anybody can tell. It is none where he has only heard of a copy first.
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
        // the kind of the message, or the call itself, is not known there
        let forgets = [Code::InvalidArgument, Code::Unimplemented];
        match self.host.clock.timeout(self.patience, told).await {
            Ok(Ok(())) => Told::Kept,
            Ok(Err(status)) if forgets.contains(&status.code()) => Told::Forgotten,
            Ok(Err(_)) | Err(_) => Told::InVain,
        }
    }

    async fn say_incarnation(&self, peer: u64, reached: u64) -> Result<(), Status> {
        // every node has this connection, to ask for metadata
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

    /// Where the voters of the root are upgraded last, no start before would be heard.
    #[tokio::test]
    async fn l1_a_start_does_not_wait_for_peers_whose_release_keeps_nothing() {
        let (follower, sender) = pair().await;
        let mut herald = Herald { sender, metadata: None };
        let peer = NodeId(PEER);
        for knows_the_call in [false, true] {
            follower.is_of_earlier_release.store(!knows_the_call, Ordering::Relaxed);
            assert!(herald.is_heard(&[peer]).await);
            assert!(!herald.is_heard_by_all(&[peer]).await, "it may know better all the same");
            assert_eq!(herald.tell(&[peer], 7).await, 0, "it is not to raise its incarnation");
        }
        let address = move |node: NodeId| (node == peer).then(|| "follower".to_owned());
        herald.sender.addresses = Arc::new(address);
        assert!(!herald.is_heard(&[peer, NodeId(3)]).await, "who is away may know more");
    }
}
