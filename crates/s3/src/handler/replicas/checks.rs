//! Validates and authorises the messages of another cluster. A sender is trusted no further than any other client.

use crate::access::{Authorizer, Check, keys};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::replica::Action;
use crate::resources::tagging::OBJECT_TAGS_MAX;
use ashlar_types::replication::{POSITION_MAX, ReplicaVersion, TIME_MS_MAX};
use ashlar_types::{
    Attribute, AttributeKind, Attributes, Checksum, ForeignId, Generation, ObjectKey,
    STORAGE_CLASSES, VersionName,
};

/// Above what a request or a migration can store.
const METADATA_ENTRIES_MAX: usize = 1024;
const CHECKSUMS_MAX: usize = 4;
const SEALED_BYTES_MAX: usize = 128;
/// The end of the year 9999.
const RETENTION_MS_MAX: u64 = 253_402_300_799_999;

const WRITE: &str = "s3:ReplicateObject";
const BYPASS: &str = "s3:BypassGovernanceRetention";

/// The actions that a message needs.
#[derive(Clone)]
pub(super) struct Needs {
    allowed: &'static str,
    /// The ordinary actions with the same effect. A policy that denies them must not be bypassed.
    not_denied: Vec<&'static str>,
    /// Those of the version, which policies can test.
    attributes: Attributes,
}

impl Needs {
    /// What a message also needs if it weakens or removes an active retention.
    pub(super) fn bypass(attributes: Attributes) -> Self {
        Self { allowed: BYPASS, not_denied: Vec::new(), attributes }
    }

    pub(super) fn of(action: &Action) -> Self {
        let deletes = |not_denied| Self {
            allowed: "s3:ReplicateDelete",
            not_denied,
            attributes: Attributes::default(),
        };
        match action {
            Action::Remove(tombstone) | Action::RemoveBypassed(tombstone, _) => {
                let mut actions = vec!["s3:DeleteObjectVersion"];
                actions.extend((tombstone.name == VersionName::Null).then_some("s3:DeleteObject"));
                actions.extend((tombstone.hold_position.0 > 0).then_some("s3:PutObjectLegalHold"));
                deletes(actions)
            }
            Action::Describe(version)
            | Action::Object(version)
            | Action::Begin(version)
            | Action::Complete(_, version) => {
                if version.object.is_none() {
                    // The marker `null` replaces a version.
                    let replaces = version.tag.is_none().then_some("s3:DeleteObjectVersion");
                    return deletes(["s3:DeleteObject"].into_iter().chain(replaces).collect());
                }
                let (attributes, stamps) = (&version.attributes, version.attributes.stamps());
                let changes = |kind| attributes.get(kind).is_some() || stamps.get(kind).0 > 0;
                let protected = [
                    (AttributeKind::Tags, "s3:PutObjectTagging"),
                    (AttributeKind::Retention, "s3:PutObjectRetention"),
                    (AttributeKind::LegalHold, "s3:PutObjectLegalHold"),
                ];
                let changed = protected.into_iter().filter(|it| changes(it.0)).map(|it| it.1);
                let not_denied = changed.chain(["s3:PutObject"]).collect();
                Self { allowed: WRITE, not_denied, attributes: attributes.clone() }
            }
            // The beginning and the completion of the upload are checked with its attributes.
            Action::Part(..) | Action::Abort(_) => {
                Self { allowed: WRITE, not_denied: Vec::new(), attributes: Attributes::default() }
            }
        }
    }

    pub(super) fn require(&self, authorizer: &Authorizer, key: &ObjectKey) -> S3Result<()> {
        if authorizer.is_site_transfer() {
            return authorizer.charge_pending();
        }
        let body = keys::of_replica(authorizer, &self.attributes);
        let check =
            |action| Check { action, key: Some(key), body: Some(&body), ..authorizer.on_target() };
        authorizer.require(&check(self.allowed))?;
        self.not_denied
            .iter()
            .try_for_each(|action| authorizer.require_not_denied(&check(action)))?;
        authorizer.charge_pending()
    }
}

