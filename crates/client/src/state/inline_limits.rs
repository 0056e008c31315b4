//! The limits for inline content that a client knows.

use ashlar_types::INLINE_BYTES_MAX;
use std::sync::atomic::AtomicU64;

pub(crate) struct InlineLimits {
    pub(crate) configured: AtomicU64,
    pub(crate) cluster: AtomicU64,
    pub(crate) cluster_changes: AtomicU64,
}

impl Default for InlineLimits {
    fn default() -> Self {
        let bytes = INLINE_BYTES_MAX as u64;
        Self { configured: bytes.into(), cluster: bytes.into(), cluster_changes: 0.into() }
    }
}
