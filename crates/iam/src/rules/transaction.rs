//! Authorised access to the entities of one account.

use super::limits::{check_count, check_name, check_path, check_tags};
use super::resource::{BUILT_IN, Named, Resource, Tagged};
use crate::error::{Result, ensure, missing};
use ashlar_auth::Directory;
use ashlar_policy::{Budget, Context, Options};
use ashlar_s3::access::{Caller, Origin, Question};
use ashlar_types::Tags;
use ashlar_types::identity::{Entity, EntityKey, EntityKind, IdentityChange, Stored};
use std::borrow::Cow;
use std::collections::BTreeMap;

pub(super) type ConditionKeys = BTreeMap<String, Vec<String>>;

/// A caller's view of its account, with the changes made so far.
///
/// Each operation checks the caller's permission before it reveals whether an entity exists. After an
/// error the transaction must be discarded. Users, groups and roles that are looked up by name reflect
/// earlier writes; listings and counts do not.
pub struct Transaction<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) caller: &'a Caller,
    pub(super) origin: Origin,
    pub(super) new_id: &'a dyn Fn(EntityKind) -> String,
    written: BTreeMap<EntityKey, Option<Entity>>,
    budget: Budget,
}

impl<'a> Transaction<'a> {
    /// Begins a transaction. `new_id` supplies the ids of new entities.
    pub fn new(
        directory: &'a Directory,
        caller: &'a Caller,
        origin: Origin,
        new_id: &'a dyn Fn(EntityKind) -> String,
    ) -> Self {
        Self {
            directory,
            caller,
            origin,
            new_id,
            written: BTreeMap::new(),
            budget: Budget::default(),
        }
    }

