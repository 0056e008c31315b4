//! The durable position of a range worker, from which it resumes after a restart or a change of leader.
//!
//! A cursor is only a starting point. It may be stale, missing, or outside the range after a split, so a worker that resumes
//! must visit the earlier keys afterwards. Each change is a log entry: a scan that finds no work must not move its cursor.

use crate::worker::leading::Leading;
use crate::worker::range_scope::LedRange;
use ashlar_host::Host;
use ashlar_types::cursor::{CURSOR_APPLY_VERSION, CursorId};
use ashlar_types::{
    Command, Outcome, RangeAnswer, RangeId, RangeOp, RangeQuery, Versioned, decode, encode,
};
use std::time::Duration;

const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// A worker's position in a range.
pub(crate) trait Cursor: Versioned {
    const ID: CursorId;
}

impl LedRange<'_> {
    /// The stored position, unless it cannot be read.
    pub(crate) async fn cursor<C: Cursor>(self) -> Option<C> {
        decode(&stored(self.leading, self.descriptor.id, C::ID).await?).ok()
    }

    /// Stores or removes the position, if that changes it and every replica supports cursors. A failure is only logged.
    pub(crate) async fn save_cursor<C: Cursor>(self, host: &Host, position: Option<C>) {
        let (meta, range) = (&self.leading.meta, self.descriptor.id);
        let position = position.as_ref().map(encode);
        if meta.apply_version(range).is_none_or(|version| version < CURSOR_APPLY_VERSION)
            || stored(self.leading, range, C::ID).await == position
        {
            return;
        }
        let command = Command { caller: None, op: RangeOp::SetCursor(C::ID, position) };
        let saving = Box::pin(self.execute(command));
        match host.clock.timeout(SAVE_TIMEOUT, saving).await {
            Ok(Ok(Outcome::Applied(_))) => {}
            result => tracing::debug!(%range, cursor = C::NAME, ?result, "cannot save a cursor"),
        }
    }
}

async fn stored(leading: &Leading, range: RangeId, id: CursorId) -> Option<Vec<u8>> {
    match leading.meta.peek(range, RangeQuery::Cursor(id)).await {
        Ok(RangeAnswer::Cursor(position)) => position,
        _ => None,
    }
}
