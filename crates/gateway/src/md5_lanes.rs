//! The MD5 of uploads, computed for several at once.
//!
//! Eight streams hashed together cost little more than one (`docs/adr/0008`), so bodies send their pieces to a shared
//! hasher task. There is one hasher per two runtime workers. A body joins the first that has a free lane, or else the
//! least busy one. Short bodies are hashed where they are read. Without SIMD lanes, each body has its own task.
//!
//! A hasher delays a round until it can fill the lanes, or until a body has ended or has a full backlog. It needs no
//! timer, and a stalled body never blocks another.
//!
//! | what | bound |
//! |---|---|
//! | bodies | admission: a body that is not short has a share of the budget |
//! | unhashed pieces of a body | its backlog, and `WAITING_MAX` more; then the body waits |
//! | a round | `ROUND_BYTES` of each of eight bodies |

use ashlar_host::{Host, TaskKind, Tasks};
use ashlar_md5::{BLOCK_BYTES, Feed, LANES, Lanes, Stream};
use bytes::{Buf as _, Bytes};
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::sync::{mpsc, oneshot};

/// Up to this length the digest is computed where the bytes are read.
const INLINE_BYTES_MAX: u64 = 32 * 1024;
/// From this length, overlapping the hash with I/O is worth a hand-off to another thread.
const LONG_BYTES_MIN: u64 = 2 << 20;
/// Pieces on their way to the hasher.
const WAITING_MAX: usize = 2;
/// A body's backlog is full at either limit. Pieces are counted because a small one can retain a large buffer.
const BACKLOG_PIECES_MAX: usize = 6;
const BACKLOG_BYTES_MAX: usize = 768 * 1024;
/// Bodies that wait to be known to the task.
const ARRIVALS_MAX: usize = 64;
/// What a round takes of a body at most.
const ROUND_BYTES: usize = 256 * 1024;
/// A rest shorter than this is hashed by itself: it would cut the round of its neighbours short.
const TOGETHER_BYTES_MIN: usize = 1024;

/// Computes the MD5 of many bodies; cheap to clone. The tasks end with the last clone and the last body.
#[derive(Clone)]
pub struct Md5Lanes {
    host: Host,
    hashers: Arc<[HasherHandle]>,
}

struct HasherHandle {
    arrivals: mpsc::Sender<Body>,
    /// Each of the hasher's bodies holds a clone.
    membership: Arc<()>,
}

impl HasherHandle {
    fn bodies(&self) -> usize {
        Arc::strong_count(&self.membership) - 1
    }
}

impl std::fmt::Debug for Md5Lanes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Md5Lanes").field("hashers", &self.hashers.len()).finish()
    }
}

/// The MD5 of one body.
#[derive(Debug)]
pub struct BodyMd5(Place);

#[derive(Debug)]
enum Place {
    Inline(Box<Stream>),
    Task {
        pieces: mpsc::Sender<Bytes>,
        digest: oneshot::Receiver<Stream>,
    },
    /// The task has failed.
    Lost,
}

impl Md5Lanes {
    /// Begins. Must be called within a runtime.
    pub fn new(host: &Host) -> Self {
        Self::for_workers(host, tokio::runtime::Handle::current().metrics().num_workers())
    }

    fn for_workers(host: &Host, workers: usize) -> Self {
        let Some(lanes) = Lanes::find() else { return Self::each_alone(host) };
        let hashers = (0..workers.div_ceil(2)).map(|_| {
            let (handle, hasher) = hasher(lanes, workers);
            // open requests of the drain need it: it does not watch the shutdown
            let _runs_on = host
                .tasks
                .spawn(TaskKind::Background("md5"), Box::pin(hasher.run(Arc::clone(&host.tasks))));
            handle
        });
        Self { host: host.clone(), hashers: hashers.collect() }
    }

    /// Never hashes two bodies at once.
    pub fn each_alone(host: &Host) -> Self {
        Self { host: host.clone(), hashers: Arc::default() }
    }

