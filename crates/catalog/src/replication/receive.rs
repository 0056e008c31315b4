//! Merges the versions and tombstones of another bucket. The result does not depend on their order or repetition.

use super::merge::{copy_attribute, merged, merged_acl, remove_version_guard};
use super::retention;
use super::rows::item_of;
use crate::change::{Cause, Change, Edit};
use crate::row::{
    MarkerRow, ObjectContent, ObjectRow, Slice, StoredContent, UploadRow, Version, VersionRow,
};
use crate::step::{Step, Stop};
use crate::upload::size_of;
use crate::{CatalogError, key, lock};
use ashlar_types::history::Action;
use ashlar_types::lock::LockCheck;
use ashlar_types::replication::{
    Location, MUTABLE_ATTRIBUTES, POSITION_MAX, ReplicaChange, ReplicaContent, ReplicaObject,
    ReplicaRefusal, ReplicaVersion, Replicate, Tombstone, is_expiration_marker, precedes_positions,
};
use ashlar_types::{
    Applied, Attribute, AttributeChange, AttributeKind, Attributes, ExtentOwner, Generation,
    KeyPoint, ObjectId, Refusal, VersionName, Versioning, bug, decode,
};

const CONFLICT: Refusal = Refusal::Replica(ReplicaRefusal::Conflict);

/// Part of apply: changing it needs a new apply version.
const UPLOADS_SEARCHED: usize = 100;

/// How the bucket relates to the sender of a change.
#[derive(Clone, Copy)]
struct Relation {
    /// The bucket's own site.
    site: u16,
    is_two_way: bool,
    is_other_site: bool,
}

impl Relation {
    /// A one-way source cannot release a legal hold that was placed in this bucket.
    fn keeps_hold(self, attributes: &Attributes) -> bool {
        let stamps = attributes.stamps();
        let is_local = match stamps.get(AttributeKind::LegalHold) {
            Generation(0) => stamps.replica_of.is_none(),
            position => position.0 & 0xffff == u64::from(self.site),
        };
        let is_held = attributes.get(AttributeKind::LegalHold) == Some(&Attribute::LegalHold(true));
        is_held && is_local && !self.is_two_way
    }
}

/// A version that the bucket lacks.
struct Arrival<'a> {
    at: &'a KeyPoint,
    version: &'a ReplicaVersion,
    /// The version `null` that it replaces.
    replaced: Option<VersionRow>,
    versioning: Versioning,
    slice: Option<Slice>,
}

impl Step<'_, '_> {
    pub(crate) fn replicate(&mut self, op: &Replicate) -> Result<Applied, Stop> {
        let (versioning, slice) = self.admit_growth(&op.at, op.bucket_epoch)?;
        let config = self.txn.config(self.range, op.at.bucket)?;
        let config = config.filter(|config| config.sources.contains(&op.source));
        let config = config.ok_or(Refusal::Replica(ReplicaRefusal::NotLinked))?;
        let back = config.links.iter().find(|it| it.destination.remote == Some(op.source));
        let is_other_site = back.is_some_and(|it| it.destination.is_site());
        let relation = Relation { site: config.site, is_two_way: back.is_some(), is_other_site };
        self.sender = Some(op.source);
        let (version, content) = match &op.change {
            ReplicaChange::Tombstone(tombstone) => {
                return self.merge_tombstone(&op.at, *tombstone, None, relation);
            }
            ReplicaChange::Bypassed(tombstone, bypass) => {
                require(self.replicates_all_attributes())?;
                let bypass = relation.is_two_way.then_some(*bypass);
                return self.merge_tombstone(&op.at, *tombstone, bypass, relation);
            }
            ReplicaChange::Version(version, content) => (version, content.as_ref()),
        };
        check_version(version, versioning)?;
        let (at, name) = (&op.at, version.name());
        if let Some(stored) = self.txn.version_at(at, version.position)? {
            self.merge_stored(at, stored, version, relation)?;
            return self.discard_replica(at, content);
        }
        let replaced = self.txn.version(at, Some(name))?;
        if replaced.is_some() && name != VersionName::Null {
            return Err(CONFLICT.into());
        }
        let is_superseded =
            replaced.as_ref().is_some_and(|row| row.generation() > version.position);
        // A source that has lost its positions, as by a restore, must not believe that its writes arrive.
        if is_superseded && precedes_positions(version.position) {
            return Err(CONFLICT.into());
        }
        if (is_superseded && !bug!("late-replica-wins"))
            || self.is_removed(op, version, relation)?
        {
            return self.discard_replica(at, content);
        }
        let arrival = Arrival { at, version, replaced, versioning, slice };
        match (&version.object, content) {
            (Some(object), Some(content)) => self.add_object(&arrival, object, content)?,
            (Some(_), None) => return Ok(Applied::ContentNeeded),
            (None, None) => self.add_marker(&arrival)?,
            (None, Some(_)) => return Err(Refusal::Unsupported.into()),
        }
        self.abort_obsolete(at, name, version.position)?;
        Ok(Applied::Done)
    }

