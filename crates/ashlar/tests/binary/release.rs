//! Compatibility with the released commits 7885a45a, ff765750 and 6d50f151: their data opens and their interfaces still exist.
//!
//! The files in `release/0.1.0/`, `release/ff765750/` and `release/6d50f151/` describe those commits and must not change.
//! The `generate*.py` scripts wrote the data with the released binaries. A later release gets its own directory.

mod admin_api;
mod cli;
mod data;
mod fixture;
mod interfaces;
mod json;
mod lifecycle;
mod linked;
mod mirrored;
mod outage;
mod paths;
mod pins;
