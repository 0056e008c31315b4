//! Merges the source's identities with those here, and commits the differences.

use super::outcome::{Change, Finding, Outcome};
use ashlar_auth::{Auth, Directory};
use ashlar_client::Failure;
use ashlar_s3::SecretKey;
use ashlar_types::encode;
use ashlar_types::identity::{
    Disabled, Entity, EntityKey, EntityKind, FIRST_ACCOUNT, Group, IdentityChange, ImportRecord,
    ManagedPolicy, Role, User,
};
use ashlar_types::journal::{CHANGE_BYTES_MAX, CHANGES_MAX};
use std::collections::BTreeSet;
use std::fmt::Display;

/// The result of merging one identity.
pub(super) struct Merged {
    pub(super) id: String,
    /// False if a change at the source was not applied.
    pub(super) is_current: bool,
}

pub(super) struct Merge<'a> {
    /// The identities here, with the steps applied.
    pub(super) directory: Directory,
    pub(super) outcome: Outcome,
    auth: &'a Auth,
    source: &'a str,
    is_dry_run: bool,
    /// The ids of the records whose identities the source still has.
    seen: BTreeSet<String>,
    steps: Vec<Step>,
}

/// The changes to one identity, which are committed together.
struct Step {
    record: ImportRecord,
    expected: State,
    changes: Vec<IdentityChange>,
}

/// Everything here that the decision about one identity depends on.
#[derive(PartialEq)]
struct State {
    record: Option<ImportRecord>,
    rows: Vec<Entity>,
    is_name_taken: bool,
}

impl<'a> Merge<'a> {
    pub(super) async fn begin(
        auth: &'a Auth,
        source: &'a str,
        is_dry_run: bool,
    ) -> Result<Self, Failure> {
        let directory = auth.update(|directory, _| Ok::<_, Failure>(directory.clone())).await?;
        let (outcome, seen, steps) = Default::default();
        Ok(Self { directory, outcome, auth, source, is_dry_run, seen, steps })
    }

    pub(super) fn report(&mut self, kind: EntityKind, name: &str, reason: impl Display) {
        let subject = subject(kind, name);
        self.outcome.findings.push(Finding { subject, reason: reason.to_string() });
    }

    /// Merges an identity; `None` if its name belongs to another one. Given the id, `rows` returns the
    /// entities in the order of [`row_keys`], without times and without the secret.
    pub(super) async fn put(
        &mut self,
        kind: EntityKind,
        name: &str,
        secret: &str,
        rows: impl FnOnce(&str) -> Vec<Entity>,
    ) -> Result<Option<Merged>, Failure> {
        let mut record = self.record(kind, name);
        let expected = State::of(&self.directory, &record);
        if expected.record.is_none() && expected.is_name_taken {
            self.report(kind, name, "not imported: the name is already in use in this cluster");
            return Ok(None);
        }
        self.seen.insert(record.id.clone());
        let id = record.entity.1.clone();
        let mut rows = rows(&id);
        let wanted = ashlar_sign::sha256((digest(&rows) + secret).as_bytes());
        if expected.record.is_some() {
            let previous = self.auth.open(&record.id, &record.sealed_source_digest).await?;
            if previous.as_deref() == Some(wanted.as_bytes()) {
                return Ok(Some(Merged { id, is_current: true }));
            }
            let change = match (is_disabled(&expected.rows), is_disabled(&rows)) {
                (false, true) => Change::Disabled,
                (true, false) if digest(&expected.rows) == record.stored_digest => Change::Enabled,
                _ => Change::Edited,
            };
            self.outcome.changes.push((subject(kind, name), change));
            if digest(&expected.rows) != record.stored_digest {
                self.report(kind, name, "not updated: it was changed both at the source and here");
                return Ok(Some(Merged { id, is_current: false }));
            }
        } else {
            self.outcome.changes.push((subject(kind, name), Change::Added));
        }
        // Sealing can create the cluster's first key.
        if !self.is_dry_run {
            for row in &mut rows {
                self.complete(row, secret).await?;
            }
            record.sealed_source_digest = self.auth.seal(&record.id, wanted.as_bytes()).await?;
        }
        record.stored_digest = digest(&rows);
        let kept: Vec<_> = rows.iter().map(Entity::key).collect();
        let obsolete = expected.rows.iter().map(Entity::key).filter(|key| !kept.contains(key));
        let puts = rows.into_iter().chain([record.clone().into()]).map(IdentityChange::Put);
        let changes = puts.chain(obsolete.map(IdentityChange::Delete)).collect();
        self.push(Step { record, expected, changes });
        Ok(Some(Merged { id, is_current: true }))
    }

