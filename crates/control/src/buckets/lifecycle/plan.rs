//! Decides which action is due for each entry of a version listing, in constant memory.

use crate::worker::expiry::ExpiryTime;
use ashlar_types::lifecycle::{
    Action, Due, Lifecycle, Noncurrent, Rule, Scanned, TRANSITION_CLASSES, VersionPlace,
};
use ashlar_types::lock::LockCheck;
use ashlar_types::{UploadId, VersionName};

/// An action that is due.
#[derive(Debug)]
pub struct Planned {
    /// The object's key.
    pub key: Vec<u8>,
    /// The object's size.
    pub size: u64,
    /// The id of the rule.
    pub rule: String,
    /// The action.
    pub action: Action,
}

pub(super) struct Planner<'a> {
    lifecycle: &'a Lifecycle,
    time: ExpiryTime,
    newer: Option<Newer>,
    /// The removal of a current delete marker, until it is known that no version follows.
    marker: Option<Planned>,
    pub(super) due: Vec<Planned>,
    /// The earliest due time so far.
    pub(super) next_due_ms: u64,
    /// The due time of a current delete marker, until it is known that no version follows.
    marker_due_ms: u64,
}

/// The versions of a key that have been visited.
struct Newer {
    key: Vec<u8>,
    /// The time of the last one, which replaced the next.
    replaced_ms: u64,
    /// The last one that stays.
    kept: (VersionName, u64),
    noncurrent: u32,
}

impl<'a> Planner<'a> {
    pub(super) fn new(lifecycle: &'a Lifecycle, time: ExpiryTime) -> Self {
        Self {
            lifecycle,
            time,
            newer: None,
            marker: None,
            due: Vec::new(),
            next_due_ms: u64::MAX,
            marker_due_ms: u64::MAX,
        }
    }

    pub(super) fn version(&mut self, key: Vec<u8>, size: u64, is_latest: bool, version: Scanned) {
        let newer = self.newer.take().filter(|newer| !is_latest && newer.key == key);
        self.note_due_time(&key, size, &version, newer.as_ref());
        if newer.is_none() && !is_latest {
            // Its newer versions are unknown.
            self.next_due_ms = 0;
        }
        let marker = self.marker.take();
        self.due.extend(marker.filter(|marker| marker.key != key));
        let rules: Vec<&Rule> = self
            .lifecycle
            .rules
            .iter()
            .filter(|rule| rule.applies(&key, size, &version.attributes))
            .collect();
        let own = (version.version, version.modified_ms);
        let found = match &newer {
            Some(newer) => self.noncurrent(&rules, newer, version),
            None if is_latest => self.current(&rules, version),
            None => None,
        };
        let (kept, noncurrent) = match (newer, &found) {
            (Some(newer), Some((_, Action::ExpireNoncurrent { .. }))) => {
                (newer.kept, newer.noncurrent)
            }
            (Some(newer), _) => (own, newer.noncurrent.saturating_add(1)),
            (None, _) => (own, 0),
        };
        match found.map(|(rule, action)| Planned { key: key.clone(), size, rule, action }) {
            marker @ Some(Planned { action: Action::RemoveMarker(_), .. }) => self.marker = marker,
            other => self.due.extend(other),
        }
        self.newer = Some(Newer { key, replaced_ms: own.1, kept, noncurrent });
    }

    pub(super) fn end_of_versions(&mut self) {
        self.due.extend(self.marker.take());
        self.next_due_ms = self.next_due_ms.min(self.marker_due_ms);
    }

    fn note_due_time(&mut self, key: &[u8], size: u64, version: &Scanned, newer: Option<&Newer>) {
        let place = newer.map_or(VersionPlace::Current, |newer| VersionPlace::Noncurrent {
            replaced_ms: newer.replaced_ms,
            newer: newer.noncurrent,
        });
        let due_ms = self.lifecycle.due_ms(key, size, version, place);
        let (confirmed_ms, marker_due_ms) = match (newer, version.etag) {
            (Some(_), _) => (due_ms, u64::MAX),
            (None, Some(_)) => (due_ms.min(self.marker_due_ms), u64::MAX),
            (None, None) => (self.marker_due_ms, due_ms),
        };
        self.next_due_ms = self.next_due_ms.min(confirmed_ms);
        self.marker_due_ms = marker_due_ms;
    }

    /// Returns whether the upload is to be aborted.
    pub(super) fn upload(&mut self, key: &[u8], upload: UploadId, created_ms: u64) -> bool {
        self.next_due_ms = self.next_due_ms.min(self.lifecycle.upload_due_ms(key, created_ms));
        let is_due =
            |rule: &&Rule| rule.abort_due(key).is_some_and(|due| self.is_due(due, created_ms));
        let Some(rule) = self.lifecycle.rules.iter().find(is_due) else { return false };
        self.due.push(Planned {
            key: key.to_vec(),
            size: 0,
            rule: rule.id.clone(),
            action: Action::AbortUpload(upload),
        });
        true
    }

    fn is_due(&self, due: Due, since_ms: u64) -> bool {
        self.time.is_due(due, since_ms, self.lifecycle.day_ms)
    }

    fn current(&self, rules: &[&Rule], version: Scanned) -> Option<(String, Action)> {
        let since_ms = version.modified_ms;
        let is_due = |due: Due| self.is_due(due, since_ms);
        let expiring = rules.iter().find(|rule| rule.expiration.is_some_and(is_due));
        if version.etag.is_none() {
            let rule = expiring
                .or_else(|| rules.iter().find(|rule| rule.expired_markers == Some(true)))?;
            return Some((rule.id.clone(), Action::RemoveMarker(version)));
        }
        match expiring {
            Some(rule) => Some((rule.id.clone(), Action::Expire(version))),
            None => transition(rules, |rule| &rule.transitions, is_due, version),
        }
    }

    fn noncurrent(
        &self,
        rules: &[&Rule],
        newer: &Newer,
        target: Scanned,
    ) -> Option<(String, Action)> {
        let is_due = |Noncurrent { days, keep }| {
            newer.noncurrent >= keep.unwrap_or(0)
                && days.is_none_or(|days| self.is_due(Due::Days(days), newer.replaced_ms))
        };
        let is_locked = target
            .attributes
            .is_locked(LockCheck { now_ms: self.time.passed_ms, bypass_governance: false });
        match rules.iter().find(|rule| !is_locked && rule.noncurrent_expiration.is_some_and(is_due))
        {
            Some(rule) => {
                let keep = rule.noncurrent_expiration?.keep.unwrap_or(0);
                Some((
                    rule.id.clone(),
                    Action::ExpireNoncurrent { target, newer: newer.kept, keep },
                ))
            }
            None => transition(rules, |rule| &rule.noncurrent_transitions, is_due, target),
        }
    }
}

/// The due transition to the coldest class, unless the object is at least as cold.
fn transition<T: Copy>(
    rules: &[&Rule],
    steps: fn(&Rule) -> &Vec<(T, String)>,
    is_due: impl Fn(T) -> bool,
    version: Scanned,
) -> Option<(String, Action)> {
    let rank = |class: &str| TRANSITION_CLASSES.iter().position(|known| *known == class);
    let all = rules.iter().flat_map(|&rule| steps(rule).iter().map(move |step| (rule, step)));
    let (rule, (_, class)) =
        all.filter(|(_, step)| is_due(step.0)).max_by_key(|(_, step)| rank(&step.1))?;
    (version.etag.is_some() && rank(class) > rank(version.attributes.storage_class()))
        .then(|| (rule.id.clone(), Action::Transition(version, class.clone())))
}
