//! Which copies on a disk the leaders rely on. One request of a session renews all its claims.

use super::protocol::{Batch, RENEW_AFTER_MAX};
use ashlar_host::Monotonic;
use ashlar_meta::archive::Stream;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Allows for a renewal that is delayed.
const GRACE: Duration = Duration::from_secs(5);
/// Longer than the interval at which a leader probes a copy that it has not claimed.
pub(super) const UNUSED_AFTER: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Claims(BTreeMap<u64, Session>);

#[derive(Default)]
struct Session {
    expires: Monotonic,
    streams: BTreeSet<Stream>,
    /// False for a new session, and after damage that the leader has not been notified of.
    is_informed: bool,
}

impl Claims {
    /// Returns whether the leader must probe all its copies again.
    pub(super) fn renew(&mut self, batch: &Batch, now: Monotonic) -> bool {
        let session = self.0.entry(batch.session).or_default();
        session.expires = now + batch.renew_after.min(RENEW_AFTER_MAX) + GRACE;
        for stream in &batch.released {
            session.streams.remove(stream);
        }
        session.streams.extend(batch.items.iter().map(|(stream, _)| *stream));
        !std::mem::replace(&mut session.is_informed, true)
    }

    /// Notifies every leader, because whatever damaged one copy may have damaged others.
    pub(super) fn report_damage(&mut self) {
        self.0.values_mut().for_each(|session| session.is_informed = false);
    }

    pub(super) fn expire(&mut self, now: Monotonic) {
        self.0.retain(|_, session| now < session.expires);
    }

    pub(super) fn contains(&self, stream: Stream) -> bool {
        self.0.values().any(|session| session.streams.contains(&stream))
    }
}
