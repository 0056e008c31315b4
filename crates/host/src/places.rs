//! The places of a port: each connection that it serves has one.
//!
//! Where all are taken and somebody else comes, the port stops waiting for a peer who has no request under way: who does not
//! end his handshake, says nothing, or still sends what nobody reads. He goes who has been waited for the longest. So one
//! address that opens all the connections there are keeps nobody out (S5). Who has just come is heard for a moment: else
//! newcomers would drive each other out before they can say what they want. Nor is he cut who was answered a moment ago: his
//! next request may be on its way. Where there are only such peers, one after another is told with his answer that it is his
//! last one here ([`Place::ends_with_answer`]).

use crate::{Clock, Monotonic, Shutdown};
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How long everybody is heard: time for a handshake and a head from far away.
const HEARD: Duration = Duration::from_secs(1);
/// Whoever goes on asking has sent his next request by then.
const SILENT: Duration = Duration::from_millis(100);
/// How soon another one is asked to go: the first may have begun a request just then.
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

/// Whom a port waits for; by number, so the one that it has waited for the longest comes first.
#[derive(Default)]
struct Waits {
    begun: u64,
    peers: BTreeMap<u64, Peer>,
    /// Nobody can be told to go: he goes who is answered next.
    ends_answered: bool,
}

/// When a peer came, since when he is waited for, and how he is told to go.
struct Peer {
    came: Monotonic,
    since: Monotonic,
    needed: Shutdown,
}

/// A connection's place at its port. It is free again when the last clone is gone.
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

    /// A place for somebody who has come.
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

    /// Tells somebody to go. `false`: there is nobody who can be told.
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

    /// Waits for a peer who has no request under way: for so long, or until somebody else needs the place.
    pub fn wait(&self, span: Duration) -> BoxFuture<'static, ()> {
        // of this wait only: who has begun a request when he is told to go stays, and another one is told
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

    /// Whether the connection is to end with the answer that is about to be given: somebody else needs a place, and nobody can
    /// be told to go in another way. Asked once an answer.
    pub fn ends_with_answer(&self) -> bool {
        let is_heard = self.clock.now() - self.came >= HEARD;
        is_heard && std::mem::take(&mut lock(&self.waits).ends_answered)
    }

    /// Whether a wait has ended because somebody else needs it.
    pub(crate) fn is_needed(&self) -> bool {
        self.is_needed.load(Ordering::Relaxed)
    }
}

/// Keeps a peer among those who are waited for.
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
