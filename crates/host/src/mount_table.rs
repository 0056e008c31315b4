//! Reads files in the format of `/etc/fstab`.

use std::path::PathBuf;

/// The mount points in `file`, except those marked `noauto`. Empty if it cannot be read.
pub(crate) fn read(file: &str) -> Vec<PathBuf> {
    parse(&String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()))
}

fn parse(table: &str) -> Vec<PathBuf> {
    let mount_point = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        let (source, path, options) = (fields.next()?, fields.next()?, fields.nth(1));
        let is_manual = options.is_some_and(|all| all.split(',').any(|one| one == "noauto"));
        (!source.starts_with('#') && path.starts_with('/') && !is_manual).then(|| unescape(path))
    };
    table.lines().filter_map(mount_point).collect()
}

fn unescape(path: &str) -> PathBuf {
    let path = path.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n");
    path.replace(r"\134", r"\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_swap_and_manual_mounts_are_skipped() {
        let table = "#a /old xfs rw\n\nb\t/mnt/a\\040b xfs nofail 0 0\nc none swap sw\nd /usb vfat ro,noauto";
        assert_eq!(parse(table), [PathBuf::from("/mnt/a b")]);
    }
}