    /// For a body of that length.
    pub async fn body(&self, length: u64) -> BodyMd5 {
        let mut md5 = BodyMd5(Place::Inline(Box::default()));
        self.attach(&mut md5, length).await;
        md5
    }

    /// Moves the hashing of a body of that length to a task, unless the body is short.
    pub(crate) async fn attach(&self, md5: &mut BodyMd5, length: u64) {
        let Place::Inline(stream) = &mut md5.0 else { return };
        if length <= INLINE_BYTES_MAX {
            return;
        }
        let (pieces, queue) = mpsc::channel(WAITING_MAX);
        let (done, digest) = oneshot::channel();
        let free = self.hashers.iter().find(|hasher| hasher.bodies() < LANES);
        let hasher = free.or_else(|| self.hashers.iter().min_by_key(|hasher| hasher.bodies()));
        let body = Body {
            stream: std::mem::take(stream),
            backlog: VecDeque::new(),
            queue,
            has_ended: false,
            is_long: length >= LONG_BYTES_MIN,
            done,
            _membership: hasher.map(|hasher| Arc::clone(&hasher.membership)),
        };
        let alone = match hasher {
            // the task has died: it said why
            Some(hasher) => hasher.arrivals.send(body).await.err().map(|refused| refused.0),
            None => Some(body),
        };
        if let Some(body) = alone {
            let _runs_on =
                self.host.tasks.spawn(TaskKind::Request("md5"), Box::pin(body.run_alone()));
        }
        md5.0 = Place::Task { pieces, digest };
    }
}

impl BodyMd5 {
    /// Takes more bytes; waits where too many wait already.
    pub async fn update(&mut self, bytes: &Bytes) {
        match &mut self.0 {
            Place::Inline(stream) => stream.update(bytes),
            // a task that has died says so at the end
            Place::Task { pieces, .. } => drop(pieces.send(bytes.clone()).await),
            Place::Lost => {}
        }
    }

    /// The digest of all of them; `None`: the task has died.
    pub async fn finish(self) -> Option<[u8; 16]> {
        Some(self.0.into_stream().await?.finish())
    }

    /// Hashes further bytes inline. The task visits all its bodies in every round, so thousands of slow ones would delay the rest.
    pub(crate) async fn detach(&mut self) {
        if let Some(stream) = std::mem::replace(&mut self.0, Place::Lost).into_stream().await {
            self.0 = Place::Inline(Box::new(stream));
        }
    }
}

impl Place {
    async fn into_stream(self) -> Option<Stream> {
        match self {
            Self::Inline(stream) => Some(*stream),
            Self::Task { pieces, digest } => {
                drop(pieces);
                digest.await.ok()
            }
            Self::Lost => None,
        }
    }
}

/// A body at its task.
struct Body {
    stream: Stream,
    /// Unhashed pieces. If there are any, the first has at least [`TOGETHER_BYTES_MIN`] and starts a block.
    backlog: VecDeque<Bytes>,
    queue: mpsc::Receiver<Bytes>,
    /// The queue is closed and empty.
    has_ended: bool,
    is_long: bool,
    done: oneshot::Sender<Stream>,
    _membership: Option<Arc<()>>,
}

impl Body {
    async fn run_alone(mut self) {
        while let Some(bytes) = self.queue.recv().await {
            self.stream.update(&bytes);
        }
        self.end();
    }

    /// Nobody waits any more when the upload was given up.
    fn end(self) {
        let _sent = self.done.send(self.stream);
    }

