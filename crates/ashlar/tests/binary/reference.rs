//! Generates `docs/reference/` and fails when a page is stale. `ASHLAR_UPDATE_DOCS=1` rewrites the pages.

mod admin_api;
mod cli;
mod configuration;
pub(crate) mod help;
mod metrics;
mod page;
