//! Replaces a disk with another on the same node (`docs/adr/0028`). The new disk is added, and the
//! old one is drained if its node serves it, or else declared dead. Everything is validated before
//! the first change, and the request is idempotent (C7).

use crate::operator::confirmed_overview::confirmed_overview;
use crate::operator::disk_add::Standing;
use crate::operator::node_removal::{needed_dead_disk, until_over};
use crate::operator::replacement_space::shortage;
use crate::operator::views::status_of;
use crate::operator::{Member, Overview};
use anyhow::{Context, Result, bail};
use ashlar_api::ApiError;
use ashlar_control::ops::disk_change::{
    ChangeDisks, DiskStep, DisksChange, foresee_drain, slots_on,
};
use ashlar_host::{DiskUsage, Host};
use ashlar_types::{Disk, DiskId, DiskState, Node};
use ashlar_wire::proto::DiskStatus;
use std::ops::ControlFlow;

/// How the old disk leaves the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WayOut {
    /// Its node serves it, so it is drained.
    Emptied,
    /// It is missing or hung, so it is declared dead and rebuilt elsewhere.
    Lost,
    /// It is already dead.
    Dead,
    /// It is already removed.
    Removed,
}

impl WayOut {
    /// Decides from the disk's state and its node's report.
    fn of(overview: &Overview, disk: &Disk) -> Self {
        match disk.state {
            DiskState::Removed => Self::Removed,
            DiskState::Dead => Self::Dead,
            DiskState::Healthy | DiskState::Suspect | DiskState::Draining => {
                let id = disk.id.0.to_be_bytes();
                let statuses = overview.nodes.iter().flat_map(|node| &node.disks);
                let mut served = statuses.filter(|status| !status.out && !status.silent);
                if served.any(|status| status.disk[..] == id) { Self::Emptied } else { Self::Lost }
            }
        }
    }

    /// The change to request from the cluster, if any.
    pub fn step(self) -> Option<DiskStep> {
        match self {
            Self::Emptied => Some(DiskStep::Drain),
            Self::Lost => Some(DiskStep::Lose),
            Self::Dead | Self::Removed => None,
        }
    }
}

/// The result or preview of a replacement.
#[derive(Debug, Clone)]
pub struct Replacement {
    /// How the old disk leaves.
    pub way_out: WayOut,
    /// The result or preview of the change to the old disk.
    pub change: DisksChange,
    /// The new disk; `None` if it has not been added.
    pub new: Option<DiskId>,
}

/// Previews the replacement of a disk by a directory of its node. Changes nothing.
pub async fn foresee(member: &Member, old: DiskId, directory: &str) -> Result<Replacement> {
    let overview = member.overview().await?;
    // This comes first, because it makes the node notice a disk that was wiped a moment ago.
    let offer = member.beside(&found(&overview, old)?.1.address).offered_disk(directory).await;
    let overview = confirmed_overview(|| member.overview()).await?;
    let (disk, node) = found(&overview, old)?;
    // Otherwise a disk would be declared dead because its node restarts.
    let is_opening = |answer| status_of(answer, old).is_some_and(|status| status.opening);
    if overview.answer_of(node.id).is_none_or(is_opening) {
        let message = format!(
            "{} is unreachable or still opening its disks: repeat the command when it is ready",
            node.id
        );
        bail!(ApiError::unavailable(message));
    }
    let (new, offered) = match Standing::of(&overview, node.id, directory) {
        Standing::Member(new) if new.id == old => bail!(
            "{directory} holds disk {old}, which {} is still using: mount the new disk in another directory",
            node.id
        ),
        // An earlier request or the configuration has added it.
        Standing::Member(new) => (Some(new.id), None),
        Standing::Untold(usage) => (None, Some(usage)),
        Standing::Free => (None, Some(offer?)),
    };
    let way_out = WayOut::of(&overview, disk);
    let mut change = match way_out {
        WayOut::Emptied if is_under_way(&overview, disk, new) => {
            DisksChange { refusals: Vec::new(), ..judged_with(&overview, disk, None) }
        }
        WayOut::Emptied => judged_with(&overview, disk, offered),
        WayOut::Lost => {
            let lose = ChangeDisks { disks: vec![old], step: DiskStep::Lose, dry_run: true };
            member.change_disks(&lose).await?
        }
        WayOut::Dead | WayOut::Removed => DisksChange::default(),
    };
    if change.refusals.is_empty() {
        change.refusals.extend(offered.and_then(|usage| shortage(&overview, disk, usage)));
    }
    change.slots = slots_on(&overview.map, old) as u64;
    Ok(Replacement { way_out, change, new })
}

