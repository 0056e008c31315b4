//! Asks the operator for confirmation.

use clap::Args;
use std::io::{self, IsTerminal};

/// The `--yes` flag. It only skips questions, and never stands in for `--accept` or `--force`.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Confirmation {
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

impl Confirmation {
    /// Whether the operator will be asked.
    pub(crate) fn is_needed(self) -> bool {
        !self.yes && is_interactive()
    }

    /// Prints a warning, and asks whether to continue if that is needed.
    pub(crate) fn continues_after(self, warning: &str) -> io::Result<bool> {
        if self.yes {
            tell(warning);
            return Ok(true);
        }
        continues_after(warning)
    }
}

/// Scripts are never asked.
fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

#[expect(clippy::print_stderr, reason = "scripts parse the standard output")]
pub(crate) fn tell(line: &str) {
    eprintln!("{line}");
}

/// Prints a warning, and on a terminal asks whether to continue.
#[expect(clippy::print_stderr, reason = "the question must not mix with JSON output")]
pub(crate) fn continues_after(warning: &str) -> io::Result<bool> {
    tell(warning);
    if !is_interactive() {
        return Ok(true);
    }
    eprint!("Continue? [y/N] ");
    reads_yes()
}

pub(crate) fn reads_yes() -> io::Result<bool> {
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}
