//! Metadata backups, holds, and the checks that follow a recovery.

mod backups;
pub(super) mod holds;
mod missed_holds;
pub(crate) mod newer_metadata;

use crate::api::services::Routes;

pub(super) fn add(routes: &mut Routes) {
    backups::add(routes);
    holds::add(routes);
    missed_holds::add(routes);
    newer_metadata::add(routes);
}
