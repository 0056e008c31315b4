//! Records the counters of all simulated nodes together.

use anyhow::{Result, anyhow};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A counter's name and its `service` or `worker` label.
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
        let is_wanted = |(found, label): &Series| {
            found == name && (service.is_none() || label.as_deref() == service)
        };
        self.counts().into_iter().filter(|(series, _)| is_wanted(series)).map(|(_, n)| n).sum()
    }

    /// Prints every counter that has changed since the last reset.
    pub(super) fn print(&self, title: &str, scale: impl Fn(u64) -> f64) {
        println!("{title}");
        for ((name, label), count) in self.counts().into_iter().filter(|(_, count)| *count > 0) {
            println!("{:>12.2}  {name} {}", scale(count), label.unwrap_or_default());
        }
    }

    fn counts(&self) -> Vec<(Series, u64)> {
        let all = self.0.lock();
        all.iter().map(|(series, count)| (series.clone(), count.load(Ordering::Relaxed))).collect()
    }
}

impl Recorder for Counters {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let label = key.labels().find(|label| matches!(label.key(), "service" | "worker"));
        let series = (key.name().to_owned(), label.map(|label| label.value().to_owned()));
        Counter::from_arc(self.0.lock().entry(series).or_default().clone())
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
