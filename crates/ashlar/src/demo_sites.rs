//! A demo of two sites. Each is an ordinary demo in a directory of its own, and both have the same root key.

use crate::demo::{self, DemoFacts, DemoWish};
use crate::identity::RootKey;
use crate::process;
use anyhow::{Context, Result, ensure};
use ashlar_host::Host;
use std::path::{Path, PathBuf};

/// The names of the sites and of their directories.
pub const NAMES: [&str; 2] = ["site-1", "site-2"];

/// The directories of the demo's clusters: one for each site, or `dir` itself.
pub fn cluster_dirs(host: &Host, dir: &Path) -> Vec<PathBuf> {
    let sites = NAMES.map(|name| dir.join(name));
    if host.disk.exists(&DemoFacts::path(&sites[0])) { sites.into() } else { vec![dir.to_owned()] }
}

/// Like [`demo::lay_out`], with the root key of `first`.
pub async fn lay_out_second(host: &Host, wish: &DemoWish, first: &DemoFacts) -> Result<DemoFacts> {
    let (access_key, secret_key) = (first.access_key.clone(), first.secret_key.clone());
    demo::lay_out_keyed(host, wish, || Ok(RootKey { access_key, secret_key })).await
}

/// Kills every node of a site with SIGKILL.
pub fn kill(host: &Host, dir: &Path) -> Result<()> {
    let mut running = DemoFacts::load(host, dir)?.nodes;
    running.retain(|node| process::runs(node.pid, &node.config));
    ensure!(!running.is_empty(), "the site is not running");
    running.iter().try_for_each(|node| demo::kill(host, dir, &node.name))
}

/// Starts the stopped nodes of a site together, because none is ready without a quorum.
pub async fn start(host: &Host, dir: &Path) -> Result<()> {
    let mut stopped = DemoFacts::load(host, dir)?.nodes;
    stopped.retain(|node| !process::runs(node.pid, &node.config));
    stopped.first().context("the site is already running")?;
    let starts = stopped.iter().map(|node| demo::start_node(host, dir, &node.name));
    futures::future::try_join_all(starts).await.map(drop)
}
