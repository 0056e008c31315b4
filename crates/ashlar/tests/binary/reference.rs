//! Generates `docs/reference/` and fails when a page is stale. `ASHLAR_UPDATE_DOCS=1` rewrites the pages.

mod admin_api;
pub(crate) mod cli;
mod configuration;
mod metrics;
mod page;
