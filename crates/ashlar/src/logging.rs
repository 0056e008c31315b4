//! Sets up logging to standard error.

use crate::traces::Traces;
use clap::ValueEnum;
use std::io::{self, IsTerminal, Write};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::prelude::*;

/// `raft_inner` logs an error for each request in flight during a normal stop, and `management` for each membership
/// change that is retried. Their callers receive the same errors. On machines with many cores, `lsm_tree::tree` warns
/// about a cache that is too small for unpartitioned filters, but ours are partitioned or pinned.
const DEFAULT_FILTER: &str = "warn,ashlar=info,openraft=error,openraft::raft::raft_inner=off,openraft::raft::api::management=off,lsm_tree::tree=error";

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// Prints a line for a long-running command, which must survive a closed or full standard output.
pub(crate) fn announce(line: &str) {
    if let Err(error) = writeln!(io::stdout(), "{line}") {
        tracing::debug!(%error, "cannot write to standard output");
    }
}

pub(crate) fn log_to_stderr(format: LogFormat, traces: Option<&Traces>) {
    let filter =
        EnvFilter::try_from_env("ASHLAR_LOG").unwrap_or_else(|_| EnvFilter::new(DEFAULT_FILTER));
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none())
        // Otherwise a failed write is reported with `eprintln!`, which panics.
        .log_internal_errors(false);
    let lines = match format {
        LogFormat::Text => lines.boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    let registry = tracing_subscriber::registry();
    match traces {
        None => registry.with(lines).with(filter).init(),
        Some(traces) => registry.with(lines.with_filter(filter).and_then(traces.layer())).init(),
    }
}
