//! Validates changes of placement groups and applies them to the cluster map.
//! `ashlar_placement::validate` checks the invariants of every table; this module checks those of a
//! single change, such as that nothing is placed on a dead disk.
//!
//! A slot moves in two steps. When the move *begins*, the target is recorded beside the assigned
//! disk (`home`): new shards go to the target, and existing ones are copied and verified. When it
//! *switches*, the target becomes the assigned disk. No shard is dropped in between (D4). Each step
//! carries the group epoch on which it was decided, so a stale step is refused.

use ashlar_types::devices::Table;
use ashlar_types::{
    ClusterMap, DiskId, DiskState, PgId, PlacementDiff, PlacementGroup, RootRefusal, SlotMove,
};
use std::collections::BTreeSet;

/// Changes `map`, except for its epoch. Returns the changed groups, or the violated invariant.
pub(crate) fn place(
    map: &mut ClusterMap,
    diff: &PlacementDiff,
) -> Result<Vec<PlacementGroup>, String> {
    let mut changed = BTreeSet::new();
    for group in &diff.added {
        check_new(map, group)?;
        map.groups.insert(group.id, group.clone());
        changed.insert(group.id);
    }
    for &(id, slot, to) in &diff.moved {
        let epoch = group(map, id)?.epoch;
        let step = SlotMove { group: id, epoch, slot, to };
        let moving = begin_move(map, &step).map_err(|refusal| refusal.to_string())?;
        map.groups.insert(id, moving);
        changed.insert(id);
    }
    for &id in &diff.closed {
        let group = group(map, id)?;
        group.open = false;
        group.epoch = group.epoch.next();
        changed.insert(id);
    }
    map.wide = diff.wide.or(map.wide);
    ashlar_placement::validate(map).map_err(|bad| bad.to_string())?;
    Ok(changed.iter().filter_map(|id| map.groups.get(id).cloned()).collect())
}

/// Adds groups to `tables` and reopens their existing ones. Changes `map`, except for its epoch.
/// Returns the changed groups, or the violated invariant.
pub(crate) fn open_tables(
    map: &mut ClusterMap,
    tables: &[Table],
    added: &[PlacementGroup],
) -> Result<Vec<PlacementGroup>, String> {
    let mut changed = Vec::new();
    let closed =
        map.groups.values_mut().filter(|group| tables.contains(&group.table()) && !group.open);
    for group in closed {
        group.open = true;
        group.epoch = group.epoch.next();
        changed.push(group.clone());
    }
    for group in added {
        check_new(map, group)?;
        if !tables.contains(&group.table()) || !group.open {
            return Err(format!("{} is no open group of {}", group.id, tables[0]));
        }
        map.groups.insert(group.id, group.clone());
        changed.push(group.clone());
    }
    ashlar_placement::validate(map).map_err(|bad| bad.to_string())?;
    Ok(changed)
}

fn group(map: &mut ClusterMap, id: PgId) -> Result<&mut PlacementGroup, String> {
    map.groups.get_mut(&id).ok_or_else(|| format!("{id} is not known"))
}

fn check_new(map: &ClusterMap, group: &PlacementGroup) -> Result<(), String> {
    let id = group.id;
    if map.groups.contains_key(&id) || id < map.group_floor {
        return Err(format!("{id} exists, or has existed"));
    }
    if group.moving.is_some() {
        return Err(format!("{id} is new, it has nothing to move"));
    }
    group.homes.iter().try_for_each(|&disk| check_home(map, disk))
}

fn check_home(map: &ClusterMap, id: DiskId) -> Result<(), String> {
    match map.disks.get(&id).map(|disk| disk.state) {
        None => Err(format!("disk {id} is not known")),
        Some(DiskState::Healthy | DiskState::Suspect) => Ok(()),
        Some(state) => Err(format!("disk {id} is {state:?}")),
    }
}

