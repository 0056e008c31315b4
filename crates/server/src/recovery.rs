//! Brings lost metadata back, from a backup or from the archive on the data disks. See `docs/internals/backup.md`.
//!
//! Both ways can return to an older state, so they rely on holds, which stop the deletion of the shards that such a
//! state references. The handlers of the admin API are in `api::recovery`.

pub mod backup;
pub(crate) mod hold_copies;
pub mod recover;
