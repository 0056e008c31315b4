//! Opens the copies when a node starts: claims a ballot, chooses the primary and restores its small files. Blocks.

use super::files;
use super::location::{IO_TIMEOUT, Location, demote, in_parallel, set_aside};
use super::plan;
use super::record::{Files, IDENTITY, State};
use super::register::Register;
use super::resync;
use super::returned;
use super::scan::{Found, Scan, Verdict};
use super::set::CopySet;
use crate::config::NodeConfig;
use crate::full_disk;
use crate::identity::root_key::RotatedKey;
use anyhow::{Context, Result};
use ashlar_host::Host;
use std::sync::Arc;

pub(super) enum Opened {
    /// With the second copy that an earlier release kept, if that is identical to the primary.
    Ready(Arc<CopySet>, Vec<Arc<Location>>),
    LogLost(Files),
}

pub(super) fn open(host: &Host, config: &NodeConfig) -> Result<Opened> {
    let scan = Scan::read(host, config)?;
    scan.owners.check()?;
    // A missing external key must fail before the first write.
    config.meta.master_key.keys.open_all(&scan.files())?;
    let locks = scan.lock()?;
    // Only now is it certain that no other process is changing the records.
    let scan = Scan::read(host, config)?;
    free_full_disks(&scan, config);
    let state = State { version: scan.next_version(), ..scan.state().cloned().unwrap_or_default() };
    let mut register = Register { host: host.clone(), locations: Vec::new(), primary: None, state };
    if register.is_established() {
        register.locations.extend(scan.with_records().cloned());
    }
    let Verdict::Start(mut copies) = scan.decide(&register.promise())? else {
        return Ok(Opened::LogLost(scan.files()));
    };
    let is_short = |location: &Location| plan::is_short(host, location, config.meta.reserve_bytes);
    copies.sort_by_cached_key(|copy| (copy.is_leaving(), is_short(copy), !copy.is_dedicated()));
    let primary = copies[0].clone();
    let root =
        if primary.id == scan.home().location.id { config.dir.clone() } else { primary.node_dir() };
    let unusable = || format!("cannot use the node directory {}", primary.node_dir().display());
    if !register.is_established() {
        let set = CopySet::new(register, primary.clone(), root).with_context(unusable)?;
        return Ok(Opened::Ready(set, copies.split_off(1)));
    }
    take_edits(&scan, &mut register.state.files);
    take_newest_root_key(&scan, config, &mut register.state);
    register.state.directory = primary.node_dir().to_string_lossy().into_owned();
    prepare_others(&scan, &mut register, &copies);
    resync::flush(&*host.disk, &root).with_context(unusable)?;
    register.commit()?;
    let set = CopySet::new(register, primary.clone(), root).with_context(unusable)?;
    set.secondaries.lock().extend(copies[1..].iter().cloned());
    set.change_copies(|current| *current = copies.iter().map(|copy| copy.id).collect())?;
    if is_short(&primary) && copy_elsewhere(&set, config.meta.reserve_bytes)? {
        drop((set, locks));
        return open(host, config);
    }
    promote(&set).with_context(unusable)?;
    Ok(Opened::Ready(set, Vec::new()))
}

fn free_full_disks(scan: &Scan, config: &NodeConfig) {
    for Found { location, .. } in scan.found.iter().filter(|one| one.files.contains_key(IDENTITY)) {
        let cleanup = full_disk::cleanup(&scan.host, config, &location.node_dir());
        let job = move || {
            cleanup();
            Ok(())
        };
        if let Err(error) = location.run(&scan.host, job) {
            tracing::warn!(%error, "cannot check the free space of the node directory");
        }
    }
}

/// Only the directory from which the node ran last can have changes.
fn take_edits(scan: &Scan, recorded: &mut Files) {
    let newest = scan.state().map(|state| state.version);
    if let Some(last) =
        scan.found.iter().find(|one| one.version() == newest && one.files.contains_key(IDENTITY))
    {
        files::merge_edits(recorded, last.files.clone());
    }
}

/// A disk that was missing during a recovery may know of a later rotation (O4).
fn take_newest_root_key(scan: &Scan, config: &NodeConfig, state: &mut State) {
    let rotated_ms = |text: &String| {
        let json = config.meta.master_key.keys.open(files::ROOT_KEY, text.as_bytes()).ok()?;
        serde_json::from_slice::<RotatedKey>(&json).ok()?.rotated_ms
    };
    let era = state.version.era;
    let earlier = scan.found.iter().filter_map(Found::state).filter(|one| one.version.era != era);
    for key in earlier.filter_map(|one| one.files.get(files::ROOT_KEY)) {
        if rotated_ms(key) > state.files.get(files::ROOT_KEY).and_then(rotated_ms) {
            state.files.insert(files::ROOT_KEY.to_owned(), key.clone());
        }
    }
}

fn prepare_others(scan: &Scan, register: &mut Register, copies: &[Arc<Location>]) {
    let is_other = |one: &&Found| {
        one.record.is_some() && one.location.id != copies[0].id && !one.location.is_hung()
    };
    let others: Vec<&Found> = scan.found.iter().filter(is_other).collect();
    let state = &register.state;
    let is_foreign = |one: &Found| {
        one.version().map(|version| version.era) != Some(state.version.era)
            && !state.copies().contains(&one.location.id)
    };
    let job = |one: &&Found| {
        let (disk, dir) = (scan.host.disk.clone(), one.location.node_dir());
        let (is_foreign, is_copy) =
            (is_foreign(one), copies.iter().any(|copy| copy.id == one.location.id));
        let location = one.location.clone();
        one.location.job(move || {
            if is_foreign {
                returned::mark(&*disk, &location);
                set_aside(&*disk, &dir)?;
            }
            demote(&*disk, &dir)?;
            if is_copy { resync::flush(&*disk, &dir) } else { Ok(()) }
        })
    };
    for (one, result) in others.iter().zip(in_parallel(
        &scan.host,
        IO_TIMEOUT,
        || (),
        others.iter().map(job).collect(),
    )) {
        let Err(error) = result else { continue };
        one.location.fail(error);
        if is_foreign(one) {
            // The new record would make its metadata look merely outdated.
            register.locations.retain(|location| location.id != one.location.id);
        }
    }
}

/// A node cannot start on a full disk, so this cannot be left to the background.
fn copy_elsewhere(set: &CopySet, reserve_bytes: u64) -> Result<bool> {
    let mut candidates = plan::candidates(set, reserve_bytes, |_| None);
    candidates.retain(|one| !one.is_current && !one.is_short && !one.location.is_leaving());
    let Some(target) = plan::choose(candidates, 1).into_iter().next() else { return Ok(false) };
    resync::add_copy(set, &target, true)?;
    Ok(target.is_healthy())
}

fn promote(set: &CopySet) -> std::io::Result<()> {
    let disk = &*set.host.disk;
    if !disk.exists(&set.root.join(IDENTITY)) {
        // Left from an earlier time as the primary.
        ashlar_map::discard(disk, &set.root.join("meta/map"))?;
    }
    files::write(disk, &set.root, &set.register.lock().state.files)
}
