//! Checks that every dependency of the workspace can be used under permissive licences alone.
//!
//! The check reads the `license` field of each manifest, including those of build and test dependencies.

use anyhow::{Result, ensure};
use cargo_metadata::{CargoOpt, MetadataCommand};
use spdx::{Expression, ParseMode};

/// SPDX identifiers. None of these licences is copyleft.
const PERMITTED: [&str; 13] = [
    "0BSD",
    "Apache-2.0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CC0-1.0",
    "CDLA-Permissive-2.0",
    "ISC",
    "MIT",
    "MIT-0",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
];
/// Without a filter, cargo would download the dependencies of every other platform.
const PLATFORMS: [&str; 2] = ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"];

/// Fails with every package whose licence is missing or not permitted.
pub(crate) fn check() -> Result<()> {
    let filters = PLATFORMS.map(|platform| format!("--filter-platform={platform}"));
    let metadata =
        MetadataCommand::new().features(CargoOpt::AllFeatures).other_options(filters).exec()?;
    let mut refused = Vec::new();
    for package in &metadata.packages {
        let licence = package.license.as_deref().unwrap_or("none declared");
        if !is_permitted(licence) {
            refused.push(format!("{} {} ({licence})", package.name, package.version));
        }
    }
    ensure!(
        refused.is_empty(),
        "licences that {} does not permit: {}",
        file!(),
        refused.join("; ")
    );
    Ok(())
}

fn is_permitted(licence: &str) -> bool {
    // Older crates write `/` for `OR`, which only the lax mode accepts.
    let Ok(expression) = Expression::parse_mode(licence, ParseMode::LAX) else { return false };
    expression.evaluate(|term| term.license.id().is_some_and(|id| PERMITTED.contains(&id.name)))
}

#[cfg(test)]
mod tests {
    use super::is_permitted;

    #[test]
    fn one_permissive_alternative_is_enough() {
        for licence in
            ["Apache-2.0 OR GPL-2.0-only", "Apache-2.0 / MIT", "ISC AND (MIT OR MPL-2.0)"]
        {
            assert!(is_permitted(licence), "{licence}");
        }
    }

    #[test]
    fn copyleft_and_unknown_licences_are_refused() {
        for licence in
            ["MPL-2.0", "(MIT OR ISC) AND LGPL-2.1-only", "LicenseRef-x", "none declared", ""]
        {
            assert!(!is_permitted(licence), "{licence}");
        }
    }
}
