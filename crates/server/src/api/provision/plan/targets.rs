//! Plans targets. A declaration is complete, except that a webhook keeps its signing secret.

use super::{Action, Planner};
use crate::api::provision::declaration::{Account, Target};
use ashlar_api::targets::AddTarget;
use ashlar_types::identity::IdentityChange;
use ashlar_types::notification::{self, TargetName};
use serde_json::json;

impl Planner<'_> {
    pub(super) fn targets(&mut self, account: &Account) {
        account.targets.iter().for_each(|target| self.target(target));
    }

    fn target(&mut self, declared: &Target) {
        let (mut request, name) = (declared.request.clone(), &declared.request.name);
        let id = TargetName::new(self.account_id(), name).to_string();
        let stored = self.state.targets.get(&id);
        let entity = self.state.directory.get::<notification::Target>(&id);
        let is_taken_over = declared.takes_over && entity.is_some_and(|it| !it.is_operator_target);
        if !is_taken_over && stored.is_some_and(|stored| is_same(declared, stored.clone())) {
            return;
        }
        let verb = if stored.is_some() { "update" } else { "create" };
        let is_moved = stored.is_some_and(|old| {
            json!([&old.url]) != json!([&request.url]) || old.topic != request.topic
        });
        // A stored password is never carried over: the new address must not learn it.
        self.problems.extend(declared.absent.iter().map(|(_, problem)| problem.clone()));
        let mut target = notification::Target::default();
        (target.id, target.account) = (id, self.account_id().to_owned());
        (target.name, target.kind) = (name.clone(), kind(&request).to_owned());
        self.state.directory.apply(IdentityChange::Put(target.into()));
        (request.account, request.replace) = (self.account.0.clone(), true);
        let action = Action::AddTarget(Box::new(request));
        self.push(declared.line, format_args!("{verb} target {name}"), action);
        if is_moved {
            self.warn("its backlog is kept, and goes to the new address");
        }
    }

    /// Reports a problem unless the account has this target, and `accepts` its kind.
    pub(super) fn require_target(
        &mut self,
        line: usize,
        names: &[&str],
        purpose: &str,
        accepts: impl Fn(&str) -> bool,
    ) {
        let is_usable = |name: &&str| {
            let id = TargetName::new(self.account_id(), name).to_string();
            self.state
                .directory
                .get::<notification::Target>(&id)
                .is_some_and(|it| accepts(&it.kind))
        };
        if !names.iter().any(is_usable) {
            self.refuse(line, format_args!("the account has no target {} for {purpose}", names[0]));
        }
    }
}

fn is_same(declared: &Target, mut stored: AddTarget) -> bool {
    for (field, _) in &declared.absent {
        *field(&mut stored) = None;
    }
    if declared.request.signing_secret.is_none() {
        stored.signing_secret = None;
    }
    let trimmed = |mut request: AddTarget| {
        let key = request.client_key_pem.as_mut().map(|key| &mut key.0);
        let texts = [request.ca_pem.as_mut(), request.client_cert_pem.as_mut(), key];
        texts.into_iter().flatten().for_each(|pem| *pem = pem.trim().to_owned());
        request.replace = false;
        json!(request)
    };
    trimmed(stored) == trimmed(declared.request.clone())
}

/// The kind that the target will have.
fn kind(request: &AddTarget) -> &'static str {
    let url = request.url.as_ref().map(|url| url.0.to_ascii_lowercase()).unwrap_or_default();
    let broker = ["kafka", "nats", "amqp", "redis"].into_iter().find(|it| url.starts_with(it));
    match broker {
        _ if request.access_key.is_some() => notification::Target::STORE,
        Some(kind) => kind,
        None if url.starts_with("postgres") => "postgresql",
        None => "webhook",
    }
}
