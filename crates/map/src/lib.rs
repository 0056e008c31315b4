//! Engines of the ordered map on which a catalog stands, and the node's log of metrics and events.
//!
//! fjall by default, sled by configuration, an in-memory twin for simulations; each in one file, all under one
//! conformance suite ([`conformance`]). Whatever the engine, the map is a volatile view: the log is the truth.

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
    /// In memory too, with a journal of its batches: the twin of those on disk where crashes are simulated.
    Journal,
}

/// A name that is none of an engine. Operators read this: it offers neither of those in memory, which are for tests and simulations.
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
    /// Whether what it left behind after an unclean stop is not to be trusted, though it may open.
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

/// Throws away what lies in `dir`, so that no crash leaves a part of it there: a part may open, and be taken for a map.
/// A mark beside it lasts until all is gone.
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

/// Whether what lies in `dir` is to be discarded before anything is opened there: a crash has cut a [`discard`] short, so that
/// it may be a part of a map, or it was condemned.
pub fn is_half_discarded(disk: &(dyn Disk + 'static), dir: &Path) -> bool {
    disk.exists(&discard_mark(dir)) && !has_value_log_mark(disk, dir)
}

fn has_value_log_mark(disk: &(dyn Disk + 'static), dir: &Path) -> bool {
    disk.read(&discard_mark(dir)).is_ok_and(|mark| mark == VALUE_LOG_MARK)
}

/// Says, durably, that the map in `dir` is not to be opened again, and why. It may still be in use.
pub fn condemn(disk: &(dyn Disk + 'static), dir: &Path, why: &str) -> std::io::Result<()> {
    let mark = discard_mark(dir);
    // a full disk may still have room for a name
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

/// Opens what lies in `dir`, and has that noted for as long as it takes: the next start is to know if this one does not survive it.
pub fn open_noted<T>(disk: &(dyn Disk + 'static), dir: &Path, open: impl FnOnce() -> T) -> T {
    let noted = note_opening(disk, dir);
    let opened = open();
    // also where this opening was not noted: whatever ended an earlier one, it was nothing that lies here
    let struck_off = note_opened(disk, dir);
    if let Err(error) = noted.and(struck_off) {
        let dir = dir.display();
        tracing::warn!(%dir, %error, "cannot update the store's open marker; a later start may rebuild the store");
    }
    opened
}

/// Says, durably, that the map in `dir` is about to be opened. An engine asserts some of what it reads then, and a damaged file may
/// end the process: at every start.
pub fn note_opening(disk: &(dyn Disk + 'static), dir: &Path) -> std::io::Result<()> {
    let times = unended_openings(disk, dir) + 1;
    disk.replace(&opening_mark(dir), &vec![b'.'; times])
}

/// The process lives on, whether the map has opened or not. It need not have been noted before.
fn note_opened(disk: &(dyn Disk + 'static), dir: &Path) -> std::io::Result<()> {
    let mark = opening_mark(dir);
    if disk.exists(&mark) {
        disk.remove_file(&mark)?;
    }
    dir.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))
}

/// How often in a row nobody has come back who was about to open the map in `dir`.
pub fn unended_openings(disk: &(dyn Disk + 'static), dir: &Path) -> usize {
    disk.read(&opening_mark(dir)).map_or(0, |mark| mark.len())
}

fn opening_mark(dir: &Path) -> PathBuf {
    dir.with_extension("opening")
}

/// What Linux says of a sector that cannot be read (EIO), and of a file system whose own checks fail (EBADMSG, EUCLEAN).
const UNREADABLE: [i32; 3] = [5, 74, 117];

/// Whether a file is gone, cut or unreadable. Whatever else the system says may pass: no memory, too many open files.
fn is_loss(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    matches!(error.kind(), NotFound | UnexpectedEof | InvalidData)
        || error.raw_os_error().is_some_and(|number| UNREADABLE.contains(&number))
}

/// Opens the map in `dir`, or makes an empty one. Blocking.
pub fn open(engine: Engine, dir: &Path) -> Result<Arc<dyn OrderedMap>, MapError> {
    open_on(&RealDisk, engine, dir)
}

/// The same, where an engine of ours keeps what it has on this disk. Those of others go to the system's.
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