    /// Aborts the interrupted transfers of a version that is now stored or removed, and of those that it has replaced.
    fn abort_obsolete(
        &mut self,
        at: &KeyPoint,
        name: VersionName,
        position: Generation,
    ) -> Result<(), CatalogError> {
        let from = key::of_key(key::family::UPLOAD, at);
        for (_, value) in
            self.txn.rows(&from, key::successor(&from).as_deref(), UPLOADS_SEARCHED)?
        {
            let row: UploadRow = decode(&value)?;
            let is_replaced = |staged| name == VersionName::Null && staged < position;
            if row
                .attributes
                .stamps()
                .replica_of
                .is_some_and(|it| it == position || is_replaced(it))
            {
                self.abort_staged(at, [row.upload])?;
            }
        }
        Ok(())
    }

    fn lock_check(&self) -> LockCheck {
        self.by_both_clocks(LockCheck { now_ms: self.change_time_ms(), bypass_governance: false })
    }

    fn is_removed(
        &self,
        op: &Replicate,
        version: &ReplicaVersion,
        relation: Relation,
    ) -> Result<bool, Stop> {
        let row = self.txn.tombstone(&op.at, item_of(version.name(), version.position))?;
        let Some(row) = row.filter(|row| row.tombstone.position >= version.position) else {
            return Ok(false);
        };
        if row.tombstone.name != version.name() {
            return Err(CONFLICT.into());
        }
        let reaches_source =
            row.sender == Some(op.source) || (row.is_shared && relation.is_two_way);
        Ok(reaches_source || row.time_ms >= op.resync_ms)
    }

    /// Frees content that the bucket does not need.
    fn discard_replica(
        &mut self,
        at: &KeyPoint,
        content: Option<&ReplicaContent>,
    ) -> Result<Applied, Stop> {
        match content.map(|content| &content.location) {
            Some(Location::Plain(content)) => self.discard_all(content),
            Some(Location::Parts(upload, _)) => self.abort_staged(at, [*upload])?,
            None => {}
        }
        Ok(Applied::Done)
    }

    fn add_marker(&mut self, arrival: &Arrival<'_>) -> Result<(), Stop> {
        self.check_replaceable(arrival)?;
        let ReplicaVersion { position, modified_ms, .. } = *arrival.version;
        self.is_remote_expiration = is_expiration_marker(position, modified_ms);
        let marker = MarkerRow {
            generation: position,
            modified_ms,
            version: arrival.version.name(),
            token: None,
            foreign_id: arrival.version.attributes.foreign_id().cloned(),
            since: self.history_stamp(),
            author: self.author(Action::Marked),
        };
        Ok(self.insert_replica(arrival, Cause::Delete, Version::Marker(&marker))?)
    }

    fn add_object(
        &mut self,
        arrival: &Arrival<'_>,
        object: &ReplicaObject,
        content: &ReplicaContent,
    ) -> Result<(), Stop> {
        self.check_replaceable(arrival)?;
        let Arrival { at, version, slice, .. } = *arrival;
        let mut row = self.replica_row(version, object, content)?;
        let replaced = arrival.replaced.as_ref().and_then(|row| row.as_older().object());
        let freed = replaced.map_or(Ok(0), |row| self.freed_bytes(at, row))?;
        match &content.location {
            Location::Plain(content) => {
                require(row.attributes.plain_size(Self::measure(content)?) == Some(row.size))?;
                self.judge_growth(at.bucket, slice, freed, row.size)?;
                self.insert_replica(arrival, Cause::Put, Version::Current(&row))?;
                let (at, generation, object) = (at.clone(), row.generation, row.object);
                let owner = match arrival.versioning {
                    Versioning::Off => ExtentOwner::Object { at, object },
                    _ => ExtentOwner::Version { at, generation, object },
                };
                self.store(&owner, content)?;
            }
            Location::Parts(upload, parts) => {
                let (generation, counted) = self.open_upload(at, *upload)?;
                let staged = self.txn.upload_row(at, generation)?.attributes;
                require(staged.stamps().replica_of == Some(version.position))?;
                require(self.match_parts(at, *upload, parts)?.is_empty())?;
                require(size_of(parts)? == row.size)?;
                copy_attribute(&mut row.attributes, &staged, AttributeKind::Encryption);
                let counted = counted.unwrap_or(0);
                self.judge_growth(at.bucket, slice, freed.saturating_add(counted), row.size)?;
                self.count_parts(at.bucket, counted, 0)?;
                self.insert_replica(arrival, Cause::CompleteUpload, Version::Current(&row))?;
                self.put_manifest(at, &row, parts.iter().map(|(part, _)| part.clone()).collect());
                self.txn.remove(key::upload(at, generation));
                self.txn.remove(key::upload_state(at, *upload));
            }
        }
        Ok(())
    }