    /// All identities as they were at the start, without any permission check.
    pub fn directory(&self) -> &'a Directory {
        self.directory
    }

    /// The id of the caller's account.
    pub fn account(&self) -> &'a str {
        &self.caller.account.id
    }

    /// The changes to commit.
    pub fn into_changes(self) -> Vec<IdentityChange> {
        let change = |(key, entity): (_, Option<_>)| {
            entity.map_or(IdentityChange::Delete(key), IdentityChange::Put)
        };
        self.written.into_iter().map(change).collect()
    }

    /// Fails unless the caller may perform `action`, which is given without `iam:`.
    pub fn require(&self, action: &str, arn: &str) -> Result<()> {
        self.require_with(action, arn, &ConditionKeys::new())
    }

    /// A copy of an entity on which the caller may perform `action`.
    pub fn open<T: Resource>(&self, action: &str, reference: &str) -> Result<T> {
        self.open_with(action, reference, ConditionKeys::new())
    }

    /// The account's users, groups, roles or OIDC providers.
    pub fn list<T: Resource>(&self) -> Result<Vec<&'a T>> {
        self.require(&format!("List{}s", T::NOUN), &self.arn_of::<T>(""))?;
        Ok(self.all().collect())
    }

    /// Adds or replaces tags.
    pub fn tag<T: Tagged>(&mut self, reference: &str, tags: &Tags) -> Result<()> {
        check_tags(tags)?;
        let mut entity: T = self.edit(&format!("Tag{}", T::NOUN), reference, request_tags(tags))?;
        let stored = entity.tags_mut();
        stored.retain(|old, _| !tags.keys().any(|new| new.eq_ignore_ascii_case(old)));
        stored.extend(tags.clone());
        check_tags(stored)?;
        self.save(entity);
        Ok(())
    }

    /// Removes the tags with these keys.
    pub fn untag<T: Tagged>(&mut self, reference: &str, keys: &[String]) -> Result<()> {
        let context = [("aws:tagkeys".to_owned(), keys.to_vec())].into();
        let mut entity: T = self.edit(&format!("Untag{}", T::NOUN), reference, context)?;
        entity.tags_mut().retain(|old, _| !keys.iter().any(|key| key.eq_ignore_ascii_case(old)));
        self.save(entity);
        Ok(())
    }

    pub(super) fn require_with(&self, action: &str, arn: &str, keys: &ConditionKeys) -> Result<()> {
        let is_read = ["Get", "List", "Simulate"].iter().any(|verb| action.starts_with(verb));
        let (caller, action) = (self.caller, format!("iam:{action}"));
        // As in AWS. Such credentials could otherwise be exchanged for a permanent key.
        ensure!(
            !caller.is_key_session(),
            AccessDenied,
            "temporary credentials without a role cannot perform {action}; use the access key itself"
        );
        ensure!(
            is_read || !caller.has_key_policy(),
            AccessDenied,
            "a key that has its own policy cannot perform {action}; use an unrestricted access key"
        );
        let keys = &Budgeted(keys, &self.budget);
        let decision =
            caller.decide(&Question { keys, ..caller.question(&action, arn, &self.origin) });
        self.check_budget()?;
        // The stored ARN would disclose that the entity exists, and its path.
        ensure!(
            decision.is_allowed(),
            AccessDenied,
            "{} is not authorized to perform {action} on this resource",
            caller.arn()
        );
        Ok(())
    }

    /// Fails once the policies have caused too much work, so that a listing is never silently cut short.
    pub fn check_budget(&self) -> Result<()> {
        ensure!(
            !self.budget.is_spent(),
            AccessDenied,
            "the caller's policies exceed the evaluation limit for this request"
        );
        Ok(())
    }

    pub(super) fn open_with<T: Resource>(
        &self,
        action: &str,
        reference: &str,
        mut keys: ConditionKeys,
    ) -> Result<T> {
        let found = self.find::<T>(reference);
        let arn = match found {
            Some(entity) => entity.arn(),
            None if T::BY_ARN => reference.to_owned(),
            None => self.arn_of::<T>(reference),
        };
        keys.extend(found.into_iter().flat_map(resource_tags));
        // Tag names ignore case, so a change also concerns the stored spelling.
        if let Some(names) = keys.get_mut("aws:tagkeys") {
            for stored in found.and_then(T::tags).into_iter().flat_map(Tags::keys) {
                if !names.contains(stored)
                    && names.iter().any(|name| name.eq_ignore_ascii_case(stored))
                {
                    names.push(stored.clone());
                }
            }
        }
        self.require_with(action, &arn, &keys)?;
        found.cloned().ok_or_else(|| missing(T::LABEL, reference))
    }

    /// Like `open_with`, but refuses built-in policies.
    pub(super) fn edit<T: Resource>(
        &self,
        action: &str,
        reference: &str,
        keys: ConditionKeys,
    ) -> Result<T> {
        let entity: T = self.open_with(action, reference, keys)?;
        ensure!(
            entity.arn().split(':').nth(4) != Some(BUILT_IN),
            AccessDenied,
            "the policy {:?} is built in and cannot be changed",
            entity.name()
        );
        Ok(entity)
    }

    /// A new entity that the caller may create with these tags. It is not saved yet.
    pub(super) fn draft<T: Named>(&self, name: &str, path: &str, tags: &Tags) -> Result<T> {
        check_name(T::LABEL, name, 1..=T::NAME_MAX)?;
        check_path(path)?;
        let mut entity = T::unnamed((self.new_id)(T::KIND), self.account(), self.origin.now_ms);
        entity.rename(name, path);
        self.admit(&entity, tags)?;
        Ok(entity)
    }

    /// Checks the permissions, name and quota for a new entity.
    pub(super) fn admit<T: Resource>(&self, entity: &T, tags: &Tags) -> Result<()> {
        check_tags(tags)?;
        let (arn, keys) = (entity.arn(), request_tags(tags));
        self.require_with(&format!("Create{}", T::NOUN), &arn, &keys)?;
        if !tags.is_empty() {
            self.require_with(&format!("Tag{}", T::NOUN), &arn, &keys)?;
        }
        self.check_unique(entity)?;
        check_count(
            &format!("{} entities per account", T::LABEL),
            self.all::<T>().count() + 1,
            T::QUOTA,
        )
    }

    pub(super) fn check_unique<T: Resource>(&self, entity: &T) -> Result<()> {
        let name = entity.name();
        let collides =
            |other: &T| other.name().eq_ignore_ascii_case(name) && other.id() != entity.id();
        ensure!(
            !self.all().chain(self.saved()).any(collides),
            EntityAlreadyExists,
            "the {} {name:?} already exists",
            T::LABEL
        );
        Ok(())
    }

    pub(super) fn find<T: Resource>(&self, reference: &str) -> Option<&T> {
        let saved = self
            .saved::<T>()
            .find(|entity| !T::BY_ARN && entity.name().eq_ignore_ascii_case(reference));
        saved.or_else(|| T::find(self.directory, self.account(), reference))
    }

    pub(crate) fn all<T: Stored>(&self) -> impl Iterator<Item = &'a T> + use<'a, T> {
        self.directory.list::<T>(self.account())
    }

    pub(super) fn save(&mut self, entity: impl Into<Entity>) {
        let entity = entity.into();
        self.written.insert(entity.key(), Some(entity));
    }

    pub(super) fn remove<T: Stored>(&mut self, id: &str) {
        self.written.insert((T::KIND, id.to_owned()), None);
    }

    /// Deletes a row only if it exists, because older apply versions do not know every kind.
    pub(super) fn remove_if_present<T: Stored>(&mut self, id: &str) {
        if self.directory.get::<T>(id).is_some() {
            self.remove::<T>(id);
        } else {
            self.written.remove(&(T::KIND, id.to_owned()));
        }
    }

    /// The ARN that an entity of this name has under the path `/`.
    pub(super) fn arn_of<T: Resource>(&self, name: &str) -> String {
        format!("arn:aws:iam::{}:{}/{name}", self.account(), T::LABEL)
    }

    fn saved<T: Stored>(&self) -> impl Iterator<Item = &T> {
        self.written.values().flatten().filter_map(T::of)
    }
}

struct Budgeted<'a>(&'a ConditionKeys, &'a Budget);

impl Context for Budgeted<'_> {
    fn values(&self, key: &str) -> Vec<Cow<'_, str>> {
        Context::values(self.0, key)
    }

    fn options(&self) -> Options<'_> {
        let mut options = Options::default();
        options.budget = Some(self.1);
        options
    }
}

fn request_tags(tags: &Tags) -> ConditionKeys {
    let values =
        tags.iter().map(|(key, value)| (format!("aws:requesttag/{key}"), vec![value.clone()]));
    values.chain([("aws:tagkeys".to_owned(), tags.keys().cloned().collect())]).collect()
}

pub(super) fn resource_tags(entity: &impl Resource) -> ConditionKeys {
    let mut keys = ConditionKeys::new();
    for (key, value) in entity.tags().into_iter().flatten() {
        keys.extend(
            ["aws", "iam"]
                .map(|service| (format!("{service}:resourcetag/{key}"), vec![value.clone()])),
        );
    }
    keys
}
