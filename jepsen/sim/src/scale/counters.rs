//! Records the counters of all simulated nodes together.

use anyhow::{Result, anyhow};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A counter's name and its `service` label.
type Series = (String, Option<String>);

#[derive(Clone, Default)]
pub(super) struct Counters(Arc<Mutex<BTreeMap<Series, Arc<AtomicU64>>>>);

impl Counters {
    pub(super) fn install() -> Result<Self> {
        let counters = Self::default();
        metrics::set_global_recorder(counters.clone()).map_err(|error| anyhow!("{error}"))?;
        Ok(counters)
    }

    pub(super) fn reset(&self) {
        self.0.lock().values().for_each(|count| count.store(0, Ordering::Relaxed));
    }

    /// The count since the last reset, over all other labels.
    pub(super) fn sum(&self, name: &str, service: Option<&str>) -> u64 {
        self.series(name, service).load(Ordering::Relaxed)
    }

    fn series(&self, name: &str, service: Option<&str>) -> Arc<AtomicU64> {
        self.0.lock().entry((name.to_owned(), service.map(str::to_owned))).or_default().clone()
    }
}

impl Recorder for Counters {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let service = key.labels().find(|label| label.key() == "service");
        Counter::from_arc(self.series(key.name(), service.map(|label| label.value())))
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
