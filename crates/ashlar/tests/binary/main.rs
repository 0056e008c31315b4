//! Tests that run the `ashlar` executable, with one module per subject.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    reason = "these tests use real processes, files and sockets"
)]

mod admin;
mod bootstrap;
mod guidance;
mod lifecycle;
mod process;
mod recover;
mod reference;
mod release;
mod root_key;
mod signals;
mod support;
