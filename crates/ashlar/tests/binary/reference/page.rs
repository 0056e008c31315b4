//! Reads the sources and checks the generated pages.

use std::fs;
use std::path::{Path, PathBuf};

const UPDATE: &str = "ASHLAR_UPDATE_DOCS=1 cargo test -p ashlar --test binary reference";

pub(super) fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The text of all Rust files under `path`, without their test modules.
pub(super) fn sources(path: &Path) -> String {
    if path.is_dir() && !path.ends_with("tests") {
        fs::read_dir(path).unwrap().map(|entry| sources(&entry.unwrap().path())).collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        fs::read_to_string(path).unwrap().split("mod tests {").next().unwrap().to_owned()
    } else {
        String::new()
    }
}

/// A list item: the name as code, the notes that are not empty in parentheses, and the description.
pub(super) fn item(name: &str, notes: &[&str], description: &str) -> String {
    let notes: Vec<&str> = notes.iter().copied().filter(|note| !note.is_empty()).collect();
    let notes = if notes.is_empty() { String::new() } else { format!(" ({})", notes.join(", ")) };
    format!("- `{name}`{notes}: {description}\n")
}

pub(super) fn assert_current(name: &str, text: &str) {
    let path = repository().join("docs/reference").join(name);
    let text = format!("{text}\n<!-- Generated; do not edit. Update with: {UPDATE} -->\n");
    if std::env::var("ASHLAR_UPDATE_DOCS").is_ok_and(|value| value == "1") {
        fs::write(&path, &text).unwrap();
    }
    let found = fs::read_to_string(&path).unwrap_or_default();
    let difference = found.lines().zip(text.lines()).find(|(old, new)| old != new);
    assert!(found == text, "docs/reference/{name} is stale; run `{UPDATE}`\n{difference:#?}");
}
