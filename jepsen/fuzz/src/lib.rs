//! What the product makes of bytes that nobody should have sent or stored: a function for each place where such bytes
//! come in. It panics where a promise is broken.

mod cells;
mod commands;
mod config;
mod damage;
mod encryption;
mod forms;
mod frames;
mod iam;
mod lifecycle;
mod lists;
mod log;
mod metadata;
mod mutation;
mod policies;
mod requests;
mod rows;
mod shards;
mod snapshots;
mod stored;
mod websites;

pub use mutation::Mutator;

/// A place where bytes come in from outside.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// What the command line calls it.
    pub name: &'static str,
    /// Inputs that are good, or nearly: mutations of them get far.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Takes an input; panics where a promise is broken.
    pub run: fn(&[u8]),
}

/// The targets of the storage engine and the S3 protocol.
pub const TARGETS: [Target; 10] = [
    Target { name: "stored", seeds: stored::seeds, run: stored::run },
    Target { name: "frames", seeds: frames::seeds, run: frames::run },
    Target { name: "commands", seeds: commands::seeds, run: commands::run },
    Target { name: "lists", seeds: lists::seeds, run: lists::run },
    Target { name: "rows", seeds: rows::seeds, run: rows::run },
    Target { name: "cells", seeds: cells::seeds, run: cells::run },
    Target { name: "shards", seeds: shards::seeds, run: shards::run },
    Target { name: "log", seeds: log::seeds, run: log::run },
    Target { name: "snapshots", seeds: snapshots::seeds, run: snapshots::run },
    Target { name: "requests", seeds: requests::seeds, run: requests::run },
];

/// The parsers of documents and forms.
pub const PARSERS: &[Target] = &[
    // Each one gets a row in the README.
    Target { name: "config", seeds: config::seeds, run: config::run },
    Target { name: "encryption", seeds: encryption::seeds, run: encryption::run },
    Target { name: "iam", seeds: iam::seeds, run: iam::run },
    Target { name: "lifecycle", seeds: lifecycle::seeds, run: lifecycle::run },
    Target { name: "policies", seeds: policies::seeds, run: policies::run },
    Target { name: "forms", seeds: forms::seeds, run: forms::run },
    Target { name: "websites", seeds: websites::seeds, run: websites::run },
];

/// Every target.
pub fn targets() -> impl Iterator<Item = Target> {
    TARGETS.iter().chain(PARSERS).copied()
}

/// The target of that name.
pub fn target(name: &str) -> Option<Target> {
    targets().find(|target| target.name == name)
}

/// Runs a future of the product to its end, on a runtime of its own.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime starts").block_on(work)
}
