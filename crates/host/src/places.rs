//! The connection slots ("places") of a port.
//!
//! When all slots are taken, a new connection evicts the peer that has waited longest without an
//! active request: one that is in its handshake, idle, or sending an unread body. One address
//! therefore cannot lock others out by opening every connection (S5).
//!
//! New peers get a grace period, or they would evict each other before sending a request. So do
//! peers that were just answered, whose next request may be in flight. If only such peers remain,
//! connections close one at a time after their next response ([`Place::ends_with_answer`]).

use crate::{Clock, Monotonic, Shutdown};
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The grace period of a new connection: enough for a handshake and a request head from far away.
const HEARD: Duration = Duration::from_secs(1);
/// An active client sends its next request within this time.
const SILENT: Duration = Duration::from_millis(100);
/// The delay before another eviction, since the first peer may just have begun a request.
const NEXT: Duration = Duration::from_millis(10);
/// Enough descriptors for the shard connections of one request.
const CLOSED_AT_ONCE: usize = 16;

/// See the module.
pub(crate) struct Places {
    free: Arc<Semaphore>,
    count: u32,
    clock: Arc<dyn Clock>,
    waits: Arc<Mutex<Waits>>,
}

/// The peers without an active request, longest waiting first.
#[derive(Default)]
struct Waits {
    begun: u64,
    peers: BTreeMap<u64, Peer>,
    /// No peer can be evicted, so the next connection to get a response closes.
    ends_answered: bool,
}

/// A waiting peer's arrival time, the start of its wait, and its eviction signal.
struct Peer {
    came: Monotonic,
    since: Monotonic,
    needed: Shutdown,
}

/// A connection slot. It is freed when the last clone is dropped.
#[derive(Clone)]
pub struct Place {
    _permit: Arc<OwnedSemaphorePermit>,
    peer: Option<SocketAddr>,
    came: Monotonic,
    is_needed: Arc<AtomicBool>,
    clock: Arc<dyn Clock>,
    waits: Arc<Mutex<Waits>>,
}

impl Places {
    pub(crate) fn new(clock: Arc<dyn Clock>, count: u32) -> Self {
        let free = Arc::new(Semaphore::new(count as usize));
        Self { free, count, clock, waits: Arc::default() }
    }

    /// Takes a slot for a new connection, evicting another if necessary.
    pub(crate) async fn take(&self) -> Place {
        loop {
            if let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() {
                return self.place(permit);
            }
            let is_told = self.make_room();
            let free = Arc::clone(&self.free).acquire_owned();
            if let Ok(permit) = self.clock.timeout(NEXT, free).await {
                return self.place(permit.expect("nobody closes the semaphore"));
            }
            lock(&self.waits).ends_answered = !is_told;
        }
    }

    /// Closes some of the longest idle connections, to free their descriptors.
    pub(crate) fn close_idle(&self) {
        for _ in 0..CLOSED_AT_ONCE {
            if !self.make_room() {
                break;
            }
        }
    }

    /// Waits until all places are free.
    pub(crate) async fn all_free(&self) {
        drop(self.free.acquire_many(self.count).await);
    }

    fn place(&self, permit: OwnedSemaphorePermit) -> Place {
        lock(&self.waits).ends_answered = false;
        Place {
            _permit: Arc::new(permit),
            peer: None,
            came: self.clock.now(),
            is_needed: Arc::default(),
            clock: Arc::clone(&self.clock),
            waits: Arc::clone(&self.waits),
        }
    }

    /// Evicts one peer. Returns `false` if none is eligible.
    fn make_room(&self) -> bool {
        let longest = lock(&self.waits).take_longest(self.clock.now());
        if let Some(peer) = &longest {
            peer.needed.request();
        }
        longest.is_some()
    }
}

impl Waits {
    fn take_longest(&mut self, now: Monotonic) -> Option<Peer> {
        let may_go = |peer: &Peer| now - peer.came >= HEARD && now - peer.since >= SILENT;
        let longest = self.peers.iter().find(|(_, peer)| may_go(peer));
        let number = *longest?.0;
        self.peers.remove(&number)
    }
}

impl Place {
    /// The remote address of the connection.
    pub fn peer(&self) -> Option<SocketAddr> {
        self.peer
    }

    pub(crate) fn with_peer(self, peer: SocketAddr) -> Self {
        Self { peer: Some(peer), ..self }
    }

    /// Waits for a peer without an active request, until `span` has passed or the slot is needed.
    pub fn wait(&self, span: Duration) -> BoxFuture<'static, ()> {
        // The signal covers only this wait. A peer that has begun a request stays, and another is
        // evicted.
        let told = Shutdown::default();
        let (waiting, time) = (Waiting::begin(self, told.clone()), self.clock.sleep(span));
        let is_needed = Arc::clone(&self.is_needed);
        Box::pin(async move {
            let _waiting = waiting;
            tokio::select! {
                biased;
                () = told.requested() => is_needed.store(true, Ordering::Relaxed),
                () = time => {}
            }
        })
    }

    /// Whether to close the connection after the upcoming response, because a slot is needed and no
    /// peer can be evicted. Call it once per response.
    pub fn ends_with_answer(&self) -> bool {
        let is_heard = self.clock.now() - self.came >= HEARD;
        is_heard && std::mem::take(&mut lock(&self.waits).ends_answered)
    }

    /// Whether a wait ended by eviction.
    pub(crate) fn is_needed(&self) -> bool {
        self.is_needed.load(Ordering::Relaxed)
    }
}

/// Keeps a peer registered as waiting until dropped.
struct Waiting {
    waits: Arc<Mutex<Waits>>,
    number: u64,
}

impl Waiting {
    fn begin(place: &Place, needed: Shutdown) -> Self {
        let peer = Peer { came: place.came, since: place.clock.now(), needed };
        let mut waits = lock(&place.waits);
        waits.begun += 1;
        let number = waits.begun;
        waits.peers.insert(number, peer);
        Self { waits: Arc::clone(&place.waits), number }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        lock(&self.waits).peers.remove(&self.number);
    }
}

fn lock(waits: &Mutex<Waits>) -> MutexGuard<'_, Waits> {
    waits.lock()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealClock;

    #[tokio::test(start_paused = true)]
    async fn who_has_begun_a_request_when_he_is_told_to_go_is_waited_for_again() {
        let clock: Arc<dyn Clock> = Arc::new(RealClock::default());
        let places = Places::new(Arc::clone(&clock), 1);
        let place = places.take().await;
        let waiting = place.wait(HEARD * 5);
        clock.sleep(HEARD).await;
        assert!(places.make_room(), "he is told");
        drop(waiting);
        let begun = clock.now();
        place.wait(HEARD * 5).await;
        assert_eq!((clock.now() - begun).as_secs(), 5);
        assert!(!place.is_needed());
    }
}
