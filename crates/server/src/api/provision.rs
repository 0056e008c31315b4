//! Set-up files, which declare buckets, identities and targets. See `docs/deploy/provision.md`.
//!
//! ```text
//! text ─ syntax ─ declaration ─ plan ─ execute ─ admin and S3 operations
//!                  references    state ─ export ─ text
//! ```
//!
//! Planning reads the cluster's state directly, because it must compare secrets that no operation returns. Every change
//! is an ordinary operation made for the caller, so it is authorised and logged as one. Nothing records which file was
//! applied: each run compares the file with the cluster.

mod anonymous;
mod declaration;
mod documents;
mod execute;
mod export;
mod mapping;
mod minio;
mod plan;
mod references;
mod routes;
mod state;
mod syntax;
#[cfg(test)]
mod tests;

pub(crate) use execute::{Progress, Stopped, apply};
pub use minio::DEFAULT_BUCKETS;
pub(crate) use minio::{directory_buckets, notification_targets};
pub use references::{BYTES_MAX, Reference};
pub(super) use routes::add;
pub(crate) use state::has_objects;

use anyhow::{Result, anyhow};
use ashlar_api::provision::Apply;
use declaration::Declaration;
use references::{Lookup, Resolver};

/// The readiness condition of a node that is applying its set-up.
pub(crate) const CONDITION: &str = "set-up";

/// A set-up that has passed every check that needs no cluster.
#[derive(Clone)]
pub struct SetUp {
    /// The file or variable, for messages.
    pub(crate) name: String,
    declaration: Declaration,
}

impl std::fmt::Debug for SetUp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SetUp({})", self.name)
    }
}

impl SetUp {
    /// Parses the file `name`. `lookup` returns the value of a reference, or `None` if there is no such variable or file.
    pub fn parse(name: &str, text: &str, lookup: &mut Lookup<'_>) -> Result<Self> {
        let parsed = Resolver::new(text, lookup)
            .and_then(|mut resolver| declaration::parse(&syntax::parse(text)?, &mut resolver));
        let declaration = parsed.map_err(|problem| anyhow!(problem.in_file(name)))?;
        Ok(Self { name: name.to_owned(), declaration })
    }

    fn of_request(request: &Apply) -> Result<Self> {
        Self::parse(&request.name, &request.text, &mut |reference| {
            Ok(request.values.get(&reference.to_string()).map(|value| value.0.clone()))
        })
    }
}

/// A mistake in a set-up. Its message never contains a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Problem {
    /// Counted from 1; 0 if the set-up does not come from a file.
    line: usize,
    message: String,
}

type Checked<T> = Result<T, Problem>;

impl Problem {
    fn new(line: usize, message: impl std::fmt::Display) -> Self {
        Self { line, message: format!("{message:#}") }
    }

    fn in_file(&self, name: &str) -> String {
        let text = match self.line {
            0 => format!("{name}: {}", self.message),
            line => format!("{name}:{line}: {}", self.message),
        };
        text.replace(char::is_control, " ")
    }
}
