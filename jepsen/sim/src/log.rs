//! Receives the log of all nodes, to print it and to tell the checks what only the log shows.

use ashlar_types::Refusal;
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

static LEFT_TO_AUDIT: AtomicBool = AtomicBool::new(false);

/// Prints the log if `level` is set.
pub(crate) fn install(level: Option<&str>) {
    let printer = level.map(|level| {
        tracing_subscriber::fmt::layer().with_timer(VirtualTime).with_filter(EnvFilter::new(level))
    });
    let commands = Targets::new().with_target("ashlar_client::metadata::execute", Level::WARN);
    tracing_subscriber::registry().with(ForgottenWrites.with_filter(commands)).with(printer).init();
}

/// Whether a client could not discard a write's extents, because no range knew the result of the write any more.
pub(crate) fn extents_were_left_to_audit() -> bool {
    LEFT_TO_AUDIT.load(Ordering::Relaxed)
}

struct ForgottenWrites;

impl<S: Subscriber> Layer<S> for ForgottenWrites {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() == "failure" && format!("{value:?}") == Refusal::Forgotten.to_string() {
                LEFT_TO_AUDIT.store(true, Ordering::Relaxed);
            }
        });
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
