//! Waits for the signals that stop a long-running command.

use anyhow::Result;
use tokio::signal::unix::{SignalKind, signal};

pub(crate) async fn stop_signal() -> Result<()> {
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        biased;
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}