    fn replica_row(
        &self,
        version: &ReplicaVersion,
        object: &ReplicaObject,
        content: &ReplicaContent,
    ) -> Result<ObjectRow, CatalogError> {
        let (mut attributes, mut stamps) =
            (version.attributes.clone(), version.attributes.stamps());
        remove_version_guard(&mut attributes);
        stamps.replica_of = Some(version.position);
        attributes.change(AttributeChange::Put(Attribute::Stamps(stamps)));
        // The high half stays random, so that a sender cannot make two versions share the rows of their content.
        let tagged = |tag: u64| ObjectId(content.object.0 >> 64 << 64 | u128::from(tag));
        Ok(ObjectRow {
            size: object.size,
            modified_ms: version.modified_ms,
            etag: object.etag,
            checksums: object.checksums.clone(),
            object: version.tag.map_or(content.object, tagged),
            generation: version.position,
            token: None,
            description: object.description.clone(),
            content: match &content.location {
                Location::Plain(content) => ObjectContent::Plain(StoredContent::of(content)?),
                Location::Parts(upload, _) => ObjectContent::Parts(*upload),
            },
            has_id: version.tag.is_some(),
            revision: 0,
            attributes: self.start_retention(attributes, self.change_time_ms()),
            since: self.history_stamp(),
            content_since: None,
            author: self.author(Action::Written),
            is_shared: false,
        })
    }

    fn check_replaceable(&self, arrival: &Arrival<'_>) -> Result<(), Refusal> {
        match &arrival.replaced {
            Some(VersionRow::Object(row)) => {
                self.check_unlocked(&row.attributes, self.lock_check())
            }
            _ => Ok(()),
        }
    }

    /// Inserts a version at its position. `new` says where it is stored if it is the newest.
    fn insert_replica(
        &mut self,
        arrival: &Arrival<'_>,
        cause: Cause,
        new: Version<'_>,
    ) -> Result<(), CatalogError> {
        self.next_generation();
        let at = arrival.at;
        let newest = self.txn.version(at, None)?.map(|row| row.generation());
        if newest < Some(new.generation()) || arrival.versioning == Versioning::Off {
            let versioning = match new.name() {
                VersionName::Id(_) => Versioning::On,
                VersionName::Null => Versioning::Suspended,
            };
            return self.add_version(at, cause, self.txn.current(at)?.as_ref(), new, versioning);
        }
        let before = arrival.replaced.as_ref().map(VersionRow::as_older);
        let after = Some(new.object().map_or(new, Version::Noncurrent));
        self.change(&Change { at, cause, before, after, moved: None })
    }

    /// Takes the newer attributes of a version that the bucket has.
    fn merge_stored(
        &mut self,
        at: &KeyPoint,
        stored: VersionRow,
        version: &ReplicaVersion,
        relation: Relation,
    ) -> Result<(), Stop> {
        let identity = |it: &ReplicaVersion| {
            (it.name(), it.modified_ms, it.object.as_ref().map(|object| (object.size, object.etag)))
        };
        if identity(&stored.as_older().to_replica()) != identity(version) {
            return Err(CONFLICT.into());
        }
        let VersionRow::Object(mut row) = stored else { return Ok(()) };
        // A refused command must write nothing, so all merges precede the first edit.
        let (mut steps, mut latest) = (Vec::new(), row.attributes.clone());
        for kind in MUTABLE_ATTRIBUTES.into_iter().chain([AttributeKind::Acl]) {
            let next = self.merge_attribute(&latest, &version.attributes, kind, relation)?;
            if next != latest {
                steps.push(next.clone());
                latest = next;
            }
        }
        for attributes in steps {
            let revision = row.revision.saturating_add(1);
            let mut after = ObjectRow { attributes, revision, ..row.clone() };
            self.edit_version(at, Edit::Attribute, &row, &mut after)?;
            row = after;
        }
        Ok(())
    }

