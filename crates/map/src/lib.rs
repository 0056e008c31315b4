//! The key-value store engines under the catalog, and the node's log of metrics and events.
//!
//! fjall is the default, sled is configurable, and simulations use in-memory engines. All pass one
//! suite ([`conformance`]). With any engine the store is derived state: the Raft log is
//! authoritative.

mod conformance;
pub mod crash;
mod dead_rows;
mod memory;
mod metrics_log;
mod on_fjall;
mod on_journal;
mod on_sled;
mod overlay;
mod sled_guard;
mod stall;
mod value_log;
mod versioned;
mod watched;

pub use conformance::conformance;
pub use dead_rows::TIDY_PERIOD;
pub use memory::MemMap;
pub use metrics_log::{Event, History, Point};
pub use stall::StallTimer;
pub use watched::watched;

use ashlar_catalog::{MapError, OrderedMap};
use ashlar_host::{Disk, RealDisk};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use value_log::{Files, Limits, ValueLog};

/// The content of the discard mark of a healthy store with a value log. Older releases would misread its pointers, but they
/// rebuild a store that has any mark.
const VALUE_LOG_MARK: &[u8] = b"it has a value log of format 1, which this release cannot read";

/// Which engine holds a map.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Engine {
    /// An LSM tree: the least CPU and space of those measured.
    #[default]
    Fjall,
    /// Selectable; rebuilt after every unclean stop.
    Sled,
    /// Nothing is kept over a stop.
    Memory,
    /// In memory, with a journal of its batches. It models the on-disk engines in crash
    /// simulations.
    Journal,
}

/// An unknown engine name. The message is for operators, so it omits the in-memory test engines.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown metadata engine '{0}': use fjall or sled")]
pub struct BadEngine(String);

impl std::str::FromStr for Engine {
    type Err = BadEngine;
    fn from_str(text: &str) -> Result<Self, BadEngine> {
        match text {
            "fjall" => Ok(Self::Fjall),
            "sled" => Ok(Self::Sled),
            "memory" => Ok(Self::Memory),
            "journal" => Ok(Self::Journal),
            _ => Err(BadEngine(text.to_owned())),
        }
    }
}

impl Engine {
    /// Whether the engine's files are unreliable after an unclean stop, even if they open.
    pub fn must_be_clean(self) -> bool {
        match self {
            Self::Fjall | Self::Memory | Self::Journal => false,
            Self::Sled => true,
        }
    }

    /// Whether it reads files while it opens.
    pub fn reads_files(self) -> bool {
        match self {
            Self::Fjall | Self::Sled | Self::Journal => true,
            Self::Memory => false,
        }
    }

    /// Whether removed rows stay in the way of scans, or keep their space, until the map is tidied ([`OrderedMap::tidy`]).
    pub fn leaves_dead_rows(self) -> bool {
        match self {
            Self::Fjall | Self::Journal => true,
            Self::Sled | Self::Memory => false,
        }
    }
}

