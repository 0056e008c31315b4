//! Receives the log of all nodes, to print it and to tell the checks what only the log shows.

use ashlar_types::Refusal;
use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

static LEFT_TO_AUDIT: AtomicU64 = AtomicU64::new(0);

/// Prints the log if `level` is set.
pub(crate) fn install(level: Option<&str>) {
    let printer = level.map(|level| {
        tracing_subscriber::fmt::layer().with_timer(VirtualTime).with_filter(EnvFilter::new(level))
    });
    let commands = Targets::new().with_target("ashlar_client::metadata::execute", Level::WARN);
    tracing_subscriber::registry().with(ForgottenWrites.with_filter(commands)).with(printer).init();
}

/// How many extents clients could not discard, because no range knew the result of their write any more.
pub(crate) fn extents_left_to_audit() -> u64 {
    LEFT_TO_AUDIT.load(Ordering::Relaxed)
}

struct ForgottenWrites;

impl<S: Subscriber> Layer<S> for ForgottenWrites {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut write = FailedWrite::default();
        event.record(&mut write);
        if write.is_forgotten {
            LEFT_TO_AUDIT.fetch_add(write.extents, Ordering::Relaxed);
        }
    }
}

#[derive(Default)]
struct FailedWrite {
    extents: u64,
    is_forgotten: bool,
}

impl Visit for FailedWrite {
    fn record_u64(&mut self, field: &Field, value: u64) {
        if field.name() == "extents" {
            self.extents = value;
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if field.name() == "failure" {
            self.is_forgotten = format!("{value:?}") == Refusal::Forgotten.to_string();
        }
    }
}

struct VirtualTime;

impl FormatTime for VirtualTime {
    fn format_time(&self, line: &mut Writer<'_>) -> std::fmt::Result {
        thread_local! {
            static BEGIN: tokio::time::Instant = tokio::time::Instant::now();
        }
        write!(line, "{:>9.3} s", BEGIN.with(|begin| begin.elapsed().as_secs_f64()))
    }
}
