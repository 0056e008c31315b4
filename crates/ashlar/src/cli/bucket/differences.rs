//! Selects keys, and prints those that differ between two states of a bucket.

use crate::cli::output::format::{bytes, printable};
use anyhow::Result;
use ashlar_api::ApiError;
use ashlar_api::history::{Differences, RestoreReport};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use std::io::Write as _;

#[derive(Debug, Args)]
pub(super) struct KeyArgs {
    /// Only keys with this prefix.
    // An unset shell variable must not select the whole bucket.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(super) prefix: Option<String>,
    /// Only this key.
    #[arg(long, conflicts_with = "prefix")]
    pub(super) key: Option<String>,
}

#[derive(Default)]
pub(super) struct Totals {
    /// Keys that were added, changed and removed.
    pub(super) keys: [u64; 3],
    /// The size of the added and changed objects.
    pub(super) bytes: u64,
}

/// Prints a line for each key, with one of `words` for added, changed and removed, or as JSON. Returns the report of a dry run.
pub(super) async fn print(
    page: impl AsyncFn(Option<String>) -> Result<Differences, ApiError>,
    words: [&str; 3],
    json: bool,
    totals: &mut Totals,
) -> Result<Option<RestoreReport>> {
    let (mut report, mut cursor) = (None, None);
    loop {
        let found = page(cursor).await?;
        let mut out = std::io::stdout().lock();
        for difference in &found.differences {
            let (kind, size) = match (&difference.old, &difference.new) {
                (None, Some(new)) => (0, new.size),
                (Some(_), Some(new)) => (1, new.size),
                (old, None) => (2, old.as_ref().map_or(0, |old| old.size)),
            };
            totals.keys[kind] += 1;
            totals.bytes += difference.new.as_ref().map_or(0, |new| new.size);
            match json {
                true => writeln!(out, "{}", serde_json::to_string(difference)?)?,
                false => writeln!(
                    out,
                    "{:9} {:>10}  {}",
                    words[kind],
                    bytes(size),
                    printable(&difference.key)
                )?,
            }
        }
        (report, cursor) = (report.or(found.report), found.cursor);
        if cursor.is_none() {
            return Ok(report);
        }
    }
}
