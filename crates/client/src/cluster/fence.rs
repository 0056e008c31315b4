//! Marks the commands with which a secondary site copies the primary's configuration.

use ashlar_types::RootOp;

tokio::task_local! {
    static FENCE: u64;
}

/// Runs `work` so that its configuration changes apply only while this cluster is a secondary with this fence.
pub async fn with_fence<T>(fence: u64, work: impl Future<Output = T>) -> T {
    FENCE.scope(fence, work).await
}

pub(crate) fn fenced(op: RootOp) -> RootOp {
    match FENCE.try_with(|fence| *fence) {
        Ok(fence) if op.is_configuration() => RootOp::Follow { fence, op: Box::new(op) },
        _ => op,
    }
}