    fn merge_attribute(
        &self,
        own: &Attributes,
        other: &Attributes,
        kind: AttributeKind,
        relation: Relation,
    ) -> Result<Attributes, Refusal> {
        let (now, has_all) = (self.lock_check(), self.replicates_all_attributes());
        Ok(match kind {
            // Gateways accept an ACL only from the other site.
            AttributeKind::Acl if has_all => merged_acl(own, other),
            AttributeKind::Acl => own.clone(),
            AttributeKind::LegalHold if relation.keeps_hold(own) => own.clone(),
            AttributeKind::Retention if has_all && !bug!("retentions-are-joined") => {
                // The version stays queued at the sender, so the sites are not in sync (O1).
                if relation.is_other_site && retention::may_have_missed_bypass(own, other) {
                    return Err(Refusal::Locked);
                }
                if relation.is_two_way {
                    // Other senders cannot supply an ACL stamp. The gateway adds one when it has authorised a bypass.
                    let may_bypass =
                        relation.is_other_site || other.get(AttributeKind::AclStamp).is_some();
                    retention::merge_two_way(own, other, now, may_bypass)?
                } else {
                    retention::merge_one_way(own, other, now)
                }
            }
            _ => merged(own, other, kind, now),
        })
    }

    fn merge_tombstone(
        &mut self,
        at: &KeyPoint,
        tombstone: Tombstone,
        bypass: Option<Generation>,
        relation: Relation,
    ) -> Result<Applied, Stop> {
        require(is_position(tombstone.position))?;
        let Tombstone { position, name, hold_position, is_expiration } = tombstone;
        self.is_remote_expiration = is_expiration;
        let found = match name {
            VersionName::Null => self.txn.version(at, Some(name))?,
            VersionName::Id(_) => self.txn.version_at(at, position)?,
        };
        if let Some(found) = found {
            if found.generation() > position || found.name() != name {
                return Ok(Applied::Done);
            }
            if let VersionRow::Object(row) = &found {
                let mut locks = row.attributes.clone();
                // The tombstone may have overtaken the release of the hold.
                if hold_position > locks.stamps().get(AttributeKind::LegalHold)
                    && !relation.keeps_hold(&locks)
                {
                    locks.change(AttributeChange::Delete(AttributeKind::LegalHold));
                }
                let bypass_governance = bypass.is_some_and(|it| retention::is_bypassed(&locks, it));
                self.check_unlocked(&locks, LockCheck { bypass_governance, ..self.lock_check() })?;
            }
            self.remove_stored(at, Cause::DeleteVersion, self.txn.current(at)?.as_ref(), &found)?;
        }
        let stored = self.txn.tombstone(at, item_of(name, position))?;
        let bypass = bypass.max(stored.and_then(|row| row.bypass));
        let highest = stored
            .map(|row| row.tombstone)
            .filter(|stored| stored.position > position)
            .unwrap_or(tombstone);
        if !bug!("delete-without-tombstone") {
            self.put_tombstone(at, highest, bypass, true)?;
        }
        self.abort_obsolete(at, name, position)?;
        Ok(Applied::Done)
    }
}

fn check_version(version: &ReplicaVersion, versioning: Versioning) -> Result<(), Refusal> {
    let has = |kind| version.attributes.get(kind).is_some();
    require(
        is_position(version.position) && (version.tag.is_some() || !has(AttributeKind::ForeignId)),
    )?;
    let is_versioned = version.tag.is_some() || version.object.is_none();
    if (is_versioned && versioning == Versioning::Off)
        || (versioning != Versioning::On && lock::KINDS.into_iter().any(has))
    {
        return Err(Refusal::Replica(ReplicaRefusal::NeedsVersioning));
    }
    Ok(())
}

fn is_position(position: Generation) -> bool {
    position > Generation(0) && position <= POSITION_MAX
}

fn require(is_valid: bool) -> Result<(), Refusal> {
    is_valid.then_some(()).ok_or(Refusal::Unsupported)
}
