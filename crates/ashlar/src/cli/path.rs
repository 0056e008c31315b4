//! Parses path arguments.

use ashlar::config::paths;
use ashlar_host::RealDisk;
use clap::builder::{PathBufValueParser, TypedValueParser};
use std::path::PathBuf;

/// Expands `~`, which shells leave alone in `--flag=~/path` and inside quotes.
pub(crate) fn expanded_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new()
        .try_map(|path| paths::expand_one(&RealDisk, &path).map_err(|error| format!("{error:#}")))
}