/// Replaces the disk if that is allowed. The old disk must still be removed once it has no slots.
pub async fn replace(member: &Member, old: DiskId, directory: &str) -> Result<Replacement> {
    let planned = foresee(member, old, directory).await?;
    if !planned.change.refusals.is_empty() {
        return Ok(planned);
    }
    let overview = member.overview().await?;
    let (_, node) = found(&overview, old)?;
    let uses_classes = overview.map.groups.keys().any(|group| group.device().is_some());
    let new = match planned.new.filter(|new| overview.map.is_read(*new)) {
        // Unless the new disk must inherit a class, the node need not be called. Its release may not support adding disks online.
        Some(new) if !uses_classes => new,
        _ => member.beside(&node.address).add_replacement(directory, old).await?,
    };
    let change = match planned.way_out.step() {
        Some(step) => {
            let asked = ChangeDisks { disks: vec![old], step, dry_run: false };
            let mut change = member.change_disks(&asked).await.context("added the new disk")?;
            if step == DiskStep::Drain && !change.refusals.is_empty() {
                let overview = member.overview().await?;
                if is_under_way(&overview, found(&overview, old)?.0, Some(new)) {
                    change = DisksChange { done: true, ..planned.change.clone() };
                }
            }
            DisksChange { slots: planned.change.slots, ..change }
        }
        None => DisksChange { done: true, ..planned.change },
    };
    Ok(Replacement { change, new: Some(new), ..planned })
}

/// Removes a disk that has no slots left. A permanent refusal is reported at once.
pub async fn strike_off(host: &Host, member: &Member, disk: DiskId) -> Result<DisksChange> {
    let change = async |dry_run: bool| -> Result<DisksChange> {
        let (disks, step) = (vec![disk], DiskStep::Remove);
        if dry_run && let Some(refusal) = Box::pin(needed_dead_disk(member, &disks)).await? {
            return Ok(DisksChange { refusals: vec![refusal], ..DisksChange::default() });
        }
        member.change_disks(&ChangeDisks { disks, step, dry_run }).await
    };
    until_struck_off(host, change).await
}

/// Retries while the root has no leader or the outcome is unknown. `change` performs or previews
/// the removal.
async fn until_struck_off(
    host: &Host,
    change: impl AsyncFn(bool) -> Result<DisksChange>,
) -> Result<DisksChange> {
    let struck_off = until_over(host, async || -> Result<ControlFlow<DisksChange>> {
        let judged = change(true).await?;
        if !judged.refusals.is_empty() {
            return Ok(ControlFlow::Break(judged));
        }
        let changed = change(false).await?;
        if !changed.done {
            bail!([changed.refusals, changed.remarks].concat().join("; "));
        }
        Ok(ControlFlow::Break(changed))
    });
    struck_off.await.context("the old disk is empty but could not be removed: repeat the command")
}

/// Whether a disk already drains, and has a working replacement of its size. That needs no margin of free space, unlike a drain.
fn is_under_way(overview: &Overview, old: &Disk, new: Option<DiskId>) -> bool {
    let status = new.and_then(|new| status_of(overview.answer_of(old.node)?, new));
    old.state == DiskState::Draining
        && status.is_some_and(|new| new.writable && new.capacity_bytes >= old.capacity_bytes)
}

fn found(overview: &Overview, disk: DiskId) -> Result<(&Disk, &Node)> {
    let disk = overview
        .map
        .disks
        .get(&disk)
        .with_context(|| format!("there is no disk {disk}: see `ashlar disk ls`"))?;
    let node = overview.map.nodes.get(&disk.node);
    Ok((disk, node.with_context(|| format!("{} is no longer a member of the cluster", disk.node))?))
}

