//! A wrapper that reports engine corruption.
//!
//! Any reader or writer may find the corruption first: a request, apply or a Raft snapshot. Each
//! still gets the error, and one handler is notified so that it can act.

use ashlar_catalog::{MapError, OrderedMap, View, Visit, VisitSize, Writes};
use std::sync::Arc;

type Tell = dyn Fn(&str) + Send + Sync;

struct Watched {
    map: Arc<dyn OrderedMap>,
    tell: Arc<Tell>,
}

struct WatchedView {
    view: Box<dyn View>,
    tell: Arc<Tell>,
}

/// Wraps `map`. `tell` receives the reason of each [`MapError::Broken`] before the caller gets the
/// error.
pub fn watched(
    map: Arc<dyn OrderedMap>,
    tell: impl Fn(&str) + Send + Sync + 'static,
) -> Arc<dyn OrderedMap> {
    Arc::new(Watched { map, tell: Arc::new(tell) })
}

fn told<T>(done: Result<T, MapError>, tell: &Tell) -> Result<T, MapError> {
    if let Err(MapError::Broken(why)) = &done {
        tell(why);
    }
    done
}

impl OrderedMap for Watched {
    fn view(&self) -> Box<dyn View> {
        Box::new(WatchedView { view: self.map.view(), tell: self.tell.clone() })
    }

    fn write(&self, writes: Writes) -> Result<(), MapError> {
        told(self.map.write(writes), &*self.tell)
    }

    fn sync(&self) -> Result<(), MapError> {
        told(self.map.sync(), &*self.tell)
    }

    fn tidy(&self) -> Result<(), MapError> {
        told(self.map.tidy(), &*self.tell)
    }
}

impl View for WatchedView {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MapError> {
        told(self.view.get(key), &*self.tell)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), MapError> {
        told(self.view.scan(from, to, visit), &*self.tell)
    }

    fn scan_batched(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        batch_rows: usize,
        visit: Visit<'_>,
    ) -> Result<(), MapError> {
        told(self.view.scan_batched(from, to, batch_rows, visit), &*self.tell)
    }

    fn scan_sizes(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitSize<'_>,
    ) -> Result<(), MapError> {
        told(self.view.scan_sizes(from, to, visit), &*self.tell)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Engine, MemMap, conformance, open};
    use ashlar_host::{Disk, OpenMode, RealDisk};
    use std::ops::ControlFlow;
    use std::path::Path;
    use std::sync::Mutex;

    /// The map, and what it has told.
    fn listened(map: Arc<dyn OrderedMap>) -> (Arc<dyn OrderedMap>, Arc<Mutex<Vec<String>>>) {
        let heard = Arc::<Mutex<Vec<String>>>::default();
        let hearing = heard.clone();
        let tell = move |why: &str| hearing.lock().expect("whole").push(why.to_owned());
        (watched(map, tell), heard)
    }

    fn scan(map: &dyn OrderedMap) -> Result<(), MapError> {
        map.view().scan(b"", None, &mut |_, _| ControlFlow::Continue(()))
    }

    #[test]
    fn a_watched_map_conforms() {
        conformance(|| watched(Arc::new(MemMap::default()), |why| panic!("{why}")));
    }

    #[test]
    fn whoever_meets_a_broken_row_tells_of_it_and_what_may_pass_is_not_told() {
        let memory = Arc::new(MemMap::default());
        let (map, heard) = listened(memory.clone());
        let mut writes = Writes::default();
        [b"a", b"b", b"c"].iter().for_each(|key| writes.put(key.to_vec(), b"1".to_vec()));
        map.write(writes).expect("takes the batch");

        let busy = MapError::Failed("too many open files".to_owned());
        memory.fail_at(b"b", busy.clone());
        assert_eq!((map.view().get(b"b"), scan(&*map)), (Err(busy.clone()), Err(busy)));
        assert!(heard.lock().expect("whole").is_empty());

        let broken = MapError::Broken("a checksum".to_owned());
        memory.fail_at(b"b", broken.clone());
        assert_eq!(map.view().get(b"a"), Ok(Some(b"1".to_vec())), "the others are read");
        assert_eq!((map.view().get(b"b"), scan(&*map)), (Err(broken.clone()), Err(broken)));
        assert_eq!(*heard.lock().expect("whole"), ["a checksum", "a checksum"]);
    }

    /// Flips a byte wherever a table of fjall has `bytes`; whether one has them.
    fn flip_in_tables(dir: &Path, bytes: &[u8]) -> bool {
        let disk: &(dyn Disk + 'static) = &RealDisk;
        let (mut dirs, mut is_flipped) = (vec![dir.to_owned()], false);
        while let Some(dir) = dirs.pop() {
            for path in disk.list(&dir).expect("lists") {
                if path.is_dir() {
                    dirs.push(path);
                } else if dir.ends_with("tables") {
                    let table = disk.read(&path).expect("reads");
                    let file = disk.open(&path, OpenMode::ReadWrite).expect("opens");
                    let windows = table.windows(bytes.len()).enumerate();
                    for (at, _) in windows.filter(|(_, window)| *window == bytes) {
                        file.write_at(&[!table[at]], at as u64).expect("writes");
                        is_flipped = true;
                    }
                }
            }
        }
        is_flipped
    }

    #[test]
    fn a_byte_that_has_changed_in_a_table_of_fjall_breaks_the_map() {
        let dir = tempfile::tempdir().expect("makes a directory");
        let (map, heard) = listened(open(Engine::Fjall, dir.path()).expect("opens"));
        let marked = b"a value that is found again";
        // more than fjall keeps in memory before it writes a table
        for batch in 0..40_u8 {
            let mut writes = Writes::default();
            (0..32_u8).for_each(|row| writes.put(vec![batch, row], vec![row; 8 << 10]));
            writes.put(vec![batch, 99], marked.to_vec());
            map.write(writes).expect("takes the batch");
        }
        // Wait for fjall's background flush. The row must not be read before the flip, or it would
        // be cached.
        let comes = |what: &dyn Fn() -> bool| (0..1_000_000).any(|_| what());
        assert!(comes(&|| flip_in_tables(dir.path(), marked)), "a table is written");
        assert!(comes(&|| scan(&*map).is_err()), "the table is read");
        let heard = heard.lock().expect("whole");
        assert!(heard.len() == 1 && heard[0].contains("ChecksumMismatch"), "{heard:?}");
    }
}
