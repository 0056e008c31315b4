//! Turns object keys into file names that stay inside the directory of extraction and do not replace each other.

use std::collections::BTreeSet;

/// File systems allow 255 bytes. The rest is room for a suffix.
const SEGMENT_BYTES_MAX: usize = 240;

/// A name for each relative path and size. The name of a directory ends with a slash.
pub(super) fn assign(objects: &[(&str, u64)]) -> Vec<String> {
    let mut names: Vec<_> = objects.iter().map(|&(path, size)| safe_path(path, size)).collect();
    // Many file systems ignore case.
    let wanted: BTreeSet<_> = names.iter().map(|name| name.to_lowercase()).collect();
    let is_directory = |name: &str| {
        let prefix = format!("{name}/");
        wanted.range(prefix.clone()..).next().is_some_and(|next| next.starts_with(&prefix))
    };
    // A path that needed no change has the first claim to its name.
    let mut order: Vec<_> = (0..names.len()).collect();
    order.sort_by_key(|&index| names[index] != objects[index].0);
    let (mut taken, mut suffix) = (BTreeSet::new(), 0);
    for index in order {
        let original = names[index].clone();
        loop {
            let folded = names[index].to_lowercase();
            let is_reserved = names[index] != original && wanted.contains(&folded);
            if !is_reserved && !is_directory(&folded) && taken.insert(folded) {
                break;
            }
            suffix += 1;
            names[index] = numbered(&original, suffix);
        }
    }
    names
}

/// One segment of a path, valid on Linux, macOS and Windows.
pub(super) fn portable(segment: &str) -> String {
    let is_forbidden = |letter: char| letter.is_control() || r#"\:*?"<>|"#.contains(letter);
    let mut name =
        segment[..segment.floor_char_boundary(SEGMENT_BYTES_MAX)].replace(is_forbidden, "_");
    let stem = name.split('.').next().unwrap_or_default().trim_end().to_ascii_lowercase();
    let is_device = matches!(&*stem, "con" | "prn" | "aux" | "nul")
        || matches!(stem.as_bytes().split_last(), Some((b'0'..=b'9', b"com" | b"lpt")));
    if is_device {
        name.insert(0, '_');
    }
    if name.is_empty() || name.ends_with(['.', ' ']) {
        name.truncate(name.trim_end_matches(['.', ' ']).len());
        name.push('_');
    }
    name
}

fn safe_path(path: &str, size: u64) -> String {
    let directory = path.strip_suffix('/').filter(|_| size == 0);
    let segments: Vec<_> = directory.unwrap_or(path).split('/').map(portable).collect();
    segments.join("/") + directory.map_or("", |_| "/")
}

/// Inserts a number before the extension.
fn numbered(name: &str, number: usize) -> String {
    let path = name.trim_end_matches('/');
    let dot = path.rfind('.').filter(|&dot| !path[dot..].contains('/'));
    let (stem, rest) = name.split_at(dot.unwrap_or(path.len()));
    format!("{stem} ({number}){rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn names_are_relative_and_distinct(paths in proptest::collection::vec(r"[aA_./\\: ]{0,5}", 0..40)) {
            let names = assign(&paths.iter().map(|path| (&**path, 1)).collect::<Vec<_>>());
            let folded: Vec<_> = names.iter().map(|name| name.to_lowercase() + "/").collect();
            for name in &folded {
                assert!(!name.contains(['\\', ':']));
                assert!(name.split_terminator('/').all(|part| !["", ".", ".."].contains(&part)));
                assert_eq!(folded.iter().filter(|other| other.starts_with(name)).count(), 1);
            }
        }
    }
}
