//! The operator's actions after a disk failure: replacing a lost disk and declaring disks dead.
//!
//! They run during the faults, and again afterwards if they did not finish. Without them the
//! cluster would wait half an hour before it declares the disk dead.

use crate::machines::{Machine, Process};
use crate::world::{World, within};
use ashlar::disk_change::{ChangeDisks, DiskStep};
use ashlar::disk_replace::{self, WayOut};
use ashlar::operator::Member;
use ashlar_client::Failure;
use ashlar_types::{DiskId, DiskState, RootOp};
use ashlar_wire::Security;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout of an operator's request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const AGAIN_AFTER: Duration = Duration::from_millis(500);

/// A permanently lost disk that has not been replaced yet.
#[derive(Debug, Clone)]
pub(crate) struct Lost {
    pub(crate) disk: DiskId,
    /// The directory of its replacement, on the same machine.
    pub(crate) place: PathBuf,
}

/// Requests the replacement of the lost disk, if there is one, through the node at index `asked`.
pub(crate) async fn replace(world: &World, asked: usize) -> Result<(), String> {
    let Some(Lost { disk, place }) = world.lost() else { return Ok(()) };
    let Process { host, life, address } = running(world, asked)?;
    let place = place.display().to_string();
    let replacing = life.spawn(async move {
        let member = Member::at(&host, &address, &Security::Plain);
        disk_replace::replace(&member, disk, &place).await
    });
    match within(REQUEST_TIMEOUT, replacing).await {
        // A lost disk cannot be drained, so the cluster has mistaken an old image for it.
        Some(Ok(done)) if done.change.done && done.way_out == WayOut::Emptied => {
            Err("an older image of it was taken for the disk".to_owned())
        }
        Some(Ok(done)) if done.change.done => {
            world.set_lost(None);
            Ok(())
        }
        Some(Ok(refused)) => Err(refused.change.refusals.join("; ")),
        Some(Err(error)) => Err(format!("{error:#}")),
        None => Err("the node that was asked has died".to_owned()),
    }
}

/// Runs `disk lose` through a node, and returns whether it is known to have succeeded.
pub(crate) async fn declare_dead(world: &World, asked: usize, disks: Vec<DiskId>) -> bool {
    let Ok(Process { host, life, address }) = running(world, asked) else { return false };
    let losing = life.spawn(async move {
        let change = ChangeDisks { disks, step: DiskStep::Lose, dry_run: false };
        Member::at(&host, &address, &Security::Plain).change_disks(&change).await
    });
    matches!(within(REQUEST_TIMEOUT, losing).await, Some(Ok(change)) if change.done)
}

/// Waits until every working disk is in service. The error lists those that stay dead.
pub(crate) async fn await_rejoin(world: &World, timeout: Duration) -> Result<(), Vec<DiskId>> {
    let began = Instant::now();
    let opened = |machine: &Machine| Some(machine.node()?.data()?.disks());
    loop {
        let map = world.newest_map().unwrap_or_default();
        let disks = (0..world.count()).filter_map(|index| world.look(index, opened)?).flatten();
        let working = disks.filter(|disk| disk.state == DiskState::Healthy).map(|disk| disk.id);
        let is_dead =
            |id: &DiskId| map.disks.get(id).is_some_and(|disk| disk.state == DiskState::Dead);
        let dead: Vec<DiskId> = working.filter(is_dead).collect();
        if dead.is_empty() {
            return Ok(());
        }
        if began.elapsed() > timeout {
            return Err(dead);
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

/// Cancels all drains and replaces the lost disk, trying each node in turn. Returns the last error
/// on timeout.
pub(crate) async fn end(world: &World, timeout: Duration) -> Result<(), String> {
    let began = Instant::now();
    let mut asked = 0;
    loop {
        let ended = match use_drained(world, asked).await {
            Ok(()) => replace(world, asked).await,
            Err(why) => Err(why),
        };
        if ended.is_ok() || began.elapsed() > timeout {
            return ended;
        }
        asked = (asked + 1) % world.count();
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

/// Returns draining disks to service. A small cluster needs them as destinations for the rebuild.
async fn use_drained(world: &World, asked: usize) -> Result<(), String> {
    let Process { life, .. } = running(world, asked)?;
    let client = world.client(asked).ok_or("the node that was asked has died")?;
    let using = life.spawn(async move {
        let map = client.map_now().await?;
        let drained = map.disks.values().filter(|disk| disk.state == DiskState::Draining);
        for disk in drained.map(|disk| disk.id) {
            client.root(RootOp::SetDiskState { disk, state: DiskState::Healthy }).await?;
        }
        Ok::<_, Failure>(())
    });
    match within(REQUEST_TIMEOUT, using).await {
        Some(Ok(())) => Ok(()),
        Some(Err(failure)) => Err(failure.to_string()),
        None => Err("the node that was asked has died".to_owned()),
    }
}

fn running(world: &World, asked: usize) -> Result<Process, String> {
    world.process(asked).ok_or_else(|| "the node that was asked is down".to_owned())
}
