//! The signals of a server, which must survive its restart by `exec`.
//!
//! A handler would consume a signal that the old program no longer acts on, and the first process of a container
//! ignores one that arrives before the new program has its handler. A blocked signal stays pending in both cases.

use anyhow::Result;
use nix::sys::signal::{SigSet, Signal};
use tokio::signal::unix::{self, SignalKind};

#[cfg(not(target_os = "linux"))]
pub(super) use crate::cli::signal::stop_signal as until_stop;

#[cfg(target_os = "linux")]
fn stop_signals() -> SigSet {
    Signal::SIGINT | Signal::SIGTERM
}

/// Blocks SIGINT and SIGTERM for good. Call this before any thread starts, because a thread inherits the mask.
pub(super) fn block_stop() -> Result<()> {
    #[cfg(target_os = "linux")]
    stop_signals().thread_block()?;
    Ok(())
}

/// Completes once SIGINT or SIGTERM is pending, and leaves it pending.
#[cfg(target_os = "linux")]
pub(super) async fn until_stop() -> Result<()> {
    use nix::sys::signalfd::{SfdFlags, SignalFd};
    use tokio::io::{Interest, unix::AsyncFd};

    let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
    let signals = SignalFd::with_flags(&stop_signals(), flags)?;
    #[expect(unsafe_code, reason = "tokio has no safe way to watch a descriptor")]
    // SAFETY: a `SignalFd` owns its descriptor, and never replaces it.
    let signals = unsafe { AsyncFd::register_with_interest(signals, Interest::READABLE) }?;
    let _pending = signals.readable().await?;
    Ok(())
}

/// Handles SIGHUP, which otherwise kills the process.
pub(super) fn hangups() -> Result<unix::Signal> {
    let hangups = unix::signal(SignalKind::hangup())?;
    SigSet::from(Signal::SIGHUP).thread_unblock()?;
    Ok(hangups)
}

/// Call this on the thread that calls `exec`, so that SIGHUP waits for the new program's [`hangups`].
pub(super) fn defer_hangups() -> Result<()> {
    Ok(SigSet::from(Signal::SIGHUP).thread_block()?)
}
