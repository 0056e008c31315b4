//! `ashlar range ls | move`, and what `ashlar node drain | undrain | remove` means for the ranges that a node holds.

use crate::cli::output;
use crate::cli::output::progress::Progress;
use anyhow::{Context, Result, bail};
use ashlar::operator::Member;
use ashlar::replica_change::{ChangeReplicas, is_done};
use ashlar_host::Host;
use ashlar_types::{NodeId, RangeReplicas, ReplicaDirectory, ReplicaMove};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A member that does not answer so often in a row is asked no more: it may be restarted meanwhile.
const UNANSWERED_MAX: u32 = 60;

/// Moves a replica of a range, and waits for the end where that is wished.
pub(crate) async fn move_replica(
    host: &Host,
    member: &Member,
    step: ReplicaMove,
    wait: bool,
    json: bool,
) -> Result<()> {
    if step.from.len() > 1 || step.to.len() > 1 {
        bail!("replicas move one at a time; give at most one --from node and one --to node");
    }
    let (from, to) = (step.from.first().copied(), step.to.first().copied());
    let range = step.range;
    member.change_replicas(&ChangeReplicas::Move { range, from, to }).await?;
    if !wait {
        print!("{}", output::ranges(&member.replicas_and_leaders().await?, json)?);
        return Ok(());
    }
    let is_over = |now: &ReplicaDirectory| {
        let known = now.ranges.iter().find(|one| one.range.id == range);
        let known =
            known.with_context(|| format!("{range} no longer exists; see `ashlar range ls`"))?;
        match &known.moving {
            _ if is_done(known, &step) => Ok(true),
            Some(moving) if *moving == step => Ok(false),
            _ => bail!(
                "the move was cancelled; the voters of {range} are {}",
                output::nodes_of(known)
            ),
        }
    };
    watch(host, member, is_over, |_| {}).await?;
    print!("{}", output::ranges(&member.replicas_and_leaders().await?, json)?);
    Ok(())
}

/// Waits until a node holds no range.
pub(crate) async fn await_empty(
    host: &Host,
    member: &Member,
    node: NodeId,
    json: bool,
) -> Result<()> {
    let mut progress = Progress::new(json);
    let left = |now: &ReplicaDirectory| held(now, node);
    let is_over = |now: &ReplicaDirectory| {
        if !now.drained.contains(&node) {
            bail!("the drain was cancelled; {node} still holds {} range replicas", left(now));
        }
        Ok(left(now) == 0)
    };
    let show = |now: &ReplicaDirectory| {
        let left = left(now);
        progress.update(left as u64, format!("{left} range replicas remaining on {node}"));
    };
    watch(host, member, is_over, show).await.map(|_| ())
}

/// How many ranges a node holds, or is to hold.
pub(crate) fn held(directory: &ReplicaDirectory, node: NodeId) -> usize {
    directory.ranges.iter().filter(|one: &&RangeReplicas| one.names(node)).count()
}

/// Asks again and again until it is over.
async fn watch(
    host: &Host,
    member: &Member,
    is_over: impl Fn(&ReplicaDirectory) -> Result<bool>,
    mut show: impl FnMut(&ReplicaDirectory),
) -> Result<ReplicaDirectory> {
    let mut unanswered = 0;
    loop {
        match member.replicas().await {
            Ok(now) => {
                unanswered = 0;
                show(&now);
                if is_over(&now)? {
                    return Ok(now);
                }
            }
            Err(error) if unanswered >= UNANSWERED_MAX => {
                return Err(error.context(
                    "cannot read the progress; the move continues (see `ashlar range ls`)",
                ));
            }
            Err(_) => unanswered += 1,
        }
        host.clock.sleep(LOOK_EVERY).await;
    }
}
