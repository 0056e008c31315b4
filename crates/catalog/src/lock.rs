//! Enforces object lock. Only a range with versioning on accepts a lock, and versioning is never
//! turned off again, so a locked version can only be reached by its id or as a replaced `null`.

use crate::row::VersionRow;
use crate::step::{Step, Stop};
use ashlar_types::lock::LockCheck;
use ashlar_types::{
    Attribute, AttributeChange, AttributeKind, Attributes, KeyPoint, Refusal, SETTINGS_VERSIONS,
    VersionName, Versioning, bug,
};

pub(crate) const KINDS: [AttributeKind; 3] =
    [AttributeKind::Retention, AttributeKind::LegalHold, AttributeKind::DefaultRetention];

impl Step<'_, '_> {
    /// Retention ends only when both cluster time and the proposer's clock have passed it.
    pub(crate) fn by_both_clocks(&self, check: LockCheck) -> LockCheck {
        if bug!("lock-ends-by-one-clock") {
            return check;
        }
        LockCheck { now_ms: check.now_ms.min(self.head.time_ms), ..check }
    }

    pub(crate) fn check_unlocked(
        &self,
        attributes: &Attributes,
        check: LockCheck,
    ) -> Result<(), Refusal> {
        let is_locked =
            self.importing.is_none() && attributes.is_locked(self.by_both_clocks(check));
        if is_locked { Err(Refusal::Locked) } else { Ok(()) }
    }

    /// Checks a write or delete that gives the key a new version with these attributes.
    pub(crate) fn check_new_version(
        &self,
        at: &KeyPoint,
        attributes: &Attributes,
        versioning: Versioning,
    ) -> Result<(), Stop> {
        if self.importing.is_some() {
            return Ok(());
        }
        if attributes.foreign_id().is_some() {
            return Err(Refusal::Unsupported.into());
        }
        if versioning != Versioning::On && KINDS.iter().any(|&kind| attributes.get(kind).is_some())
        {
            return Err(Refusal::LockNeedsVersioning.into());
        }
        // A suspension from before the lock was enabled can reach a range late.
        if versioning == Versioning::Suspended
            && self.head.apply_version >= SETTINGS_VERSIONS.ranges
            && let Some(VersionRow::Object(null)) = self.txn.version(at, Some(VersionName::Null))?
        {
            self.check_unlocked(&null.attributes, LockCheck::default())?;
        }
        Ok(())
    }

    /// An active retention period can only be extended.
    pub(crate) fn check_lock_change(
        &self,
        old: &Attributes,
        change: &AttributeChange,
        versioning: Versioning,
        check: LockCheck,
    ) -> Result<(), Refusal> {
        if versioning != Versioning::On && KINDS.contains(&change.kind()) {
            return Err(Refusal::LockNeedsVersioning);
        }
        let active = old.active_retention(self.by_both_clocks(check));
        match (active.filter(|_| change.kind() == AttributeKind::Retention), change.value()) {
            (None, _) => Ok(()),
            (Some(old), Some(Attribute::Retention(new)))
                if new.mode == old.mode && new.until_ms >= old.until_ms =>
            {
                Ok(())
            }
            (Some(_), _) => Err(Refusal::Locked),
        }
    }

    /// Starts a default retention period at the later of cluster time and the gateway's clock.
    pub(crate) fn start_retention(
        &self,
        mut attributes: Attributes,
        modified_ms: u64,
    ) -> Attributes {
        if let Some(&Attribute::DefaultRetention(default)) =
            attributes.get(AttributeKind::DefaultRetention)
        {
            let retention = default.starting(modified_ms.max(self.head.time_ms));
            attributes.change(AttributeChange::Delete(AttributeKind::DefaultRetention));
            attributes.change(AttributeChange::Put(Attribute::Retention(retention)));
        }
        attributes
    }
}
