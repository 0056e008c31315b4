//! The position of a background worker in a range, from which the next leader resumes.

use serde::{Deserialize, Serialize};

/// The first apply version of ranges that stores cursors.
pub const CURSOR_APPLY_VERSION: u32 = 8;
/// The longest position.
pub const CURSOR_BYTES_MAX: usize = 4096;

/// The worker that a cursor belongs to. A range stores any number, so a new worker needs no new apply version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorId(u8);

impl CursorId {
    /// Lifecycle rules.
    pub const LIFECYCLE: Self = Self(0);
    /// Re-encoding, in earlier releases.
    pub const RECODE: Self = Self(1);

    /// The last byte of the row's key.
    pub fn number(self) -> u8 {
        self.0
    }
}