/// Deletes the store in `dir`. A marker beside it persists until the deletion is complete, because
/// a partial store might open as if it were valid.
pub fn discard(disk: &(dyn Disk + 'static), dir: &Path) -> std::io::Result<()> {
    let mark = discard_mark(dir);
    disk.replace(&mark, b"")?;
    if disk.exists(dir) {
        disk.remove_dir_all(dir)?;
    }
    let sync_parent = || dir.parent().map_or(Ok(()), |parent| disk.sync_dir(parent));
    sync_parent()?;
    disk.remove_file(&mark)?;
    sync_parent()
}

/// Whether `dir` must be discarded before use, because a crash interrupted [`discard`] or the store
/// was condemned.
pub fn is_half_discarded(disk: &(dyn Disk + 'static), dir: &Path) -> bool {
    disk.exists(&discard_mark(dir)) && !has_value_log_mark(disk, dir)
}

fn has_value_log_mark(disk: &(dyn Disk + 'static), dir: &Path) -> bool {
    disk.read(&discard_mark(dir)).is_ok_and(|mark| mark == VALUE_LOG_MARK)
}

/// Durably marks the store in `dir` as unusable for future opens, with a reason. It may still be in
/// use.
pub fn condemn(disk: &(dyn Disk + 'static), dir: &Path, why: &str) -> std::io::Result<()> {
    let mark = discard_mark(dir);
    // A full disk may still have space for an empty file.
    disk.replace(&mark, why.as_bytes()).or_else(|_| disk.replace(&mark, b""))
}

/// Why the map in `dir` was condemned, until its [`discard`] has begun.
pub fn condemned(disk: &(dyn Disk + 'static), dir: &Path) -> Option<String> {
    let why = disk.read(&discard_mark(dir)).ok()?;
    (!why.is_empty() && why != VALUE_LOG_MARK).then(|| String::from_utf8_lossy(&why).into_owned())
}

fn discard_mark(dir: &Path) -> PathBuf {
    dir.with_extension("discarded")
}

/// Runs `open` with a marker in place, so that the next start can tell if opening `dir` crashed the
/// process.
pub fn open_noted<T>(disk: &(dyn Disk + 'static), dir: &Path, open: impl FnOnce() -> T) -> T {
    let noted = note_opening(disk, dir);
    let opened = open();
    // Clear the marker even if this attempt was not recorded: the store cannot have caused the
    // earlier crashes.
    let struck_off = note_opened(disk, dir);
    if let Err(error) = noted.and(struck_off) {
        let dir = dir.display();
        tracing::warn!(%dir, %error, "cannot update the store's open marker; a later start may rebuild the store");
    }
    opened
}

/// Durably counts an attempt to open the store in `dir`. Engines assert on data that they read, so
/// a damaged file could abort every start.
pub fn note_opening(disk: &(dyn Disk + 'static), dir: &Path) -> std::io::Result<()> {
    let times = unended_openings(disk, dir) + 1;
    disk.replace(&opening_mark(dir), &vec![b'.'; times])
}

/// Removes the marker, if any. The process survived the attempt, whether or not the store opened.
fn note_opened(disk: &(dyn Disk + 'static), dir: &Path) -> std::io::Result<()> {
    let mark = opening_mark(dir);
    if disk.exists(&mark) {
        disk.remove_file(&mark)?;
    }
    dir.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))
}

/// The number of consecutive attempts to open `dir` that never returned.
pub fn unended_openings(disk: &(dyn Disk + 'static), dir: &Path) -> usize {
    disk.read(&opening_mark(dir)).map_or(0, |mark| mark.len())
}

fn opening_mark(dir: &Path) -> PathBuf {
    dir.with_extension("opening")
}

/// Linux's errors for an unreadable sector (EIO) and for a corrupt file system (EBADMSG, EUCLEAN).
const UNREADABLE: [i32; 3] = [5, 74, 117];

/// Whether a file is missing, truncated or unreadable. Other errors, such as a lack of memory or
/// descriptors, may be transient.
fn is_loss(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    matches!(error.kind(), NotFound | UnexpectedEof | InvalidData)
        || error.raw_os_error().is_some_and(|number| UNREADABLE.contains(&number))
}

/// Opens the map in `dir`, or makes an empty one. Blocking.
pub fn open(engine: Engine, dir: &Path) -> Result<Arc<dyn OrderedMap>, MapError> {
    open_on(&RealDisk, engine, dir)
}

/// Like [`open`], but the journal engine uses `disk`. fjall and sled always use the real file
/// system.
pub fn open_on(
    disk: &(dyn Disk + 'static),
    engine: Engine,
    dir: &Path,
) -> Result<Arc<dyn OrderedMap>, MapError> {
    Ok(match engine {
        Engine::Fjall => open_fjall(dir, has_value_log_mark(disk, dir))?,
        Engine::Sled => Arc::new(on_sled::SledMap::open(dir)?),
        Engine::Memory => Arc::new(MemMap::default()),
        Engine::Journal => Arc::new(on_journal::JournalMap::open(disk, dir)?),
    })
}

/// Opens or creates a node's store, which keeps inline objects in a value log if the engine is fjall or its simulated twin. Writes
/// a mark beside `dir`. The twin's value log can only be read through this function. Blocking.
pub fn open_store(
    disk: Arc<dyn Disk>,
    engine: Engine,
    dir: &Path,
) -> Result<Arc<dyn OrderedMap>, MapError> {
    match engine {
        Engine::Fjall => open_fjall(dir, mark_value_log(&*disk, dir)),
        Engine::Journal => {
            let limits = Limits::SIMULATED.appending_if(mark_value_log(&*disk, dir));
            let rows = on_journal::JournalMap::open(&*disk, dir)?;
            let files = Files::new(disk, dir, 2);
            Ok(Arc::new(ValueLog::open(rows.syncing_first(files.clone()), files, limits)?))
        }
        Engine::Sled | Engine::Memory => open_on(&*disk, engine, dir),
    }
}

/// Returns whether the store has a mark that keeps older releases out.
fn mark_value_log(disk: &(dyn Disk + 'static), dir: &Path) -> bool {
    let mark = discard_mark(dir);
    if !disk.exists(&mark)
        && let Err(error) = disk.replace(&mark, VALUE_LOG_MARK)
    {
        tracing::warn!(%error, "cannot enable the value log; the next start retries");
        return false;
    }
    true
}

fn open_fjall(dir: &Path, may_append: bool) -> Result<Arc<dyn OrderedMap>, MapError> {
    let files = Files::new(Arc::new(RealDisk), dir, on_fjall::cached_files() / 2);
    let rows = on_fjall::FjallMap::open(dir)?.syncing_first(files.clone());
    let limits = Limits::for_disk(RealDisk.usage(dir).map_or(u64::MAX, |usage| usage.total_bytes));
    Ok(Arc::new(ValueLog::open(rows, files, limits.appending_if(may_append))?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::{CutStyle, OpenMode, SimDisk};

    #[test]
    fn a_part_of_a_discarded_map_is_known_after_a_cut_at_any_step() {
        let (home, dir) = (Path::new("/meta"), Path::new("/meta/map"));
        let file = dir.join("1.jnl");
        for steps in 0..12 {
            let disk = SimDisk::new();
            disk.create_dir_all(dir).expect("makes it");
            disk.open(&file, OpenMode::CreateNew).expect("makes it").sync_data().expect("syncs");
            disk.sync_dir(dir).expect("syncs");
            disk.sync_dir(home).expect("syncs");
            disk.cut_after(steps, CutStyle::DropAll);
            let is_done = discard(&disk, dir).is_ok();
            disk.cut(CutStyle::DropAll);
            let is_known = is_half_discarded(&disk, dir);
            assert!(is_known || is_done || disk.exists(&file), "cut after {steps} steps");
            discard(&disk, dir).expect("goes on");
            assert!(!disk.exists(dir) && !is_half_discarded(&disk, dir), "after {steps} steps");
        }
    }

    #[test]
    fn a_map_that_was_condemned_is_discarded_also_after_a_cut() {
        let (disk, dir) = (SimDisk::new(), Path::new("/meta/map"));
        disk.create_dir_all(dir).expect("makes it");
        assert_eq!(condemned(&disk, dir), None);
        condemn(&disk, dir, "a checksum").expect("notes it");
        disk.cut(CutStyle::DropAll);
        assert!(is_half_discarded(&disk, dir));
        assert_eq!(condemned(&disk, dir).as_deref(), Some("a checksum"));
        discard(&disk, dir).expect("throws it away");
        assert!(!is_half_discarded(&disk, dir));
    }

    #[test]
    fn openings_from_which_nobody_came_back_are_counted_also_over_cuts() {
        let (disk, dir) = (SimDisk::new(), Path::new("/meta/map"));
        disk.create_dir_all(dir).expect("makes it");
        for times in 1..=3 {
            note_opening(&disk, dir).expect("notes it");
            disk.cut(CutStyle::DropAll);
            assert_eq!(unended_openings(&disk, dir), times);
        }
        assert_eq!(open_noted(&disk, dir, || unended_openings(&disk, dir)), 4);
        disk.cut(CutStyle::DropAll);
        assert_eq!(unended_openings(&disk, dir), 0);
        note_opened(&disk, dir).expect("there is nothing to strike off");
    }

    #[test]
    fn no_operator_is_offered_an_engine_for_simulations() {
        let told = "rocks".parse::<Engine>().expect_err("there is none").to_string();
        assert!(told.ends_with("use fjall or sled"), "{told}");
        assert_eq!(
            "journal".parse::<Engine>(),
            Ok(Engine::Journal),
            "a simulated node's settings say so"
        );
    }

    #[test]
    fn a_lost_sector_is_a_loss_and_too_many_open_files_are_none() {
        let system = std::io::Error::from_raw_os_error;
        let (no_file, unreadable, no_memory, too_many_files) = (2, 5, 12, 24);
        assert!(is_loss(&system(no_file)) && is_loss(&system(unreadable)));
        assert!(!is_loss(&system(no_memory)) && !is_loss(&system(too_many_files)));
    }
}
