//! Finds lost and damaged copies while the node runs. Writes alone would not: they succeed on deleted files. Everything here blocks.

use super::digest::BLOCK_BYTES;
use super::files::{is_log_or_snapshot, is_snapshot, list_copied};
use super::location::{IO_TIMEOUT, Location, in_parallel, is_shortage};
use super::record::Record;
use super::set::CopySet;
use ashlar_host::{Disk, OpenMode};
use ashlar_meta::verified_bytes;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const VERIFY_TIMEOUT: Duration = Duration::from_secs(300);
/// A periodic probe looks for this many files in turn, and for as many of the newest log files.
const SAMPLE_FILES: usize = 16;

/// Checks that every location still has its record, and every copy its files. Returns a file that the last copy has lost.
/// With a `round`, a copy is listed only if it lacks one of that round's files.
pub(super) fn probe(set: &CopySet, round: Option<usize>) -> io::Result<Option<PathBuf>> {
    let mut locations = set.locations();
    locations.retain(|location| location.is_healthy());
    let read = |location: &Arc<Location>| {
        let (disk, dir) = (set.host.disk.clone(), location.dir.clone());
        location.job(move || Record::read(&*disk, &dir))
    };
    // Excludes a write, during which both files could be read half changed.
    let register = set.register.lock();
    let records = in_parallel(&set.host, IO_TIMEOUT, || (), locations.iter().map(read).collect());
    let is_replicated = register.state.is_replicated;
    drop(register);
    for (location, record) in locations.iter().zip(records) {
        match record {
            Ok(record) if record.id != location.id => {
                location.fail("another disk is mounted there");
            }
            Err(error) if is_failure(set, location, &error) => {
                location.fail(format!("cannot read the node record: {error}"));
            }
            Ok(_) | Err(_) => {}
        }
    }
    let (mut lost, sample) = (None, round.map(|round| sample(set, round)));
    for copy in healthy_copies(set).iter().rev() {
        if sample.as_ref().is_some_and(|names| has_all(set, copy, names)) {
            continue;
        }
        let Some(name) = missing_file(set, copy) else { continue };
        if is_replicated || healthy_copies(set).len() > 1 {
            copy.fail(format!("{} is missing", name.display()));
        } else {
            lost = Some(copy.node_dir().join(name));
        }
    }
    set.change_copies(|_| ()).map(|()| lost)
}

fn is_failure(set: &CopySet, location: &Location, error: &io::Error) -> bool {
    let is_slow_primary = location.id == set.primary.id && error.kind() == io::ErrorKind::TimedOut;
    !is_slow_primary && !is_shortage(error)
}

fn healthy_copies(set: &CopySet) -> Vec<Arc<Location>> {
    set.members().copies.into_iter().filter(|copy| copy.is_healthy()).collect()
}

fn sample(set: &CopySet, round: usize) -> Vec<PathBuf> {
    let files = set.files.lock();
    let first = round % files.len().div_ceil(SAMPLE_FILES).max(1) * SAMPLE_FILES;
    let in_turn = files.keys().skip(first).take(SAMPLE_FILES);
    // Log files sort last.
    let newest = files.keys().skip(first + SAMPLE_FILES).rev().take(SAMPLE_FILES);
    in_turn.chain(newest).filter(|name| is_log_or_snapshot(name)).cloned().collect()
}

fn has_all(set: &CopySet, copy: &Location, names: &[PathBuf]) -> bool {
    let (disk, dir) = (set.host.disk.clone(), copy.node_dir());
    let paths: Vec<_> = names.iter().map(|name| dir.join(name)).collect();
    copy.run(&set.host, move || Ok(paths.iter().all(|path| disk.exists(path)))).unwrap_or(true)
}

fn missing_file(set: &CopySet, copy: &Location) -> Option<PathBuf> {
    let look = || {
        let (disk, dir) = (set.host.disk.clone(), copy.node_dir());
        let present = copy.run(&set.host, move || list_copied(&*disk, &dir)).ok()?;
        verifiable_files(set).into_iter().find(|name| !present.contains(name))
    };
    look()?;
    let _names = set.names.lock();
    look()
}