/// Begins a slot move, or redirects one whose target is lost. Shards that only the lost target had
/// are rebuilt, as for any lost disk. If the target is lost, a move to the slot's assigned disk
/// cancels the move.
pub(crate) fn begin_move(map: &ClusterMap, step: &SlotMove) -> Result<PlacementGroup, RootRefusal> {
    let bad = RootRefusal::BadPlacement;
    match map.disks.get(&step.to).map(|disk| disk.state) {
        Some(DiskState::Healthy) => {}
        None => return Err(bad(format!("disk {} is not known", step.to))),
        Some(state) => return Err(bad(format!("disk {} is {state:?}", step.to))),
    }
    let known = judged_by_epoch(map, step)?;
    if is_taken_back(map, &known, step) {
        return Ok(change(known, |group| group.moving = None));
    }
    if known.homes.contains(&step.to) {
        return Err(bad(format!("disk {} is a home of {} already", step.to, step.group)));
    }
    if usize::from(step.slot.0) >= known.homes.len() {
        return Err(bad(format!("{} has no {}", step.group, step.slot)));
    }
    if let Some((moving, target)) = known.moving
        && (moving != step.slot || map.is_read(target))
    {
        return Err(RootRefusal::AlreadyMoving(step.group));
    }
    Ok(change(known, |group| group.moving = Some((step.slot, step.to))))
}

fn is_taken_back(map: &ClusterMap, group: &PlacementGroup, step: &SlotMove) -> bool {
    let home = group.homes.get(usize::from(step.slot.0));
    let is_moving = |(slot, target)| slot == step.slot && !map.is_read(target);
    home == Some(&step.to) && group.moving.is_some_and(is_moving)
}

/// Redirects a move at the request of the target's node, when the target is not lost but accepts no
/// more shards. The node has copied the target's shards to `step.to`, and accepts none for the slot
/// until this is decided. A restarted node might, so the incarnation must match (D4).
pub(crate) fn turn_move(
    map: &ClusterMap,
    step: &SlotMove,
    incarnation: u64,
) -> Result<PlacementGroup, RootRefusal> {
    let known = judged_by_epoch(map, step)?;
    let asks = known.target(step.slot).and_then(|target| map.node_of(target));
    let asks = asks.ok_or(RootRefusal::AlreadyMoving(step.group))?;
    if asks.incarnation != incarnation {
        let (node, known) = (asks.id, asks.incarnation);
        return Err(RootRefusal::StaleIncarnation { node, found: incarnation, known });
    }
    let state = map.disks.get(&step.to).map(|disk| disk.state);
    let is_home = known.homes.get(usize::from(step.slot.0)) == Some(&step.to);
    if is_home && state.is_some_and(DiskState::is_written) {
        return Ok(change(known, |group| group.moving = None));
    }
    if known.names(step.to) || state != Some(DiskState::Healthy) {
        let why = format!("disk {} takes no slot of {}", step.to, step.group);
        return Err(RootRefusal::BadPlacement(why));
    }
    Ok(change(known, |group| group.moving = Some((step.slot, step.to))))
}

/// Makes the target of a move the slot's assigned disk.
pub(crate) fn switch(map: &ClusterMap, step: &SlotMove) -> Result<PlacementGroup, RootRefusal> {
    let known = judged_by_epoch(map, step)?;
    if known.moving != Some((step.slot, step.to)) {
        return Err(RootRefusal::AlreadyMoving(step.group));
    }
    if !map.is_read(step.to) {
        return Err(RootRefusal::BadPlacement(format!("disk {} is lost", step.to)));
    }
    Ok(change(known, |group| {
        group.homes[usize::from(step.slot.0)] = step.to;
        group.moving = None;
    }))
}

fn judged_by_epoch(map: &ClusterMap, step: &SlotMove) -> Result<PlacementGroup, RootRefusal> {
    let known = map.groups.get(&step.group);
    let stale =
        RootRefusal::StaleGroup { group: step.group, known: known.map(|group| group.epoch) };
    known.filter(|group| group.epoch == step.epoch).cloned().ok_or(stale)
}

fn change(mut group: PlacementGroup, change: impl FnOnce(&mut PlacementGroup)) -> PlacementGroup {
    change(&mut group);
    group.epoch = group.epoch.next();
    group
}
