//! `ashlar disk drain | undrain | lose | remove` and `ashlar node drain`: asks a member, says what it means, and waits for the
//! end where that is wished.

use crate::cli::output;
use crate::cli::output::disk_change::Verdict;
use crate::cli::output::format::bytes;
use crate::cli::output::progress::Progress;
use anyhow::{Result, bail};
use ashlar::disk_change::{ChangeDisks, DiskStep, DisksChange, slots_on};
use ashlar::operator::{Member, Overview};
use ashlar_api::ApiError;
use ashlar_api::topology::Outcome;
use ashlar_host::Host;
use ashlar_types::{DiskId, DiskState};
use clap::Args;
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Only report what would move, and the effect on fault tolerance.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Show progress until done. The drain continues after Ctrl-C.
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) wait: bool,
}

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The interval while slots keep arriving, so that a short drain is reported as soon as it ends.
const FAST_POLL: Duration = Duration::from_millis(250);
/// So many polls after a slot has arrived are fast.
const FAST_POLLS: u32 = 4;
/// A member that does not answer so often in a row is asked no more: it may be restarted meanwhile.
const UNANSWERED_MAX: u32 = 600;
/// How often a step is repeated after an interruption.
const REPEATS_MAX: u32 = 120;
/// After so many looks at which no slot had moved it is said.
const LOOKS_UNCHANGED: u32 = 60;

/// How it shall be done.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct How {
    pub(crate) dry_run: bool,
    pub(crate) wait: bool,
    pub(crate) json: bool,
}

/// Changes disks, or says what that would mean.
pub(crate) async fn change(
    host: &Host,
    member: &Member,
    disks: Vec<DiskId>,
    step: DiskStep,
    how: How,
) -> Result<()> {
    let before = member.overview().await?;
    let change = begin(host, member, disks.clone(), step, how).await?;
    if how.wait { wait(host, member, &disks, &change, &before, how).await } else { Ok(()) }
}

/// Makes the change and reports it, without waiting for data to move.
pub(crate) async fn begin(
    host: &Host,
    member: &Member,
    disks: Vec<DiskId>,
    step: DiskStep,
    how: How,
) -> Result<DisksChange> {
    let asked = ChangeDisks { disks, step, dry_run: how.dry_run };
    let send = async || member.change_disks(&asked).await;
    let is_final =
        |change: &DisksChange| matches!(Verdict::of(change), Verdict::Done | Verdict::Refused);
    let change = repeat_if(how.wait, host, send, is_final).await?;
    print!("{}", output::disks_change(&change, step, how.json)?);
    check(&change)?;
    Ok(change)
}

/// Runs a step [`across_restarts`] if the command `waits`, and otherwise once.
pub(crate) async fn repeat_if<T>(
    waits: bool,
    host: &Host,
    step: impl AsyncFn() -> Result<T>,
    is_final: impl Fn(&T) -> bool,
) -> Result<T> {
    if waits { across_restarts(host, step, is_final).await } else { step().await }
}

/// Repeats an idempotent step until its result `is_final`: a node restarts when its metadata disk is drained. A starting
/// node also refuses requests, so an error is final only on the first attempt.
pub(crate) async fn across_restarts<T>(
    host: &Host,
    step: impl AsyncFn() -> Result<T>,
    is_final: impl Fn(&T) -> bool,
) -> Result<T> {
    let is_interruption = |error: &anyhow::Error| {
        error
            .downcast_ref::<ApiError>()
            .is_some_and(|error| error.status >= 500 && !error.is_unsupported())
    };
    for attempt in 0..REPEATS_MAX {
        match step().await {
            Ok(result) if is_final(&result) => return Ok(result),
            Err(error) if attempt == 0 && !is_interruption(&error) => return Err(error),
            _ => host.clock.sleep(LOOK_EVERY).await,
        }
    }
    step().await
}

/// Interprets the answer to a request for removal in the background. A command that waits also takes the last steps
/// itself, so it can do without a cluster that is too old or briefly unavailable.
pub(crate) fn check_scheduled(answer: Result<Outcome, ApiError>, how: How) -> Result<()> {
    match answer {
        Err(error) if how.wait && error.status >= 500 => {
            tracing::warn!(%error, "the removal may not continue in the background; keep this command running");
        }
        Err(error) => bail!(error),
        Ok(_) if how.wait || how.json => {}
        Ok(_) => println!("the removal continues in the background; see `ashlar status`"),
    }
    Ok(())
}

/// Whatever is not known to be done to all is an error.
pub(crate) fn check(change: &DisksChange) -> Result<()> {
    let why = || [&change.refusals[..], &change.remarks].concat().join("; ");
    match Verdict::of(change) {
        Verdict::Done | Verdict::Possible => Ok(()),
        Verdict::Refused => bail!("refused: {}", change.refusals.join("; ")),
        Verdict::InPart => {
            bail!("only disks {} were changed: {}", change.changed.join(", "), why())
        }
        Verdict::Unknown => bail!(
            "the outcome for disks {} is unknown ({}); it is safe to run the command again",
            change.unknown.join(", "),
            why()
        ),
    }
}

/// Until no group names the disks any more.
pub(crate) async fn wait(
    host: &Host,
    member: &Member,
    disks: &[DiskId],
    change: &DisksChange,
    before: &Overview,
    how: How,
) -> Result<()> {
    let (mut shown, mut unanswered, mut unchanged) = (None, 0, 0);
    let mut progress = Progress::new(how.json);
    let copied = loop {
        match member.overview().await {
            Ok(now) => {
                unanswered = 0;
                let left: usize = disks.iter().map(|&disk| slots_on(&now.map, disk)).sum();
                let copied = now.copied_bytes().saturating_sub(before.copied_bytes());
                unchanged = if shown == Some(left) { unchanged + 1 } else { 0 };
                if left > 0 && disks.iter().any(|disk| is_used_again(&now, *disk)) {
                    bail!("the drain was cancelled with {left} slots remaining");
                }
                if unchanged == FAST_POLLS + LOOKS_UNCHANGED {
                    let waiting = humantime::format_duration(LOOK_EVERY * LOOKS_UNCHANGED);
                    progress.note(&format!("no slot has moved for {waiting}; see `ashlar job ls`. If the move waits for a disk that will not return, run `ashlar disk lose` for that disk"));
                    unchanged = 0;
                }
                let message =
                    format!("{left} of {} slots remaining, {} copied", change.slots, bytes(copied));
                progress.update(left as u64, message);
                shown = Some(left);
                if left == 0 {
                    break copied;
                }
            }
            Err(error) if unanswered >= UNANSWERED_MAX => {
                return Err(error.context(
                    "cannot read the progress; the drain continues (see `ashlar job ls`)",
                ));
            }
            Err(_) => unanswered += 1,
        }
        let is_active = unanswered == 0 && unchanged < FAST_POLLS;
        host.clock.sleep(if is_active { FAST_POLL } else { LOOK_EVERY }).await;
    };
    drop(progress);
    if !how.json {
        println!(
            "all slots have moved: {} copied across the cluster, {} originally on the disks; the old copies are deleted within a minute, unless a recovery hold keeps them",
            bytes(copied),
            bytes(change.bytes)
        );
    }
    Ok(())
}

fn is_used_again(now: &Overview, disk: DiskId) -> bool {
    now.map.disks.get(&disk).is_some_and(|disk| disk.state == DiskState::Healthy)
}
