//! Parses path arguments.

use ashlar::config::paths;
use ashlar_host::RealDisk;
use clap::builder::{PathBufValueParser, TypedValueParser};
use std::path::{Path, PathBuf};

/// Expands `~`, which shells leave alone in `--flag=~/path` and inside quotes.
pub(crate) fn expanded_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| expand(&path))
}

/// As [`expanded_path`], with `advice` for a URL.
pub(crate) fn local_path(advice: &'static str) -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(move |path| match path.to_string_lossy().contains("://") {
        true => Err(format!("specify a local path; {advice}")),
        false => expand(&path),
    })
}

fn expand(path: &Path) -> Result<PathBuf, String> {
    paths::expand_one(&RealDisk, path).map_err(|error| format!("{error:#}"))
}