/// `content_bytes` is the length of the frame's content.
pub(super) fn validate(action: &Action, content_bytes: u64, is_from_site: bool) -> S3Result<()> {
    let is_accepted = |version: &ReplicaVersion| {
        is_valid(version) && (is_from_site || !version.has_site_attributes())
    };
    let is_valid = match action {
        Action::Object(version) => {
            let stored = |size| match version.attributes.encryption() {
                Some(it) if it.scheme == ashlar_types::encryption::Scheme::Customer => {
                    version.attributes.stored_length(size)
                }
                _ => size,
            };
            is_accepted(version)
                && version.object.as_ref().is_some_and(|it| stored(it.size) == content_bytes)
        }
        Action::Part(_, number, checksum) => {
            (1..=10_000).contains(number) && checksum.iter().all(is_checksum)
        }
        _ if content_bytes > 0 => false,
        Action::Describe(version) => is_accepted(version),
        Action::Begin(version) | Action::Complete(_, version) => {
            is_accepted(version) && version.object.is_some()
        }
        Action::Remove(tombstone) => is_position(tombstone.position),
        Action::RemoveBypassed(tombstone, bypass) => {
            is_position(tombstone.position) && is_position(*bypass)
        }
        Action::Abort(_) => true,
    };
    is_valid
        .then_some(())
        .ok_or_else(|| S3Error::new(Code::InvalidRequest, "the replica is not valid"))
}

fn is_valid(version: &ReplicaVersion) -> bool {
    let has_valid_object = version.object.as_ref().is_none_or(|object| {
        object.description.metadata.len() + object.description.headers.len() <= METADATA_ENTRIES_MAX
            && object.checksums.len() <= CHECKSUMS_MAX
            && object.checksums.iter().all(is_checksum)
    });
    let mut attributes = AttributeKind::ALL.iter().filter_map(|kind| version.attributes.get(*kind));
    has_valid_object
        && is_position(version.position)
        && version.modified_ms <= TIME_MS_MAX
        && (version.tag.is_some() || version.attributes.foreign_id().is_none())
        && attributes.all(is_attribute)
}

fn is_attribute(attribute: &Attribute) -> bool {
    match attribute {
        Attribute::Tags(tags) => (1..=OBJECT_TAGS_MAX).contains(&tags.len()),
        Attribute::StorageClass(class) => STORAGE_CLASSES.contains(&class.as_str()),
        Attribute::Encryption(encryption) => encryption.sealed_key.len() <= SEALED_BYTES_MAX,
        Attribute::Retention(retention) => retention.until_ms <= RETENTION_MS_MAX,
        Attribute::ForeignId(id) => ForeignId::new(id.as_str()).is_some(),
        Attribute::Stamps(stamps) => {
            AttributeKind::ALL.iter().all(|kind| stamps.get(*kind) <= POSITION_MAX)
        }
        Attribute::AclStamp(position) => *position <= POSITION_MAX,
        Attribute::LegalHold(_) | Attribute::Acl(_) => true,
        _ => false,
    }
}

fn is_checksum(checksum: &Checksum) -> bool {
    checksum.value.len() <= SEALED_BYTES_MAX
}

fn is_position(position: Generation) -> bool {
    position.0 > 0 && position <= POSITION_MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::access::Acl;
    use ashlar_types::replication::ReplicaObject;
    use ashlar_types::{AttributeChange, Description, Etag};

    fn check(content_bytes: u64, change: impl FnOnce(&mut ReplicaVersion)) -> bool {
        let (etag, description) = (Etag { md5: [0; 16], parts: 0 }, Description::default());
        let object = Some(ReplicaObject {
            size: 4,
            etag,
            checksums: Vec::new(),
            description,
            has_parts: false,
        });
        let attributes = Attributes::default();
        let mut version = ReplicaVersion {
            position: Generation(1),
            tag: None,
            modified_ms: 1,
            object,
            attributes,
        };
        change(&mut version);
        validate(&Action::Object(version), content_bytes, false).is_ok()
    }

    #[test]
    fn a_sender_cannot_store_what_a_bucket_must_not_have() {
        let with = |attribute| check(4, |it| it.attributes.change(AttributeChange::Put(attribute)));
        assert!(check(4, |_| ()) && with(Attribute::LegalHold(true)));
        assert!(!check(5, |_| ()));
        assert!(!check(4, |it| it.position = Generation(0)));
        assert!(!check(4, |it| it.position = Generation(u64::MAX)));
        assert!(!check(4, |it| it.modified_ms = u64::MAX));
        assert!(!check(0, |it| it.object = None));
        assert!(!with(Attribute::Acl(Acl::private("111111111111"))));
        assert!(!with(Attribute::AclStamp(Generation(1))));
        assert!(!with(Attribute::StorageClass("../x".into())));
    }
}
