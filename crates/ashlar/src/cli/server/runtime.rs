//! Gives each run of a node its own runtime, so that the run can be abandoned when a disk hangs.

use anyhow::{Context, Result};
use std::time::Duration;
use tokio::runtime::Builder;

/// How long disk calls may still take when the node has stopped.
const LAST_CALLS: Duration = Duration::from_secs(5);

/// Runs `work` on a new runtime, and then drops all tasks that it has spawned. The caller's runtime continues meanwhile.
pub(super) fn isolated<T>(
    work: impl Future<Output = T>,
    is_final: impl FnOnce(&T) -> bool,
) -> Result<T> {
    tokio::task::block_in_place(|| {
        let runtime =
            Builder::new_multi_thread().enable_all().build().context("cannot start the runtime")?;
        let output = runtime.block_on(work);
        runtime.shutdown_timeout(if is_final(&output) { LAST_CALLS } else { Duration::ZERO });
        Ok(output)
    })
}
