//! Reads the role of a site without contacting the other.

use crate::invariants::c13::ask;
use crate::world::World;
use ashlar_types::site::SiteRole;

/// The role and the term.
pub(super) async fn role(site: &World) -> Option<(SiteRole, u64)> {
    let stored = ask(site, 0, |client| async move { client.site().await }).await?.ok()??;
    let state: serde_json::Value = serde_json::from_slice(&stored.state).ok()?;
    Some((stored.role, state["term"].as_u64()?))
}
