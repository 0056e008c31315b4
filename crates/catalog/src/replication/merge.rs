//! Merges single attributes of a replica into a stored version.

use ashlar_types::lock::{LockCheck, LockMode, Retention};
use ashlar_types::replication::{POSITION_MAX, ReplicaVersion};
use ashlar_types::{Attribute, AttributeChange, AttributeKind, Attributes, Generation};

/// Earlier apply versions would merge a weakened retention wrongly. An ACL stamp, even of 0, makes them refuse the replica.
pub(super) fn add_version_guard(attributes: &mut Attributes) {
    if attributes.stamps().get(AttributeKind::Retention) > Generation(0) {
        let stamp = Attribute::AclStamp(attributes.acl_stamp());
        attributes.change(AttributeChange::Put(stamp));
    }
}

/// An ACL stamp of 0 is not stored.
pub(super) fn remove_version_guard(attributes: &mut Attributes) {
    if attributes.acl_stamp() == Generation(0) {
        attributes.change(AttributeChange::Delete(AttributeKind::AclStamp));
    }
}

/// The stored attributes with the later ACL. ACLs from before apply version 16 have no stamp; of those, the original's wins.
pub(super) fn merged_acl(own: &Attributes, other: &Attributes) -> Attributes {
    let rank = |it: &Attributes| {
        (it.acl_stamp(), it.get(AttributeKind::Acl).is_some(), it.stamps().replica_of.is_none())
    };
    let mut result = own.clone();
    if rank(other) > rank(own) {
        for &kind in ReplicaVersion::SITE_ATTRIBUTES {
            copy_attribute(&mut result, other, kind);
        }
        remove_version_guard(&mut result);
    }
    result
}

/// The stored attributes with one kind merged. The later change wins.
///
/// It handles retentions only before apply version 16, and then joins two active ones.
pub(super) fn merged(
    own: &Attributes,
    other: &Attributes,
    kind: AttributeKind,
    now: LockCheck,
) -> Attributes {
    let (mut result, mut stamps) = (own.clone(), own.stamps());
    let position = other.stamps().get(kind).min(POSITION_MAX);
    let takes_other = match (kind, own.active_retention(now), other.active_retention(now)) {
        (AttributeKind::Retention, Some(own), Some(other)) => {
            result.change(AttributeChange::Put(Attribute::Retention(joined(own, other))));
            false
        }
        (AttributeKind::Retention, Some(_), None) => false,
        (AttributeKind::Retention, None, Some(_)) => true,
        _ => position > stamps.get(kind),
    };
    if takes_other {
        copy_attribute(&mut result, other, kind);
    }
    if position > stamps.get(kind) {
        stamps.raise(kind, position);
        result.change(AttributeChange::Put(Attribute::Stamps(stamps)));
    }
    result
}

/// The weakest retention that includes both.
fn joined(one: Retention, other: Retention) -> Retention {
    let mode = if one.mode == LockMode::Compliance { one.mode } else { other.mode };
    Retention { mode, until_ms: one.until_ms.max(other.until_ms) }
}

pub(super) fn copy_attribute(to: &mut Attributes, from: &Attributes, kind: AttributeKind) {
    to.change(from.get(kind).cloned().map_or(AttributeChange::Delete(kind), AttributeChange::Put));
}
