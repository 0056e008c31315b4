//! The XML forms of entities.

use super::xml::{Xml, date};
use crate::rules::Named;
use ashlar_types::Tags;
use ashlar_types::identity::{AccessKey, Group, ManagedPolicy, Role, User};

pub(super) trait Shape: Named {
    /// The form in listings, which has no tags.
    fn summary(&self) -> Xml {
        named(self)
    }

    /// The result of `Create` and `Get` actions.
    fn result(&self) -> Xml {
        Xml::new().element(Self::NOUN, with_tags(self.summary(), self.tags()))
    }
}

impl Shape for User {}

impl Shape for Group {}

impl Shape for Role {
    fn summary(&self) -> Xml {
        named(self)
            .policy("AssumeRolePolicyDocument", &self.trust_policy)
            .optional("Description", self.description.as_ref())
            .field("MaxSessionDuration", self.max_session_seconds)
    }
}

pub(super) fn policy(policy: &ManagedPolicy, attachments: usize) -> Xml {
    let updated_ms = policy.versions.values().last().map(|version| version.created_ms);
    named(policy)
        .field("DefaultVersionId", format_args!("v{}", policy.default_version))
        .field("AttachmentCount", attachments)
        .field("PermissionsBoundaryUsageCount", 0)
        .field("IsAttachable", true)
        .optional("Description", policy.description.as_ref())
        .optional("UpdateDate", updated_ms.map(date))
}

pub(super) fn version(policy: &ManagedPolicy, number: u32) -> Xml {
    Xml::new()
        .field("VersionId", format_args!("v{number}"))
        .field("IsDefaultVersion", number == policy.default_version)
        .optional(
            "CreateDate",
            policy.versions.get(&number).map(|version| date(version.created_ms)),
        )
}

pub(super) fn key(key: &AccessKey, user: Option<&str>) -> Xml {
    Xml::new()
        .optional("UserName", user)
        .field("AccessKeyId", &key.id)
        .field("Status", if key.active { "Active" } else { "Inactive" })
        .field("CreateDate", date(key.created_ms))
}

pub(super) fn tag((key, value): (&String, &String)) -> Xml {
    Xml::new().field("Key", key).field("Value", value)
}

pub(super) fn with_tags(xml: Xml, tags: Option<&Tags>) -> Xml {
    match tags {
        Some(tags) if !tags.is_empty() => xml.list("Tags", tags.iter().map(tag)),
        _ => xml,
    }
}

pub(super) fn name_and_id<T: Named>(entity: &T) -> Xml {
    Xml::new()
        .field(&format!("{}Name", T::NOUN), entity.name())
        .field(&format!("{}Id", T::NOUN), entity.id())
}

fn named(entity: &impl Named) -> Xml {
    name_and_id(entity)
        .field("Path", entity.path())
        .field("Arn", entity.arn())
        .field("CreateDate", date(entity.created_ms()))
}
