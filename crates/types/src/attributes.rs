//! The attribute list of an object, and the commands and answers that carry it.
//!
//! An object without attributes uses the same commands, rows and answers as in earlier releases.

use crate::{
    Attribute, AttributeChange, AttributeKind, CreateUpload, Epoch, Generation, KeyPoint, ObjectId,
    ObjectRecord, Piece, Put, RangeAnswer, RangeOp, Redescribe, SETTINGS_VERSIONS, VersionName,
};
use serde::{Deserialize, Serialize};

/// At most one attribute of each kind, sorted by kind.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Vec<Attribute>")]
pub struct Attributes(Vec<Attribute>);

impl Attributes {
    /// Whether there are no attributes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The attribute of this kind.
    pub fn get(&self, kind: AttributeKind) -> Option<&Attribute> {
        self.0.iter().find(|attribute| attribute.kind() == kind)
    }

    /// The id that an imported version had at its source.
    pub fn foreign_id(&self) -> Option<&crate::ForeignId> {
        match self.get(AttributeKind::ForeignId)? {
            Attribute::ForeignId(id) => Some(id),
            _ => None,
        }
    }

    /// The tags.
    pub fn tags(&self) -> Option<&crate::Tags> {
        match self.get(AttributeKind::Tags)? {
            Attribute::Tags(tags) => Some(tags),
            _ => None,
        }
    }

    /// The description, in an entry of a listing that asked for it.
    pub fn description(&self) -> Option<&crate::Description> {
        match self.get(AttributeKind::Description)? {
            Attribute::Description(description) => Some(description),
            _ => None,
        }
    }

    /// Keeps only the attributes of these kinds.
    #[must_use]
    pub fn select(mut self, kinds: &[AttributeKind]) -> Self {
        self.0.retain(|attribute| kinds.contains(&attribute.kind()));
        self
    }

    /// Sets or removes one attribute.
    pub fn change(&mut self, change: AttributeChange) {
        let kind = change.kind();
        self.0.retain(|attribute| attribute.kind() != kind);
        if let AttributeChange::Put(attribute) = change {
            let position = self.0.partition_point(|other| other.kind() < kind);
            self.0.insert(position, attribute);
        }
    }

    /// Keeps only the grants to accounts in the ACL.
    pub fn remove_public_grants(&mut self) {
        for attribute in &mut self.0 {
            if let Attribute::Acl(acl) = attribute {
                acl.grants
                    .retain(|(grantee, _)| matches!(grantee, crate::access::Grantee::Account(_)));
            }
        }
    }

    /// The first apply version that supports this list.
    pub fn apply_version(&self) -> u32 {
        let versions = self.0.iter().map(|attribute| attribute.kind().apply_version());
        versions.fold(SETTINGS_VERSIONS.ranges, u32::max)
    }
}

impl FromIterator<Attribute> for Attributes {
    fn from_iter<I: IntoIterator<Item = Attribute>>(attributes: I) -> Self {
        let mut all = Self::default();
        for attribute in attributes {
            all.change(AttributeChange::Put(attribute));
        }
        all
    }
}

impl TryFrom<Vec<Attribute>> for Attributes {
    type Error = &'static str;

    fn try_from(list: Vec<Attribute>) -> Result<Self, Self::Error> {
        let is_sorted = list.is_sorted_by(|left, right| left.kind() < right.kind());
        is_sorted.then_some(Self(list)).ok_or("attributes are repeated or out of order")
    }
}

/// See [`RangeOp::ChangeAttribute`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeAttribute {
    /// The object's key.
    pub at: KeyPoint,
    /// The bucket's configuration epoch as the gateway knows it.
    pub bucket_epoch: Epoch,
    /// The version to change; `None` for the newest.
    pub version: Option<VersionName>,
    /// If set, the change is refused unless the version is still in this state.
    pub guard: Option<ObjectGuard>,
    /// The change.
    pub change: AttributeChange,
}

/// The state of an object version that a caller has read and relies on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectGuard {
    /// The content id.
    pub object: ObjectId,
    /// The generation at which the version was committed.
    pub generation: Generation,
    /// The number of attribute changes.
    pub revision: u64,
}