/// Evaluates the drain as if the new disk had been added, because a small cluster has no other
/// space.
fn judged_with(overview: &Overview, old: &Disk, offered: Option<DiskUsage>) -> DisksChange {
    let (mut map, mut nodes) = (overview.map.clone(), overview.nodes.clone());
    if let Some(usage) = offered {
        // Disk ids are random, so this one is unused.
        let id = DiskId(u128::MAX);
        let capacity_bytes = usage.total_bytes;
        // A disk of the same size may be filled completely. `shortage` checks its free space.
        let free_bytes =
            if capacity_bytes >= old.capacity_bytes { u64::MAX } else { usage.free_bytes };
        let state = DiskState::Healthy;
        map.disks.insert(id, Disk { id, state, capacity_bytes, ..old.clone() });
        let status = DiskStatus {
            disk: id.0.to_be_bytes().to_vec().into(),
            writable: true,
            capacity_bytes,
            free_bytes,
            ..DiskStatus::default()
        };
        let node = nodes.iter_mut().find(|answer| answer.node == old.node.0);
        if let Some(answer) = node {
            answer.disks.push(status);
        }
    }
    foresee_drain(&map, nodes, old.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_control::fixture::{Hurried, set, two_disk_nodes};
    use ashlar_placement::{Settings, extend};
    use ashlar_wire::proto::PingReply;
    use std::cell::Cell;
    use std::sync::Arc;

    fn status(disk: &Disk) -> DiskStatus {
        DiskStatus {
            disk: disk.id.0.to_be_bytes().to_vec().into(),
            writable: true,
            free_bytes: 1 << 40,
            capacity_bytes: 1 << 40,
            ..DiskStatus::default()
        }
    }

    /// Three nodes of one disk each, every group on all of them.
    fn small() -> Overview {
        let mut map = two_disk_nodes(&["a", "b", "c"]);
        map.disks.retain(|id, _| id.0 % 10 == 0);
        let diff = extend(&map, &Settings::default()).expect("there are disks");
        map.wide = diff.wide;
        map.groups = diff.added.into_iter().map(|group| (group.id, group)).collect();
        let disks = |node| map.disks.values().filter(move |disk| disk.node == node);
        let answer = |node: &Node| {
            let disks = disks(node.id).map(status).collect();
            PingReply { node: node.id.0, disks, ..PingReply::default() }
        };
        let nodes = map.nodes.values().map(answer).collect();
        Overview { map, nodes }
    }

    #[test]
    fn a_disk_without_which_there_are_too_few_may_be_replaced_and_not_just_drained() {
        let overview = small();
        let old = &overview.map.disks[&DiskId(10)];
        let alone = judged_with(&overview, old, None);
        assert!(alone.refusals.iter().any(|why| why.contains("add disks first")), "{alone:?}");
        let offered = DiskUsage { total_bytes: 1 << 40, free_bytes: 1 << 40 };
        let replaced = judged_with(&overview, old, Some(offered));
        assert_eq!(replaced.refusals, Vec::<String>::new());
        assert!(replaced.slots > 0);
    }

    /// After hours of waiting, the root may be without a leader or the response may be lost.
    #[tokio::test]
    async fn l1_a_replaced_disk_is_struck_off_also_if_that_cannot_be_at_once() {
        let host = Host { clock: Arc::new(Hurried), ..Host::real() };
        let (sent, some) = (Cell::new(0), || vec!["no leader".to_owned()]);
        let change = async |dry_run: bool| -> Result<DisksChange> {
            sent.set(sent.get() + u32::from(!dry_run));
            Ok(match (dry_run, sent.get()) {
                (true, _) => DisksChange::default(),
                (false, 1) => DisksChange { refusals: some(), ..DisksChange::default() },
                (false, 2) => DisksChange { unknown: some(), ..DisksChange::default() },
                (false, _) => DisksChange { done: true, ..DisksChange::default() },
            })
        };
        assert!(until_struck_off(&host, change).await.expect("in the end").done);
        assert_eq!(sent.get(), 3);

        let asked = Cell::new(0);
        let in_use = async |_: bool| -> Result<DisksChange> {
            asked.set(asked.get() + 1);
            Ok(DisksChange { refusals: some(), ..DisksChange::default() })
        };
        let refused = until_struck_off(&host, in_use).await.expect("it is said why");
        assert_eq!((refused.refusals, asked.get()), (some(), 1));
    }

    #[test]
    fn a_disk_goes_as_its_node_has_it() {
        let mut overview = small();
        let way_out = |overview: &Overview| WayOut::of(overview, &overview.map.disks[&DiskId(10)]);
        assert_eq!(way_out(&overview), WayOut::Emptied);
        overview.nodes[0].disks[0].silent = true;
        assert_eq!(way_out(&overview), WayOut::Lost);
        overview.nodes[0].disks[0].silent = false;
        overview.nodes[0].disks[0].out = true;
        assert_eq!(way_out(&overview), WayOut::Lost);
        overview.nodes[0].disks.clear();
        assert_eq!(way_out(&overview), WayOut::Lost);
        for (state, expected) in
            [(DiskState::Dead, WayOut::Dead), (DiskState::Removed, WayOut::Removed)]
        {
            set(&mut overview.map, 10, state);
            assert_eq!(way_out(&overview), expected);
        }
    }
}
