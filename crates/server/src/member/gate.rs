//! Refuses removed nodes on the internal port.
//!
//! A node that this one does not know was either removed or has just joined; only the root can tell. While the root does
//! not answer the node is admitted, because a quorum may depend on it.

use crate::member::address_book::AddressBook;
use ashlar_client::Client;
use ashlar_host::{Host, Monotonic};
use ashlar_types::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const VERDICT_LASTS: Duration = Duration::from_secs(10);
/// How long a node may still read metadata after its removal, so that it learns of it.
const GRACE: Duration = Duration::from_secs(15);
const QUERY_PATH: &str = "/ashlar.v1.Metadata/Query";

pub(crate) struct MemberGate {
    host: Host,
    client: Client,
    own: NodeId,
    book: AddressBook,
    callers: Mutex<BTreeMap<NodeId, Caller>>,
}

#[derive(Default, Clone, Copy)]
struct Caller {
    last_known: Option<Monotonic>,
    checked: Option<Monotonic>,
    is_removed: bool,
}

impl MemberGate {
    pub(crate) fn new(host: &Host, client: &Client, own: NodeId, book: &AddressBook) -> Self {
        Self {
            host: host.clone(),
            client: client.clone(),
            own,
            book: book.clone(),
            callers: Mutex::default(),
        }
    }

    fn update(&self, node: NodeId, change: impl FnOnce(&mut Caller)) -> Caller {
        let mut callers = self.callers.lock();
        let caller = callers.entry(node).or_default();
        change(caller);
        *caller
    }
}

#[tonic::async_trait]
impl ashlar_wire::Gate for MemberGate {
    async fn admits(&self, node: NodeId, path: &str) -> bool {
        let now = self.host.clock.now();
        if node == self.own || self.book.load().contains_key(&node) {
            self.update(node, |caller| {
                *caller = Caller { last_known: Some(now), ..Caller::default() }
            });
            return true;
        }
        let mut caller = self.update(node, |_| {});
        if !caller.is_removed && caller.checked.is_none_or(|at| now >= at + VERDICT_LASTS) {
            // Raft gives up on a call sooner than the lookup does, and must not wait again at each retry.
            if path.starts_with("/ashlar.v1.Raft/")
                || path.starts_with("/ashlar.v1.NodeHeartbeat/")
                || self.client.map().nodes.is_empty()
            {
                self.update(node, |caller| caller.checked = Some(now));
            }
            let map = self.host.clock.timeout(LOOKUP_TIMEOUT, self.client.map_now()).await;
            caller = self.update(node, |caller| {
                caller.checked = Some(now);
                caller.is_removed |= matches!(map, Ok(Ok(map)) if !map.nodes.contains_key(&node));
            });
        }
        !caller.is_removed
            || (path == QUERY_PATH && caller.last_known.is_some_and(|at| now < at + GRACE))
    }
}
