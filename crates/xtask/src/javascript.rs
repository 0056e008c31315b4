//! The lint of JavaScript files, with Biome's recommended rules.

use anyhow::{Context, Result, ensure};
use std::process::Command;

/// Pinned, so that a new rule cannot fail an old commit.
const BIOME_VERSION: &str = "2.4.10";
/// Files that are older than the lint and do not pass it.
const EXEMPT: [&str; 3] =
    ["crates/admin/console/app.js", "crates/admin/console/ui.js", "crates/admin/console/upload.js"];

/// Fails on any error or warning.
pub(crate) fn lint() -> Result<()> {
    let mut files = crate::tidy::repository_files()?;
    files.retain(|file| [".js", ".mjs", ".cjs"].iter().any(|suffix| file.ends_with(suffix)));
    files.retain(|file| !EXEMPT.contains(&file.as_str()));
    let status = Command::new(biome()?).args(["lint", "--error-on-warnings"]).args(files).status();
    ensure!(status?.success(), "biome lint failed");
    Ok(())
}

/// Finds the pinned version on the `PATH`, or installs it below `target/`.
fn biome() -> Result<String> {
    let prefix = format!("target/lint/biome-{BIOME_VERSION}");
    let installed = format!("{prefix}/bin/biome");
    if let Some(found) = [&installed, "biome"].into_iter().find(|program| is_pinned(program)) {
        return Ok(found.to_owned());
    }
    // An interrupted installation leaves a directory that micromamba refuses to use.
    if std::fs::exists(&prefix)? {
        std::fs::remove_dir_all(&prefix)?;
    }
    let status = Command::new("micromamba")
        .args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"])
        .arg(std::path::absolute(prefix)?)
        .arg(format!("biome=={BIOME_VERSION}"))
        .status()
        .with_context(|| format!("the lint needs biome {BIOME_VERSION}, or micromamba"))?;
    ensure!(status.success(), "micromamba could not install biome {BIOME_VERSION}");
    Ok(installed)
}

fn is_pinned(program: &str) -> bool {
    let Ok(output) = Command::new(program).arg("--version").output() else { return false };
    String::from_utf8_lossy(&output.stdout).split_whitespace().any(|word| word == BIOME_VERSION)
}
