//! Images of a directory tree, to simulate a disk that is wiped, rolled back or cloned.

use super::{Content, Image, SimDisk};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// What lay below a directory once. Contents are shared until they differ, so that an image is cheap.
#[derive(Clone, Default)]
pub struct DiskImage {
    files: BTreeMap<PathBuf, Image>,
    directories: BTreeSet<PathBuf>,
}

impl std::fmt::Debug for DiskImage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DiskImage({} files)", self.files())
    }
}

impl DiskImage {
    /// How many files are in it.
    pub fn files(&self) -> usize {
        self.files.len()
    }
}

impl SimDisk {
    /// What is durable below a directory.
    pub fn image(&self, below: &Path) -> DiskImage {
        let inner = self.state();
        let under = |path: &Path| path.strip_prefix(below).map(Path::to_owned).ok();
        let file = |(path, id): (&PathBuf, &u64)| {
            Some((under(path)?, inner.contents.get(id)?.durable.clone()))
        };
        DiskImage {
            files: inner.durable_names.iter().filter_map(file).collect(),
            directories: inner.directories.iter().filter_map(|path| under(path)).collect(),
        }
    }

    /// Durably replaces a directory tree with an image; an empty image wipes it. Open handles keep
    /// the old files, so use this only while the machine is down.
    pub fn put_image(&self, below: &Path, image: &DiskImage) {
        let mut inner = self.state();
        inner.names.retain(|path, _| !path.starts_with(below));
        inner.durable_names.retain(|path, _| !path.starts_with(below));
        inner.directories.retain(|path| !path.starts_with(below));
        inner.directories.extend(below.ancestors().map(Path::to_owned));
        inner.directories.extend(image.directories.iter().map(|path| below.join(path)));
        for (path, content) in &image.files {
            inner.next_file += 1;
            let (id, path) = (inner.next_file, below.join(path));
            let (durable, now) = (content.clone(), content.clone());
            inner.contents.insert(id, Content { durable, now, ..Content::default() });
            inner.names.insert(path.clone(), id);
            inner.durable_names.insert(path, id);
        }
        inner.forget_nameless();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, OpenMode};
    use crate::sim_disk::CutStyle;

    #[test]
    fn a_directory_goes_back_to_its_image_or_is_wiped_and_nothing_else_changes() {
        let disk = SimDisk::new();
        let (own, other) = (Path::new("/disk-1"), Path::new("/node/own"));
        let file = own.join("seg/a");
        let write = |path: &Path, bytes: &[u8]| {
            disk.create_dir_all(path.parent().unwrap()).unwrap();
            (&disk as &dyn Disk).replace(path, bytes).unwrap();
        };
        let read = |path: &Path| (&disk as &dyn Disk).read(path).ok();
        write(&file, b"old");
        write(other, b"mine");
        let old = disk.image(own);
        write(&file, b"new");
        disk.open(&own.join("seg/b"), OpenMode::CreateNew).unwrap();
        disk.put_image(own, &old);
        disk.cut(CutStyle::DropAll);
        assert_eq!(read(&file).as_deref(), Some(b"old".as_slice()));
        assert_eq!(disk.list(&own.join("seg")).unwrap(), std::slice::from_ref(&file));
        disk.put_image(Path::new("/disk-2"), &old);
        assert_eq!(read(Path::new("/disk-2/seg/a")).as_deref(), Some(b"old".as_slice()));
        disk.put_image(own, &DiskImage::default());
        assert_eq!((disk.list(own).unwrap().len(), read(&file)), (0, None));
        assert_eq!(read(other).as_deref(), Some(b"mine".as_slice()));
    }
}
