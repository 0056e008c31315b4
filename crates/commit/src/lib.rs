//! Finds the commit of the source tree at compile time.

use proc_macro::TokenStream;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A commit id in a source archive, and a placeholder elsewhere.
const ARCHIVED: &str = include_str!("../archived-commit");
const DIGITS: usize = 8;

/// Expands to the calling package's version as a `&str`, with the commit in parentheses if it is known.
///
/// The package must be two directories below the root of the source tree.
#[proc_macro]
pub fn version(_input: TokenStream) -> TokenStream {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    // An explicit directory keeps git from finding an unrelated repository further up.
    let git_dir = package.join("../../.git");
    let commit = abbreviate(ARCHIVED).or_else(|| abbreviate(&rev_parse(&git_dir, &["HEAD"])?));
    let suffix = commit.map(|commit| format!(" ({commit})")).unwrap_or_default();
    // Cargo recompiles the caller when an included file changes or disappears.
    let include = |file| format!("const _: &[u8] = include_bytes!({file:?});");
    let includes: String = head_files(&git_dir).into_iter().map(include).collect();
    let code = format!(r#"{{ {includes} concat!(env!("CARGO_PKG_VERSION"), {suffix:?}) }}"#);
    code.parse().expect("the generated code is valid")
}

fn abbreviate(commit: &str) -> Option<String> {
    let digits = commit.get(..DIGITS)?;
    digits.bytes().all(|digit| digit.is_ascii_hexdigit()).then(|| digits.to_owned())
}

/// The files that change when `HEAD` moves. A packed branch has no file, but the reflog covers it.
fn head_files(git_dir: &Path) -> Vec<String> {
    let branch = rev_parse(git_dir, &["--symbolic-full-name", "HEAD"]);
    let names = ["HEAD", "logs/HEAD", "reftable/tables.list"].into_iter().chain(branch.as_deref());
    let files = names.filter_map(|name| rev_parse(git_dir, &["--git-path", name]));
    files.filter(|file| Path::new(file).is_file()).collect()
}

fn rev_parse(git_dir: &Path, args: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    let output = git.arg("--git-dir").arg(git_dir).arg("rev-parse").args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}
