//! A directory with two accounts, changed by transactions.

use crate::{Code, Result, Transaction, execute_form};
use ashlar_auth::Directory;
use ashlar_policy::{Kind, Policy};
use ashlar_s3::access::{Caller, Origin};
use ashlar_types::identity::{AccessKey, Account, IdentityChange};
use serde_json::{Value, json};
use std::cell::Cell;

pub(super) const OURS: &str = "111111111111";
pub(super) const THEIRS: &str = "222222222222";
pub(super) const NOW_MS: u64 = 1_000_000;
pub(super) const DOCUMENT: &str =
    r#"{"Statement":{"Effect":"Allow","Action":"s3:*","Resource":"*"}}"#;

#[derive(Clone, Default)]
pub(super) struct World {
    pub(super) directory: Directory,
    ids: Cell<u32>,
}

impl World {
    /// Our account has the users `admin` and `ann`, who has the key `KEY`.
    pub(super) fn new() -> Self {
        let mut world = Self::default();
        for id in [OURS, THEIRS] {
            let account = Account { id: id.into(), canonical_id: id.into(), ..Account::default() };
            world.directory.apply(IdentityChange::Put(account.into()));
        }
        world.ok("CreateUser&UserName=admin");
        world.ok("CreateUser&UserName=ann");
        world.run(&world.root(OURS), |tx| tx.add_key(Some("ann"), &key("KEY"))).unwrap();
        world
    }

    pub(super) fn root(&self, account: &str) -> Caller {
        self.directory.root_caller(self.directory.get(account).unwrap())
    }

    pub(super) fn user(&self, name: &str) -> Caller {
        self.directory.user_caller(self.directory.named(OURS, name).unwrap())
    }

    /// `admin` with one policy.
    pub(super) fn admin(&self, statements: &Value) -> Caller {
        let policy = Policy::parse(&document(statements), Kind::Identity).unwrap();
        Caller { policies: vec![policy.into()], ..self.user("admin") }
    }

    pub(super) fn run<T>(
        &mut self,
        caller: &Caller,
        plan: impl FnOnce(&mut Transaction<'_>) -> Result<T>,
    ) -> std::result::Result<T, Code> {
        let new_id = |_| format!("ID{}", self.ids.replace(self.ids.get() + 1));
        let origin = Origin { now_ms: NOW_MS, ..Origin::default() };
        let mut tx = Transaction::new(&self.directory, caller, origin, &new_id);
        let value = plan(&mut tx).map_err(|error| error.code)?;
        tx.into_changes().into_iter().for_each(|change| self.directory.apply(change));
        Ok(value)
    }

    pub(super) fn call(
        &mut self,
        caller: &Caller,
        form: &str,
    ) -> std::result::Result<String, Code> {
        self.run(caller, |tx| execute_form(tx, format!("Action={form}").as_bytes()))
    }

    #[track_caller]
    pub(super) fn ok(&mut self, form: &str) -> String {
        self.call(&self.root(OURS), form).expect(form)
    }

    #[track_caller]
    pub(super) fn refuses(&mut self, code: Code, form: &str) {
        assert_eq!(self.call(&self.root(OURS), form), Err(code), "{form}");
    }
}

pub(super) fn key(id: &str) -> AccessKey {
    AccessKey { id: id.into(), account: OURS.into(), active: true, ..AccessKey::default() }
}

pub(super) fn arn(resource: &str) -> String {
    format!("arn:aws:iam::{OURS}:{resource}")
}

pub(super) fn document(statements: &Value) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

pub(super) fn allow(action: &str, resource: &str) -> Value {
    json!({"Effect": "Allow", "Action": action, "Resource": resource})
}

pub(super) fn trusting(principal: &str) -> Value {
    json!({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": principal}})
}
