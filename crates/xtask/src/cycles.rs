//! Checks that sibling modules of the upper crates do not import each other in a cycle.
//!
//! It reads `crate::` and `super::` paths from the source text, outside comments and test modules. A module and its own
//! submodules may use each other.

use anyhow::{Result, ensure};
use std::collections::BTreeSet;

const CRATES: [&str; 3] = ["control", "server", "ashlar"];

/// The importing and the imported module.
type Edge = (String, String);

pub(crate) fn check() -> Result<()> {
    let files = crate::tidy::repository_files()?;
    for name in CRATES {
        let (root, mut edges) = (format!("crates/{name}/src/"), BTreeSet::new());
        for file in &files {
            let module = file.strip_prefix(&root).and_then(|file| file.strip_suffix(".rs"));
            if let Some(module) = module.filter(|module| !module.ends_with("tests")) {
                edges.extend(imports(module, &std::fs::read_to_string(file)?));
            }
        }
        let cycle = cyclic(edges);
        ensure!(cycle.is_empty(), "import cycle in crates/{name}: {cycle:?}");
    }
    Ok(())
}

/// The imports of a module, each cut at the level where the two paths diverge.
fn imports(module: &str, source: &str) -> Vec<Edge> {
    let own: Vec<&str> = module.split('/').collect();
    let code = source.lines().take_while(|line| !line.ends_with("mod tests {"));
    let code: String = code.flat_map(|line| [line.split("//").next().unwrap_or(""), " "]).collect();
    let mut edges = Vec::new();
    for (prefix, base) in [("crate::", &[][..]), ("super::", &own[..own.len() - 1])] {
        for path in code.split(prefix).skip(1).flat_map(paths) {
            let used: Vec<&str> = base.iter().copied().chain(path.split("::")).collect();
            if let Some(level) = own.iter().zip(&used).position(|(own, used)| own != used) {
                edges.push((own[..=level].join("::"), used[..=level].join("::")));
            }
        }
    }
    edges
}

/// The path at the start of `text`, with one level of braces expanded.
fn paths(text: &str) -> Vec<String> {
    let end = text.find(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
    let (path, rest) = text.split_at(end.unwrap_or(text.len()));
    let group = rest.strip_prefix('{').and_then(|rest| rest.split('}').next()).unwrap_or("");
    group.split(',').map(|name| format!("{path}{}", name.trim())).collect()
}

/// Removes edges without a predecessor or successor until only cycles are left.
fn cyclic(mut edges: BTreeSet<Edge>) -> BTreeSet<Edge> {
    loop {
        let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = edges.iter().cloned().unzip();
        let before = edges.len();
        edges.retain(|(from, to)| imported.contains(from) && importers.contains(to));
        if edges.len() == before {
            return edges;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edges_in_cycles(files: &[(&str, &str)]) -> usize {
        cyclic(files.iter().flat_map(|(module, source)| imports(module, source)).collect()).len()
    }

    #[test]
    fn cycles_between_folders_and_between_files_are_found() {
        assert_eq!(
            edges_in_cycles(&[("a/x", "use crate::b::y::Y;"), ("b/z", "use crate::{c, a};")]),
            2
        );
        assert_eq!(edges_in_cycles(&[("a/x", "super::y::f()"), ("a/y", "use crate::a::x;")]), 2);
    }

    #[test]
    fn comments_and_tests_are_not_imports() {
        let b = "// see crate::a\nmod tests {\nuse crate::a;\n}";
        assert_eq!(edges_in_cycles(&[("a", "use crate::b;"), ("b", b)]), 0);
    }
}
