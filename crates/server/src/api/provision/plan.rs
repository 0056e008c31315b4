//! Compares a declaration with the cluster's state, and lists the operations that remove the differences. It does no I/O.
//!
//! Each change of an identity is rehearsed on a copy of the directory, with the rules and permissions of the real
//! operation. Later steps therefore find what earlier ones will have created.

mod accounts;
mod buckets;
mod documents;
mod identities;
mod replication;
mod targets;

use super::declaration::{Account, Declaration};
use super::references::ACCOUNT_VARIABLE;
use super::state::State;
use super::{Checked, Problem};
use ashlar_api::Spec;
use ashlar_api::provision::Change;
use ashlar_api::replication::ADD_RULE;
use ashlar_api::targets::AddTarget;
use ashlar_iam::Transaction;
use ashlar_s3::access::{Caller, Origin};
use ashlar_types::identity::FIRST_ACCOUNT;
use ashlar_types::{BucketId, BucketName, Profile};
use http::Method;
use serde_json::Value as Json;
use std::cell::Cell;

pub(super) struct Step {
    pub(super) change: Change,
    /// The name of the account, unless it is the first.
    pub(super) account: Option<String>,
    pub(super) action: Action,
}

impl Step {
    /// The same in every plan that has this step.
    pub(super) fn id(&self) -> String {
        format!("{}:{}", self.change.line, self.change.description)
    }

    pub(super) fn replicates(&self) -> bool {
        matches!(&self.action, Action::AdminAsOwner(spec, _) if spec.path == ADD_RULE.spec.path)
    }
}

pub(super) enum Action {
    Admin(Spec, Json),
    /// An admin operation that only the bucket's own account may call.
    AdminAsOwner(Spec, Json),
    CreateAccount(Json),
    AddTarget(Box<AddTarget>),
    SetProfile {
        bucket: BucketName,
        id: BucketId,
        profile: Option<Profile>,
        accept: bool,
    },
    S3 {
        method: Method,
        path: String,
        body: String,
    },
}

struct Planner<'a> {
    /// Its directory and buckets include what the steps so far create.
    state: State,
    caller: &'a Caller,
    origin: Origin,
    /// The name and id of the account that is being planned.
    account: (Option<String>, String),
    last_id: Cell<u64>,
    steps: Vec<Step>,
    /// Steps that wait for the end of the current phase.
    removals: Vec<Step>,
    problems: Vec<Problem>,
}