    fn is_ready(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Whether further delay would hold up the upload.
    fn is_urgent(&self) -> bool {
        self.has_ended
            || self.backlog.len() >= BACKLOG_PIECES_MAX
            || self.backlog.iter().map(Bytes::len).sum::<usize>() >= BACKLOG_BYTES_MAX
    }

    /// Fills the backlog. Returns `false` if the body is fully hashed or abandoned.
    fn receive(&mut self, cx: &mut Context<'_>) -> bool {
        while !self.is_urgent() {
            match self.queue.poll_recv(cx) {
                Poll::Ready(Some(bytes)) => self.backlog.push_back(bytes),
                Poll::Ready(None) => self.has_ended = true,
                Poll::Pending => break,
            }
            self.settle();
        }
        (self.is_ready() || !self.has_ended) && !self.done.is_closed()
    }

    fn feed(&mut self, length: usize) -> Feed<'_> {
        Feed { stream: &mut self.stream, bytes: &self.backlog[0][..length] }
    }

    /// Hashes by itself what cannot be hashed with others.
    fn settle(&mut self) {
        while let Some(piece) = self.backlog.front_mut() {
            let missing = self.stream.missing();
            if piece.len() >= missing + TOGETHER_BYTES_MIN {
                self.stream.update(&piece[..missing]);
                return piece.advance(missing);
            }
            self.stream.update(piece);
            self.backlog.pop_front();
        }
    }
}

/// A task that hashes bodies together.
struct Hasher {
    lanes: Lanes,
    /// The number of the runtime's worker threads.
    workers: usize,
    /// `None`: there will be no more.
    arrivals: Option<mpsc::Receiver<Body>>,
    /// In the order in which they get a lane.
    bodies: Vec<Body>,
}

fn hasher(lanes: Lanes, workers: usize) -> (HasherHandle, Hasher) {
    let (arrivals, queue) = mpsc::channel(ARRIVALS_MAX);
    let handle = HasherHandle { arrivals, membership: Arc::default() };
    (handle, Hasher { lanes, workers, arrivals: Some(queue), bodies: Vec::new() })
}

impl Hasher {
    async fn run(mut self, tasks: Arc<dyn Tasks>) {
        while std::future::poll_fn(|cx| self.poll_start(cx)).await {
            if self.wants_thread() {
                let Some(returned) = self.run_on_thread(&*tasks).await else { return };
                self = returned;
            } else {
                // Lets other uploads deliver their pieces first.
                tokio::task::yield_now().await;
                let mut hashed = 0;
                while hashed < ROUND_BYTES && self.is_due() {
                    hashed += self.round();
                }
            }
        }
    }

    /// Like [`Self::poll_due`], but a hand-off to a thread waits for a full backlog, so that it does not happen for each piece.
    fn poll_start(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let due = self.poll_due(cx);
        if self.wants_thread() && !self.bodies.iter().any(Body::is_urgent) {
            return Poll::Pending;
        }
        due
    }

    /// Tokio runs a task on the worker that woke it, so an upload and its hasher take turns even if other cores are idle.
    fn wants_thread(&self) -> bool {
        self.bodies.len().min(LANES) < self.workers && self.bodies.iter().any(|body| body.is_long)
    }

    /// Hashes on a blocking thread while rounds are due. Returns `None` if the runtime is shutting down.
    async fn run_on_thread(mut self, tasks: &dyn Tasks) -> Option<Self> {
        let (done, returned) = oneshot::channel();
        tasks.blocking(Box::new(move || {
            while self.is_due() && self.wants_thread() {
                self.round();
            }
            drop(done.send(self));
        }));
        returned.await.ok()
    }

    /// Unregisters the task's waker; [`Self::run`] polls again before it waits for pieces.
    fn is_due(&mut self) -> bool {
        self.poll_due(&mut Context::from_waker(Waker::noop())) == Poll::Ready(true)
    }

    /// Ready when a round is due; with `false` when none ever will be.
    fn poll_due(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        while let Some(arrivals) = &mut self.arrivals {
            match arrivals.poll_recv(cx) {
                Poll::Ready(Some(body)) => self.bodies.push(body),
                Poll::Ready(None) => self.arrivals = None,
                Poll::Pending => break,
            }
        }
        self.bodies.extract_if(.., |body| !body.receive(cx)).for_each(Body::end);
        let ready = self.bodies.iter().filter(|body| body.is_ready()).count();
        if ready >= self.bodies.len().clamp(1, LANES) || self.bodies.iter().any(Body::is_urgent) {
            return Poll::Ready(true);
        }
        if self.arrivals.is_none() && self.bodies.is_empty() {
            Poll::Ready(false)
        } else {
            Poll::Pending
        }
    }