pub(super) fn verifiable_files(set: &CopySet) -> Vec<PathBuf> {
    set.files.lock().keys().filter(|name| is_log_or_snapshot(name)).cloned().collect()
}

/// Repairs each copy in which less of a file is valid than in another. Dropping the whole copy instead could lose the only intact
/// version of another file.
pub(super) fn verify(set: &CopySet, name: &Path) -> io::Result<()> {
    let span = || {
        let valid = measure(set, name).into_iter().map(|(_, bytes)| bytes);
        (valid.clone().min(), valid.max())
    };
    let (least, most) = span();
    if least == most {
        return Ok(());
    }
    // The newest log file grows. Once the changes in flight have ended, every intact copy has what any had before.
    drop(set.gate.write());
    if span().0 >= most {
        return Ok(());
    }
    let _paused = set.gate.write();
    // A repaired log file may be valid beyond the point at which its source is damaged.
    while repair_round(set, name)? {}
    set.change_copies(|_| ())
}

/// The valid bytes of a file in each copy. Empty if there is nothing to compare.
fn measure(set: &CopySet, name: &Path) -> Vec<(Arc<Location>, u64)> {
    let copies = Some(healthy_copies(set)).filter(|copies| copies.len() > 1).unwrap_or_default();
    let job = |copy: &Arc<Location>| {
        let (disk, path) = (set.host.disk.clone(), copy.node_dir().join(name));
        copy.job(move || Ok(verified_bytes(&*disk, &path)))
    };
    let results = in_parallel(&set.host, VERIFY_TIMEOUT, || (), copies.iter().map(job).collect());
    let measured = copies.into_iter().zip(results).filter_map(|(copy, bytes)| {
        let bytes = bytes.inspect_err(|error| copy.fail(error)).ok()?;
        Some((copy, bytes))
    });
    measured.collect()
}

/// Returns whether the copies differed.
fn repair_round(set: &CopySet, name: &Path) -> io::Result<bool> {
    let mut copies = measure(set, name);
    let Some((best, end)) = copies.iter().max_by_key(|(_, bytes)| *bytes).cloned() else {
        return Ok(false);
    };
    copies.retain(|(_, bytes)| *bytes < end);
    for (copy, valid) in &copies {
        let (disk, from, to) =
            (set.host.disk.clone(), best.node_dir().join(name), copy.node_dir().join(name));
        tracing::warn!(file = %to.display(), "a metadata file is damaged; repairing it from another copy");
        let span = *valid..end;
        let job = copy.job(move || repair(&*disk, &from, &to, span));
        match in_parallel(&set.host, VERIFY_TIMEOUT, || (), vec![job]).remove(0) {
            Ok(()) if copy.id == set.primary.id => {
                set.is_primary_repaired.store(true, Ordering::Relaxed);
            }
            Ok(()) => {}
            Err(error) if is_shortage(&error) => return Err(error),
            Err(error) => copy.fail(format!("cannot repair {}: {error}", name.display())),
        }
    }
    Ok(!copies.is_empty())
}

fn repair(disk: &dyn Disk, from: &Path, to: &Path, span: Range<u64>) -> io::Result<()> {
    let (source, target) = (disk.open(from, OpenMode::Read)?, disk.open(to, OpenMode::ReadWrite)?);
    for offset in span.clone().step_by(BLOCK_BYTES) {
        let mut block = vec![
            0;
            usize::try_from(span.end - offset)
                .map_or(BLOCK_BYTES, |left| left.min(BLOCK_BYTES))
        ];
        source.read_exact_at(&mut block, offset)?;
        target.write_at(&block, offset)?;
    }
    target.set_len(if is_snapshot(to) { span.end } else { source.len()?.max(target.len()?) })?;
    target.sync_data()?;
    target.forget_cached()?;
    if verified_bytes(disk, to) < span.end {
        Err(io::ErrorKind::InvalidData.into())
    } else {
        Ok(())
    }
}