    /// Removes the imported identities that were not put, and commits all steps.
    pub(super) async fn finish(mut self) -> Result<Outcome, Failure> {
        use EntityKind as Kind;
        for kind in [Kind::AccessKey, Kind::User, Kind::Group, Kind::ManagedPolicy] {
            let records = self.directory.list::<ImportRecord>(self.source);
            let gone = records.filter(|it| it.entity.0 == kind && !self.seen.contains(&it.id));
            for record in gone.cloned().collect::<Vec<_>>() {
                self.remove(record);
            }
        }
        let mut rest = &self.steps[..];
        while !rest.is_empty() && !self.is_dry_run {
            let batch;
            (batch, rest) = rest.split_at(batch_length(rest));
            commit(self.auth, batch).await?;
        }
        Ok(self.outcome)
    }

    fn record(&self, kind: EntityKind, name: &str) -> ImportRecord {
        let id = ashlar_sign::sha256([self.source, noun(kind), name].join("\n").as_bytes());
        self.directory.get(&id).cloned().unwrap_or_else(|| {
            let entity = if kind == EntityKind::AccessKey {
                name.to_owned()
            } else {
                self.auth.new_id(kind)
            };
            ImportRecord::new(id, self.source, name, (kind, entity))
        })
    }

    async fn complete(&self, row: &mut Entity, secret: &str) -> Result<(), Failure> {
        let now_ms = self.auth.host().clock.wall_ms();
        match row {
            Entity::AccessKey(key) => {
                let secret = SecretKey::new(secret.to_owned());
                let new = self.auth.import_access_key(&key.account, None, &key.id, &secret).await?;
                (key.sealed_secret, key.created_ms) = (new.sealed_secret, now_ms);
            }
            Entity::User(user) => {
                user.groups.retain(|id| self.directory.get::<Group>(id).is_some());
                user.created_ms = now_ms;
            }
            Entity::Group(group) => group.created_ms = now_ms,
            Entity::ManagedPolicy(policy) => {
                policy.versions.values_mut().for_each(|version| version.created_ms = now_ms);
                policy.created_ms = now_ms;
            }
            _ => {}
        }
        Ok(())
    }

    fn remove(&mut self, record: ImportRecord) {
        let expected = State::of(&self.directory, &record);
        if !expected.rows.is_empty() {
            self.outcome.changes.push((subject(record.entity.0, &record.name), Change::Removed));
        }
        if let Some(entity) = expected.rows.last()
            && (digest(&expected.rows) != record.stored_digest
                || is_in_use(&self.directory, entity))
        {
            // A user can create its own service accounts here, and must not outlast its removal with them.
            let is_user = record.entity.0 == EntityKind::User;
            let fate = if is_user { "disabled but kept" } else { "kept" };
            let reason = format!(
                "{fate} although it is no longer imported: it was changed or is in use here"
            );
            self.report(record.entity.0, &record.name, reason);
            if is_user && !self.directory.is_disabled(&record.entity.1) {
                let changes = vec![IdentityChange::Put(Disabled::new(&record.entity.1).into())];
                self.push(Step { record, expected, changes });
            }
            return;
        }
        let keys = expected.rows.iter().rev().map(Entity::key);
        let keys = keys.chain([(EntityKind::ImportRecord, record.id.clone())]);
        let changes = keys.map(IdentityChange::Delete).collect();
        self.push(Step { record, expected, changes });
    }

