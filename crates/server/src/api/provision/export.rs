//! Describes a cluster as a set-up file, and lists what such a file cannot express.

mod buckets;
mod identities;
mod writer;

use super::declaration::{LIMITS, SECRETS};
use super::references::ACCOUNT_VARIABLE;
use super::state::State;
use crate::api::services::Services;
use ashlar_api::ApiError;
use ashlar_api::provision::Export;
use ashlar_types::account_quota::{AccountQuota, UNLIMITED};
use ashlar_types::identity::{Account, FIRST_ACCOUNT};
use ashlar_types::notification::Target;
use ashlar_types::site::{Site, SiteRole};
use std::collections::BTreeSet;
use toml::{Table, Value};
use writer::Writer;

pub(super) async fn export(services: &Services) -> Result<Export, ApiError> {
    let state = Box::pin(State::whole(services)).await?;
    let (map, policy) = (services.client.map(), services.client.storage_policy());
    let mut ids = map.profiles.keys().chain(policy.rules.keys()).chain(policy.compression.keys());
    let has_defaults = ids.any(|id| id.is_reserved());
    let defaults = "the cluster's storage classes, device rules and default compression";
    Ok(describe(&state, Vec::from_iter(has_defaults.then(|| defaults.to_owned()))))
}

pub(super) fn describe(state: &State, omitted: Vec<String>) -> Export {
    let mut accounts = Vec::from_iter(state.directory.accounts());
    accounts.sort_by_key(|account| account.id != FIRST_ACCOUNT);
    let mut output = Output { omitted, ..Output::default() };
    for account in accounts {
        let mut exporter = Exporter { state, account, output: &mut output };
        exporter.account();
        exporter.identities();
        exporter.targets();
        exporter.buckets();
    }
    if state.directory.get::<Site>(Site::ID).is_some_and(|site| site.role != SiteRole::Unpaired) {
        output.omitted.push("the pairing with another site".to_owned());
    }
    let mut export = Export::default();
    (export.text, export.omitted) = (output.writer.finish(&output.omitted), output.omitted);
    export
}

#[derive(Default)]
struct Output {
    writer: Writer,
    omitted: Vec<String>,
    variables: BTreeSet<String>,
}

/// Exports one account.
struct Exporter<'a> {
    state: &'a State,
    account: &'a Account,
    output: &'a mut Output,
}

impl<'a> Exporter<'a> {
    fn account(&mut self) {
        let account = self.account;
        if let Some(name) = self.name() {
            self.output.writer.section(&["accounts", name]);
            self.set("email", account.email.clone());
            self.set("disabled", account.disabled.then_some(true));
            let keys = self.keys(None);
            self.set("keys", keys);
        }
        let limits = serde_json::json!(account.limits);
        let limit = |key: &str| Some((key.to_owned(), number(limits[key].as_u64()?)));
        self.set_table("limits", LIMITS.into_iter().filter_map(limit).collect());
        let quota = self.state.directory.get::<AccountQuota>(&account.id);
        let quota = quota.iter().flat_map(|quota| &quota.limits).map(|(resource, &limit)| {
            let value = if limit == UNLIMITED { false.into() } else { number(limit) };
            (resource.name().to_owned(), value)
        });
        self.set_table("quota", quota.collect());
    }

    fn targets(&mut self) {
        for target in self.state.directory.list::<Target>(&self.account.id) {
            let Some(mut request) = self.state.targets.get(&target.id).cloned() else { continue };
            self.section("targets", &target.name);
            for (key, field) in SECRETS {
                let Some(secret) = field(&mut request) else { continue };
                // The rest of a URL may contain a token.
                let value = match key == "url" && secret.0 == target.endpoint {
                    true => target.endpoint.as_str().into(),
                    false => self.secret(&["target", &target.name, key]),
                };
                self.set(key, Some(value));
            }
            self.set("topic", request.topic);
            self.set("access_key", request.access_key);
            self.set("region", request.region);
            self.set("bandwidth", request.bandwidth_bytes_per_second.map(number));
            self.set("ca", request.ca_pem);
            self.set("client_cert", request.client_cert_pem);
            if !target.is_operator_target {
                self.omit(format_args!("that the target {} is not an operator's", target.name));
            }
        }
    }

    /// The name of the account, unless it is the first.
    fn name(&self) -> Option<&'a str> {
        (self.account.id != FIRST_ACCOUNT).then_some(&self.account.name)
    }

    fn section(&mut self, kind: &str, name: &str) {
        let path = ["accounts", &self.account.name, kind, name];
        self.output.writer.section(&path[if self.name().is_some() { 0 } else { 2 }..]);
    }

    fn set(&mut self, key: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.output.writer.entry(key, &value.into());
        }
    }

    fn set_table(&mut self, key: &str, table: Table) {
        self.set(key, Some(table).filter(|table| !table.is_empty()));
    }

    fn omit(&mut self, what: impl std::fmt::Display) {
        let suffix = self.name().map(|name| format!(" (account {name})")).unwrap_or_default();
        self.output.omitted.push(format!("{what}{suffix}"));
    }

    /// A reference to a variable of its own. It is optional, so that the file applies to this cluster without secrets.
    fn secret(&mut self, words: &[&str]) -> Value {
        let words = Vec::from_iter(self.name().into_iter().chain(words.iter().copied()));
        let stem = words.join("_").replace(|it: char| !it.is_ascii_alphanumeric(), "_");
        let mut name = format!("SECRET_{}", stem.to_ascii_uppercase());
        while !self.output.variables.insert(name.clone()) {
            name.push('_');
        }
        table([("env", Some(name.into())), ("optional", Some(true.into()))])
    }

    /// Replaces the ids of accounts with their names, in ARNs and as whole strings. Bucket names may contain ids too.
    fn portable(&self, text: &str) -> String {
        let others = self.state.directory.accounts().filter(|account| account.id != FIRST_ACCOUNT);
        others.fold(text.to_owned(), |text, Account { id, name, .. }| {
            [':', '"'].into_iter().fold(text, |text, around| {
                let variable = format!("{around}{ACCOUNT_VARIABLE}{name}}}{around}");
                text.replace(&format!("{around}{id}{around}"), &variable)
            })
        })
    }
}

fn table<const N: usize>(entries: [(&str, Option<Value>); N]) -> Value {
    let present = entries.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
    Value::Table(present.collect())
}

fn number(number: u64) -> Value {
    i64::try_from(number).map_or_else(|_| number.to_string().into(), Value::Integer)
}
