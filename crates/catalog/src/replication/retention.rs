//! Chooses between two retentions of a version. The result is always one of them, never a combination (O5).
//!
//! The stamp of a retention advances only when the retention is weakened, so of two with the same stamp the longer is the
//! newer. Its upper 48 bits are those of the position of the last governance bypass. The lower 16 count how often an expired
//! retention was weakened since. All of this is part of apply: changing it needs a new apply version.

use super::merge::copy_attribute;
use ashlar_types::lock::{LockCheck, LockMode};
use ashlar_types::replication::{POSITION_MAX, position_after};
use ashlar_types::{Attribute, AttributeChange, AttributeKind, Attributes, Generation, Refusal};

const KIND: AttributeKind = AttributeKind::Retention;

/// The stamp after a local change from `old` to `new`.
pub(super) fn stamp_after(old: &Attributes, new: &Attributes, now_ms: u64) -> Generation {
    if covers(new, old) {
        return stamp(old);
    }
    let active = old.active_retention(LockCheck { now_ms, bypass_governance: false });
    if active.is_some_and(|it| it.mode == LockMode::Governance) {
        position_after(stamp(old), now_ms, 0)
    } else {
        Generation(stamp(old).0 + 1)
    }
}

/// The last bypass of a version that is being removed, which may be the removal itself.
pub(super) fn last_bypass(removed: &Attributes, now_ms: u64) -> Option<Generation> {
    Some(stamp_after(removed, &Attributes::default(), now_ms)).filter(|it| bypass_of(*it) > 0)
}

/// Whether `bypass` is later than every bypass that the stored retention has followed.
pub(super) fn is_bypassed(stored: &Attributes, bypass: Generation) -> bool {
    bypass_of(bypass) > bypass_of(stamp(stored))
}

/// The site of the last change before apply version 16, when every change had a position with its site in the lower 16 bits.
///
/// A count of weakenings after a bypass looks the same, which at worst causes a retry.
pub(super) fn legacy_site(attributes: &Attributes) -> Option<u64> {
    let position = stamp(attributes);
    Some(position.0 & 0xffff).filter(|site| *site > 0 && bypass_of(position) > 0)
}

/// Whether an earlier apply version may have stored the stamp of `other` without its weaker retention.
///
/// A later extension of `own` looks the same, so the difference is reported and not repaired.
pub(super) fn may_have_missed_bypass(own: &Attributes, other: &Attributes) -> bool {
    legacy_site(own).is_some()
        && stamp(own) == stamp(other)
        && own.get(KIND) != other.get(KIND)
        && covers(own, other)
}

/// Merges the retention of a bucket that this one also replicates to.
///
/// A retention that would win once the stored one has expired is refused. The sender then repeats it until it has received
/// the stored one, or that has expired. Without `may_bypass`, one that would weaken an active retention is refused too.
pub(super) fn merge_two_way(
    own: &Attributes,
    other: &Attributes,
    now: LockCheck,
    may_bypass: bool,
) -> Result<Attributes, Refusal> {
    let rank = |it: &Attributes| {
        let active = it.active_retention(now);
        let compliance = active.filter(|active| active.mode == LockMode::Compliance);
        let [compliance, active] = [compliance, active].map(|one| one.map(|one| one.until_ms));
        (compliance, bypass_of(stamp(it)), active, recency(it))
    };
    if rank(other) > rank(own) {
        if !may_bypass && own.active_retention(now).is_some() && !covers(other, own) {
            return Err(Refusal::Locked);
        }
        Ok(replaced(own, other, stamp(other)))
    } else if recency(other) > recency(own) {
        Err(Refusal::Locked)
    } else {
        Ok(own.clone())
    }
}

/// Merges the retention of a one-way source, which cannot weaken an active one.
pub(super) fn merge_one_way(own: &Attributes, other: &Attributes, now: LockCheck) -> Attributes {
    let takes_other = match own.active_retention(now) {
        Some(_) => covers(other, own),
        None => other.active_retention(now).is_some() || recency(other) > recency(own),
    };
    if takes_other { replaced(own, other, stamp(own).max(stamp(other))) } else { own.clone() }
}

fn replaced(own: &Attributes, other: &Attributes, position: Generation) -> Attributes {
    let (mut result, mut stamps) = (own.clone(), own.stamps());
    copy_attribute(&mut result, other, KIND);
    if stamps.get(KIND) != position {
        stamps.set(KIND, position);
        result.change(AttributeChange::Put(Attribute::Stamps(stamps)));
    }
    result
}

/// Increases with every local change.
fn recency(attributes: &Attributes) -> (Generation, (u64, bool)) {
    (stamp(attributes), strength(attributes))
}

/// Whether `new` is at least as long and as strict as `old`.
fn covers(new: &Attributes, old: &Attributes) -> bool {
    let ((new_ms, is_strict), (old_ms, was_strict)) = (strength(new), strength(old));
    new_ms >= old_ms && (is_strict || !was_strict)
}

/// The end of the retention, and whether it is in compliance mode.
fn strength(attributes: &Attributes) -> (u64, bool) {
    match attributes.get(KIND) {
        Some(Attribute::Retention(it)) => (it.until_ms, it.mode == LockMode::Compliance),
        _ => (0, false),
    }
}

fn stamp(attributes: &Attributes) -> Generation {
    attributes.stamps().get(KIND).min(POSITION_MAX)
}

fn bypass_of(stamp: Generation) -> u64 {
    stamp.0 >> 16
}