    fn push(&mut self, step: Step) {
        step.changes.iter().for_each(|change| self.directory.apply(change.clone()));
        self.steps.push(step);
    }
}

impl State {
    fn of(directory: &Directory, record: &ImportRecord) -> Self {
        let (account, name) = (FIRST_ACCOUNT, &record.name);
        let is_name_taken = match record.entity.0 {
            EntityKind::User => directory.named::<User>(account, name).is_some(),
            EntityKind::Group => directory.named::<Group>(account, name).is_some(),
            EntityKind::ManagedPolicy => directory.named::<ManagedPolicy>(account, name).is_some(),
            _ => directory.is_key_taken(name),
        };
        let rows = row_keys(&record.entity)
            .iter()
            .filter_map(|key| directory.entity(key))
            .cloned()
            .collect();
        Self { record: directory.get(&record.id).cloned(), rows, is_name_taken }
    }
}

/// The entities of an identity. The one that restricts it comes first.
fn row_keys((kind, id): &EntityKey) -> [EntityKey; 2] {
    let restriction =
        if *kind == EntityKind::AccessKey { EntityKind::KeyDetails } else { EntityKind::Disabled };
    [(restriction, id.clone()), (*kind, id.clone())]
}

fn is_disabled(rows: &[Entity]) -> bool {
    rows.iter().any(|row| match row {
        Entity::AccessKey(key) => !key.active,
        other => matches!(other, Entity::Disabled(_)),
    })
}

fn is_in_use(directory: &Directory, entity: &Entity) -> bool {
    let mut users = directory.list::<User>(FIRST_ACCOUNT);
    match entity {
        Entity::User(user) => directory.keys_of(FIRST_ACCOUNT, Some(&user.id)).next().is_some(),
        Entity::Group(group) => users.any(|user| user.groups.contains(&group.id)),
        Entity::ManagedPolicy(policy) => {
            let arn = policy.arn();
            users
                .map(|user| &user.permissions)
                .chain(directory.list::<Group>(FIRST_ACCOUNT).map(|group| &group.permissions))
                .chain(directory.list::<Role>(FIRST_ACCOUNT).map(|role| &role.permissions))
                .any(|permissions| permissions.attached.contains(&arn))
        }
        _ => false,
    }
}

/// The number of leading steps that fit in one transaction; at least one.
fn batch_length(steps: &[Step]) -> usize {
    let (mut count, mut bytes) = (0, 0);
    let fits = |step: &&Step| {
        for change in &step.changes {
            count += 1;
            bytes += match change {
                IdentityChange::Put(entity) => encode(entity).len(),
                IdentityChange::Delete((_, id)) => id.len(),
            };
        }
        count <= CHANGES_MAX && bytes <= CHANGE_BYTES_MAX
    };
    steps.iter().take_while(fits).count().max(1)
}

async fn commit(auth: &Auth, steps: &[Step]) -> Result<(), Failure> {
    let update = auth.update(|directory, changes| {
        for step in steps {
            if State::of(directory, &step.record) != step.expected {
                let reason =
                    format!("the identity {:?} changed during the import", step.record.name);
                return Err(Failure::Unavailable { reason });
            }
            for change in &step.changes {
                match change {
                    IdentityChange::Put(entity) => changes.put(entity.clone()),
                    IdentityChange::Delete((kind, id)) => changes.delete(*kind, id),
                }
            }
        }
        Ok(())
    });
    update.await
}

fn digest(rows: &[Entity]) -> String {
    ashlar_sign::sha256(rows.iter().flat_map(encode).collect::<Vec<u8>>())
}

/// How a report names an identity.
pub(crate) fn subject(kind: EntityKind, name: &str) -> String {
    format!("{} {name:?}", noun(kind))
}

/// Part of the stored id of a record.
fn noun(kind: EntityKind) -> &'static str {
    match kind {
        EntityKind::User => "user",
        EntityKind::Group => "group",
        EntityKind::ManagedPolicy => "policy",
        _ => "access key",
    }
}
