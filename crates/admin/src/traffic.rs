//! The last hour of traffic, in memory, for the console's charts.

use crate::metrics_page::{install_recorder, sum_where};
use ashlar_api::status::{NodeTraffic, SAMPLE_MS, TrafficSample};
use ashlar_host::Host;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const SAMPLES_MAX: usize = 720;
const SERIES: [(&str, &str); 4] = [
    ("ashlar_s3_requests_total", ""),
    ("ashlar_s3_requests_total", "status=\"5"),
    ("ashlar_shard_bytes_total", "operation=\"put"),
    ("ashlar_shard_bytes_total", "operation=\"get"),
];

/// Identifies the metrics recorder, which the nodes of one process share.
static PROCESS: OnceLock<u128> = OnceLock::new();

/// Recent traffic samples. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Traffic(Arc<Mutex<VecDeque<TrafficSample>>>);

impl Traffic {
    /// Takes samples until it is cancelled. They are aligned to the wall clock, so that those of different nodes add up.
    pub async fn record(self, host: Host) {
        let id = host.random.next_u128();
        PROCESS.get_or_init(|| id);
        let mut before = totals();
        loop {
            let now_ms = host.clock.wall_ms();
            let at_ms = (now_ms + SAMPLE_MS / 2).next_multiple_of(SAMPLE_MS);
            host.clock.sleep(Duration::from_millis(at_ms - now_ms)).await;
            let now = totals();
            let [requests, errors, written_bytes, read_bytes] =
                std::array::from_fn(|index| now[index].saturating_sub(before[index]));
            before = now;
            let mut samples = self.0.lock();
            if samples.len() == SAMPLES_MAX {
                samples.pop_front();
            }
            samples.push_back(TrafficSample { at_ms, requests, errors, written_bytes, read_bytes });
        }
    }

    /// The samples so far.
    pub fn report(&self) -> NodeTraffic {
        let process = format!("{:032x}", PROCESS.get().unwrap_or(&0));
        NodeTraffic { process, samples: self.0.lock().iter().cloned().collect() }
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "counters are whole numbers"
)]
fn totals() -> [u64; 4] {
    let page = install_recorder().render();
    SERIES.map(|(name, labels)| sum_where(&page, name, labels).unwrap_or(0.0) as u64)
}
