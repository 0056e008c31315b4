//! Sends a gateway more uploads than it has memory for (`docs/guarantees.md`, S5).
//!
//! The excess requests must get `SlowDown` and have no effect, and the gateway must recover soon
//! after the burst.

use super::Nemesis;
use crate::client::bucket;
use crate::machines::Door;
use ashlar_s3::{Failure, Place, PutObject, Upload};
use ashlar_types::{Description, ObjectKey, WriteCondition};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::join_all;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Large enough for each upload to reserve the most memory that one request can.
const BODY_BYTES: u64 = 4 << 20;
/// A gateway's default budget admits 32 such uploads.
const BURST: usize = 40;
/// How long a gateway may go on refusing after the burst.
const RECOVERY_MAX: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(200);

impl Nemesis {
    /// Starts uploads whose bodies never arrive. None completes, so a listing that shows one
    /// reveals a bug.
    pub(super) async fn overload(&self, index: usize) {
        let index = index % usize::from(self.options.gateways);
        let strike = self.recorder.strike("overload", Self::name(index));
        let at = self.recorder.now_us();
        let (end, ended) = watch::channel(false);
        let burst = (0..BURST).map(|number| self.upload(index, number, Some(ended.clone())));
        let ending = async {
            self.rest(1_000, 5_000).await;
            end.send_replace(true);
        };
        let (came, ()) = futures::future::join(join_all(burst), ending).await;
        let refused = came.iter().filter(|came| **came == Came::Refused).count();
        self.recovers(index).await;
        if refused == 0 {
            return self.recorder.missed(strike, "the gateway refused none");
        }
        self.recorder.healed(strike, at, &format!("{refused} uploads were refused"));
    }

    async fn recovers(&self, index: usize) {
        let began = Instant::now();
        while self.upload(index, BURST, None).await == Came::Refused {
            if began.elapsed() > RECOVERY_MAX {
                let what =
                    format!("node-{} still refuses {RECOVERY_MAX:?} after a burst", index + 1);
                return self.recorder.find("L1", what);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// An upload whose body fails once `ended` is set, or immediately without `ended`.
    async fn upload(
        &self,
        index: usize,
        number: usize,
        ended: Option<watch::Receiver<bool>>,
    ) -> Came {
        let Some(Door { backend, life }) = self.world.door(index) else { return Came::Otherwise };
        let breaking = async move {
            if let Some(mut ended) = ended {
                // The sender outlives all uploads.
                drop(ended.wait_for(|ended| *ended).await);
            }
            Err::<Bytes, _>(Failure::Unavailable("the client has gone".to_owned()))
        };
        let body = Upload::copied(futures::stream::once(breaking).boxed(), BODY_BYTES);
        let key = ObjectKey::parse(&format!("burst-{number:02}")).expect("a short key");
        let put = PutObject {
            place: Place { bucket: bucket(), key },
            condition: WriteCondition::Always,
            description: Description::default(),
            token: None,
        };
        match life.spawn(async move { backend.put(put, body).await }).await {
            Ok(Err(Failure::Overloaded)) => Came::Refused,
            Ok(Ok(_)) => {
                self.recorder.find("C7", format!("burst-{number:02} is stored without a body"));
                Came::Otherwise
            }
            Ok(Err(_)) | Err(_) => Came::Otherwise,
        }
    }
}

/// The outcome of an upload of the burst.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Came {
    /// The gateway refused it as overloaded.
    Refused,
    Otherwise,
}