    /// Hashes the same number of bytes of up to eight bodies, and returns that number.
    fn round(&mut self) -> usize {
        let mut bodies: Vec<_> =
            self.bodies.extract_if(.., |body| body.is_ready()).take(LANES).collect();
        let shortest = bodies.iter().map(|body| body.backlog[0].len()).min().unwrap_or(0);
        let length = shortest.min(ROUND_BYTES) / BLOCK_BYTES * BLOCK_BYTES;
        let mut feeds: Vec<_> = bodies.iter_mut().map(|body| body.feed(length)).collect();
        match &mut feeds[..] {
            [alone] => alone.stream.update(alone.bytes),
            together => self.lanes.feed(together),
        }
        for mut body in bodies {
            body.backlog[0].advance(length);
            body.settle();
            self.bodies.push(body);
        }
        length
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use futures::StreamExt as _;
    use md5::{Digest as _, Md5};
    use proptest::prelude::*;

    fn content(length: usize, seed: usize) -> Bytes {
        (0..length).map(|at| u8::try_from(((at * (seed + 3)) ^ (at >> 9)) % 253).unwrap()).collect()
    }

    /// Sends `content` cut into pieces of these lengths, over and over.
    async fn digest(lanes: &Md5Lanes, mut content: Bytes, pieces: &[usize]) -> Option<[u8; 16]> {
        let mut body = lanes.body(content.len() as u64).await;
        for length in pieces.iter().cycle() {
            if content.is_empty() {
                break;
            }
            body.update(&content.split_to(content.len().min(*length))).await;
        }
        body.finish().await
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn bodies_at_once_have_the_digests_of_md5(
            bodies in proptest::collection::vec(
                (0_usize..400_000, proptest::collection::vec(1_usize..70_000, 1..5)),
                1..20,
            ),
            at_once in 1_usize..20,
        ) {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
            runtime.block_on(async {
                let lanes = &Md5Lanes::new(&Host::real());
                let digests = futures::stream::iter(bodies.iter().enumerate())
                    .map(|(seed, (length, pieces))| digest(lanes, content(*length, seed), pieces))
                    .buffered(at_once)
                    .collect::<Vec<_>>()
                    .await;
                for (seed, (digest, (length, _))) in digests.into_iter().zip(&bodies).enumerate() {
                    let expected: [u8; 16] = Md5::digest(content(*length, seed)).into();
                    prop_assert_eq!(digest, Some(expected), "body {} of {}", seed, length);
                }
                Ok(())
            })?;
        }
    }

    #[tokio::test]
    async fn a_body_that_runs_ahead_waits() {
        let lanes = Md5Lanes::new(&Host::real());
        let mut body = lanes.body(1 << 20).await;
        let piece = content(100_000, 1);
        // on one thread, the task does not run before this test waits
        for _ in 0..WAITING_MAX {
            assert!(body.update(&piece).now_or_never().is_some());
        }
        assert!(body.update(&piece).now_or_never().is_none());
        body.update(&piece).await;
        let mut expected = Md5::new();
        (0..=WAITING_MAX).for_each(|_| expected.update(&piece));
        assert_eq!(body.finish().await, Some(expected.finalize().into()));
    }

    #[tokio::test]
    async fn bodies_fill_one_hasher_before_the_next() {
        let lanes = Md5Lanes::for_workers(&Host::real(), 4);
        let [first, second] = &*lanes.hashers else { return assert!(Lanes::find().is_none()) };
        let mut bodies = Vec::new();
        for expected in [(8, 0), (8, 8), (12, 12)] {
            for _ in 0..LANES {
                bodies.push(lanes.body(1 << 20).await);
            }
            assert_eq!((first.bodies(), second.bodies()), expected);
        }
        futures::future::join_all(bodies.into_iter().map(BodyMd5::finish)).await;
        assert_eq!((first.bodies(), second.bodies()), (0, 0));
    }

    #[tokio::test]
    async fn a_round_waits_for_all_bodies_until_one_is_urgent() {
        let Some(lanes) = Lanes::find() else { return };
        let (handle, mut hasher) = hasher(lanes, 1);
        let lanes = Md5Lanes { host: Host::real(), hashers: Arc::new([handle]) };
        let (mut fast, mut slow) = (lanes.body(1 << 20).await, lanes.body(1 << 20).await);
        let piece = content(4096, 1);
        for _ in 0..BACKLOG_PIECES_MAX {
            assert!(!hasher.is_due());
            fast.update(&piece).await;
        }
        assert!(hasher.is_due());
        hasher.round();
        assert!(!hasher.is_due());
        slow.update(&piece).await;
        assert!(hasher.is_due());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn long_bodies_are_hashed_correctly_with_any_number_of_workers() {
        let content = content(3 << 20, 5);
        let bodies: Vec<_> = (0..10).map(|index| content.slice(index * 99_991..)).collect();
        let expected: Vec<_> = bodies.iter().map(|body| Some(Md5::digest(body).into())).collect();
        for workers in [1, 2, 4, 64] {
            let lanes = Md5Lanes::for_workers(&Host::real(), workers);
            let digests =
                bodies.iter().map(|body| digest(&lanes, body.clone(), &[300_001, 0, 17, 9000]));
            assert_eq!(futures::future::join_all(digests).await, expected, "{workers} workers");
        }
    }

    /// A piece of a body, and a witness of its memory.
    fn witnessed() -> (Bytes, Arc<()>) {
        struct Owned(Vec<u8>, #[expect(dead_code, reason = "held")] Arc<()>);
        impl AsRef<[u8]> for Owned {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        let witness = Arc::new(());
        (Bytes::from_owner(Owned(vec![7; 100_000], Arc::clone(&witness))), witness)
    }

    #[tokio::test]
    async fn a_body_that_is_given_up_leaves_nothing_and_nobody_waits_for_it() {
        let lanes = Md5Lanes::new(&Host::real());
        let (piece, witness) = witnessed();
        let mut given_up = lanes.body(1 << 20).await;
        given_up.update(&piece).await;
        drop(piece);
        // it never sends more, and holds nobody up
        let other = content(300_000, 2);
        let expected: [u8; 16] = Md5::digest(&other).into();
        assert_eq!(digest(&lanes, other, &[10_000]).await, Some(expected));
        drop(given_up);
        while Arc::strong_count(&witness) > 1 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn the_task_ends_with_its_last_body_and_not_before() {
        let Some(lanes) = Lanes::find() else { return };
        let host = Host::real();
        let tasks = Arc::clone(&host.tasks);
        let (handle, hasher) = hasher(lanes, 1);
        let lanes = Md5Lanes { host, hashers: Arc::new([handle]) };
        let content = content(100_000, 3);
        let expected: [u8; 16] = Md5::digest(&content).into();
        let using = async {
            let mut body = lanes.body(100_000).await;
            drop(lanes);
            body.update(&content).await;
            body.finish().await
        };
        let ((), digest) = tokio::join!(hasher.run(tasks), using);
        assert_eq!(digest, Some(expected));
    }

    #[tokio::test]
    async fn without_lanes_each_body_has_a_task() {
        let lanes = Md5Lanes::each_alone(&Host::real());
        let content = content(100_001, 4);
        let expected: [u8; 16] = Md5::digest(&content).into();
        assert_eq!(digest(&lanes, content, &[7000]).await, Some(expected));
    }
}
