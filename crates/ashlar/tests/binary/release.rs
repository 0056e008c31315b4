//! Compatibility with release 0.1.0 (commit 7885a45a): its data opens and its interfaces still exist.
//!
//! The files in `release/0.1.0/` describe that release and must not change. `generate.py` wrote `data.tar.gz` and
//! `expected.json` with the released binary. A later release gets its own directory.

mod cli;
mod data;
mod fixture;
mod interfaces;
mod json;
mod lifecycle;
mod paths;