/// The steps in a safe order, or every problem.
pub(super) fn plan(
    declaration: &Declaration,
    state: State,
    caller: &Caller,
    origin: Origin,
) -> Result<Vec<Step>, Vec<Problem>> {
    let mut planner = Planner {
        state,
        caller,
        origin,
        account: (None, FIRST_ACCOUNT.to_owned()),
        last_id: Cell::new(0),
        steps: Vec::new(),
        removals: Vec::new(),
        problems: Vec::new(),
    };
    declaration.accounts.iter().for_each(|account| planner.create_account(account));
    // Keys follow the buckets, so that no application writes to one that is not yet set up. Replication comes last,
    // because it needs another cluster, which may itself be waiting for a key of this one.
    let phases: [fn(&mut Planner<'_>, &Account); 7] = [
        |planner, account| planner.update_account(account),
        |planner, account| planner.identities(account),
        |planner, account| planner.targets(account),
        |planner, account| planner.create_buckets(account),
        |planner, account| planner.update_buckets(account),
        |planner, account| planner.keys(account),
        |planner, account| planner.replicate_buckets(account),
    ];
    let accounts = Vec::from_iter(declaration.accounts.iter().filter_map(|account| {
        let name = account.name.as_deref().unwrap_or(FIRST_ACCOUNT);
        let found = ashlar_iam::accounts::find(&planner.state.directory, name).ok()?;
        Some((account, found.id.clone()))
    }));
    for phase in phases {
        for (account, id) in &accounts {
            planner.account = (account.name.clone(), id.clone());
            phase(&mut planner, account);
        }
        planner.steps.append(&mut planner.removals);
    }
    planner.problems.sort_by_key(|problem| problem.line);
    if planner.problems.is_empty() { Ok(planner.steps) } else { Err(planner.problems) }
}

impl Planner<'_> {
    fn account_id(&self) -> &str {
        &self.account.1
    }

    fn push(&mut self, line: usize, description: impl std::fmt::Display, action: Action) {
        let (mut change, account) = (Change::default(), self.account.0.clone());
        let suffix = account.as_ref().map(|name| format!(" in account {name}")).unwrap_or_default();
        (change.line, change.description) = (line, format!("{description}{suffix}"));
        self.steps.push(Step { change, account, action });
    }

    /// Plans steps, and with `is_removal` postpones them to the end of the phase.
    fn ordered(&mut self, is_removal: bool, plan: impl FnOnce(&mut Self)) {
        let first = self.steps.len();
        plan(self);
        if is_removal {
            self.removals.extend(self.steps.drain(first..));
        }
    }

    /// Adds a warning to the latest step.
    fn warn(&mut self, warning: &str) {
        if let Some(step) = self.steps.last_mut() {
            let earlier = step.change.warning.take().map(|it| it + "; ").unwrap_or_default();
            step.change.warning = Some(earlier + warning);
        }
    }

    fn refuse(&mut self, line: usize, message: impl std::fmt::Display) {
        self.problems.push(Problem::new(line, message));
    }

    fn note<T>(&mut self, result: Checked<T>) -> Option<T> {
        result.map_err(|problem| self.problems.push(problem)).ok()
    }

    /// Runs a transaction on the copy of the directory.
    fn rehearse<T>(
        &mut self,
        line: usize,
        work: impl FnOnce(&mut Transaction<'_>) -> ashlar_iam::Result<T>,
    ) -> Option<T> {
        let directory = &self.state.directory;
        let other = directory.get(self.account_id()).filter(|_| self.account.0.is_some());
        let acting = other.map(|it| self.caller.acting_as_root(directory.root_caller(it).account));
        let (caller, new_id) = (acting.as_ref().unwrap_or(self.caller), |_| self.new_id());
        let mut transaction = Transaction::new(directory, caller, self.origin, &new_id);
        let result = work(&mut transaction).map_err(|error| Problem::new(line, error));
        let changes = transaction.into_changes();
        let value = self.note(result)?;
        changes.into_iter().for_each(|change| self.state.directory.apply(change));
        Some(value)
    }

    /// Rehearses an admin operation on the current account, and adds it as a step.
    fn change_identity<T>(
        &mut self,
        line: usize,
        description: impl std::fmt::Display,
        (spec, mut body): (Spec, Json),
        work: impl FnOnce(&mut Transaction<'_>) -> ashlar_iam::Result<T>,
    ) {
        if self.rehearse(line, work).is_some() {
            body["account"] = self.account.0.clone().into();
            self.push(line, description, Action::Admin(spec, body));
        }
    }

    /// A stand-in for the id of a new entity. Real account ids do not start with 0.
    fn new_id(&self) -> String {
        self.last_id.set(self.last_id.get() + 1);
        format!("{:012}", self.last_id.get())
    }

    /// Replaces each [`ACCOUNT_VARIABLE`].
    fn expand(&mut self, line: usize, text: &str) -> Option<String> {
        let mut pieces = text.split(ACCOUNT_VARIABLE);
        let mut expanded = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let (name, rest) = piece.split_once('}').unwrap_or(("", piece));
            let found = ashlar_iam::accounts::find(&self.state.directory, name);
            let id = found.map(|it| it.id.clone()).map_err(|error| Problem::new(line, error));
            expanded.extend([&self.note(id)?, rest]);
        }
        Some(expanded)
    }
}

/// Whether two policies differ only in their layout.
fn is_same_policy(one: &str, other: &str) -> bool {
    let json = |text: &str| {
        let text = ashlar_policy::normalize(text.trim_start_matches('\u{feff}')).ok()?;
        serde_json::from_str::<Json>(text.trim_start_matches('\u{feff}')).ok()
    };
    one == other || json(one).is_some_and(|one| Some(one) == json(other))
}