impl RangeOp {
    /// A PUT, in the form that earlier releases support if there are no attributes.
    pub fn put(put: Put, attributes: Attributes) -> Self {
        let put = Box::new(put);
        if attributes.is_empty() { Self::Put(put) } else { Self::PutWith(put, attributes) }
    }

    /// A new upload, in the form that earlier releases support if there are no attributes.
    pub fn create_upload(create: CreateUpload, attributes: Attributes) -> Self {
        if attributes.is_empty() {
            Self::CreateUpload(create)
        } else {
            Self::CreateUploadWith(Box::new(create), attributes)
        }
    }

    /// A self-copy that replaces the attributes, or keeps them if `attributes` is `None`.
    pub fn redescribe(redescribe: Redescribe, attributes: Option<Attributes>) -> Self {
        match attributes {
            Some(attributes) => Self::RedescribeWith(Box::new(redescribe), attributes),
            None => Self::Redescribe(Box::new(redescribe)),
        }
    }
}

/// The answer to a read of an object or of one of its versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectAnswer {
    /// The object's record.
    pub record: Box<ObjectRecord>,
    /// The version; `None` in the answer to [`crate::RangeQuery::Object`].
    pub version: Option<VersionName>,
    /// The offset of the first requested byte.
    pub from: u64,
    /// The offset after the last requested byte.
    pub to: u64,
    /// The locations of the bytes: at most [`crate::PIECES_MAX`].
    pub pieces: Vec<Piece>,
    /// The number of attribute changes.
    pub revision: u64,
    /// The attributes.
    pub attributes: Attributes,
}

impl ObjectAnswer {
    /// The guard for a change that depends on this answer.
    pub fn guard(&self) -> ObjectGuard {
        let ObjectRecord { object, generation, .. } = *self.record;
        ObjectGuard { object, generation, revision: self.revision }
    }
}

impl From<ObjectAnswer> for RangeAnswer {
    /// Chooses the oldest variant that can hold the answer.
    fn from(answer: ObjectAnswer) -> Self {
        if answer.revision > 0 || !answer.attributes.is_empty() {
            return Self::ObjectWith(Box::new(answer));
        }
        let ObjectAnswer { record, version, from, to, pieces, .. } = answer;
        match version {
            Some(version) => Self::Version { record, version, from, to, pieces },
            None => Self::Object { record, from, to, pieces },
        }
    }
}

impl RangeAnswer {
    /// The object, whichever variant holds it; `None` for other answers.
    pub fn into_object(self) -> Option<ObjectAnswer> {
        let (record, version, from, to, pieces) = match self {
            Self::ObjectWith(answer) | Self::ObjectSpan { object: answer, .. } => {
                return Some(*answer);
            }
            Self::Object { record, from, to, pieces } => (record, None, from, to, pieces),
            Self::Version { record, version, from, to, pieces } => {
                (record, Some(version), from, to, pieces)
            }
            _ => return None,
        };
        let attributes = Attributes::default();
        Some(ObjectAnswer { record, version, from, to, pieces, revision: 0, attributes })
    }

    /// The object, and the stored bytes that are needed to read the requested span.
    pub fn into_object_span(self) -> Option<(ObjectAnswer, (u64, u64))> {
        if let Self::ObjectSpan { object, stored } = self {
            return Some((*object, stored));
        }
        let object = self.into_object()?;
        let ObjectAnswer { record, attributes, from, to, .. } = &object;
        let stored = attributes.stored_span(record.size, &record.parts, (*from, *to));
        Some((object, stored))
    }

    /// The apply version that a caller must support to read this answer; `None` if every caller
    /// that can send the query can read it.
    pub fn apply_version(&self) -> Option<u32> {
        match self {
            Self::ObjectWith(answer) | Self::ObjectSpan { object: answer, .. } => {
                Some(answer.attributes.apply_version())
            }
            Self::Migration(_) => Some(crate::MIGRATION_VERSIONS.ranges),
            Self::UploadWith { attributes, .. } => Some(attributes.apply_version()),
            _ => None,
        }
    }
}
