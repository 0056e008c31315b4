//! The earliest time at which lifecycle rules can act. Apply stores the results, so a change needs a new apply version.

use super::{Due, Lifecycle, Noncurrent, Rule, Scanned, TRANSITION_CLASSES};
use crate::{Attribute, AttributeKind, Attributes};

/// The place of a version among those of its key.
#[derive(Debug, Clone, Copy)]
pub enum VersionPlace {
    /// The current object, or a delete marker that is the only version.
    Current,
    /// An older version.
    Noncurrent {
        /// The date of the next newer version.
        replaced_ms: u64,
        /// The number of newer noncurrent versions.
        newer: u32,
    },
}

impl Lifecycle {
    /// When an action on a version is first due, unless its key changes. `u64::MAX` means never.
    pub fn due_ms(&self, key: &[u8], size: u64, version: &Scanned, place: VersionPlace) -> u64 {
        let rules = self.rules.iter().filter(|rule| rule.applies(key, size, &version.attributes));
        rules.filter_map(|rule| rule.due_ms(version, place, self.day_ms)).min().unwrap_or(u64::MAX)
    }

    /// The same for an open upload.
    pub fn upload_due_ms(&self, key: &[u8], created_ms: u64) -> u64 {
        let steps = self.rules.iter().filter_map(|rule| rule.abort_due(key));
        steps.map(|due| due.time_ms(created_ms, self.day_ms)).min().unwrap_or(u64::MAX)
    }
}

impl Rule {
    fn due_ms(&self, version: &Scanned, place: VersionPlace, day_ms: u64) -> Option<u64> {
        let rank = |class: &str| TRANSITION_CLASSES.iter().position(|known| *known == class);
        let is_colder = |class: &str| {
            version.etag.is_some() && rank(class) > rank(version.attributes.storage_class())
        };
        match place {
            VersionPlace::Current
                if version.etag.is_none() && self.expired_markers == Some(true) =>
            {
                Some(0)
            }
            VersionPlace::Current => {
                let steps = self.transitions.iter().filter(|step| is_colder(&step.1));
                let all = steps.map(|step| step.0).chain(self.expiration);
                all.map(|due| due.time_ms(version.modified_ms, day_ms)).min()
            }
            VersionPlace::Noncurrent { replaced_ms, newer } => {
                let time_ms = |Noncurrent { days, keep }| {
                    let due_ms =
                        days.map_or(0, |days| Due::Days(days).time_ms(replaced_ms, day_ms));
                    (newer >= keep.unwrap_or(0)).then_some(due_ms)
                };
                let expiration = self.noncurrent_expiration.and_then(time_ms);
                let expiration =
                    expiration.map(|due_ms| due_ms.max(unlocked_ms(&version.attributes)));
                let steps = self.noncurrent_transitions.iter().filter(|step| is_colder(&step.1));
                steps.filter_map(|step| time_ms(step.0)).chain(expiration).min()
            }
        }
    }
}

fn unlocked_ms(attributes: &Attributes) -> u64 {
    match (attributes.get(AttributeKind::LegalHold), attributes.get(AttributeKind::Retention)) {
        (Some(Attribute::LegalHold(true)), _) => u64::MAX,
        (_, Some(Attribute::Retention(retention))) => retention.until_ms,
        _ => 0,
    }
}
