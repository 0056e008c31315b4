//! Keeps one answer for each led range until the range changes, so that reports do not read idle ranges.

use anyhow::Result;
use ashlar_control::worker::leading::Leading;
use ashlar_types::RangeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// A replica's applied index and state hash.
type Applied = (u64, u128);

#[derive(Debug, Default)]
pub(crate) struct AnswerCache<T>(Mutex<BTreeMap<RangeId, (Applied, T)>>);

impl<T: Clone> AnswerCache<T> {
    /// Awaits `read` unless the range is unchanged since the last call.
    pub(crate) async fn get(
        &self,
        leading: &Leading,
        range: RangeId,
        read: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let applied = leading.meta.status_of(range).and_then(|status| status.state_hash);
        let kept = self.0.lock().get(&range).filter(|kept| Some(kept.0) == applied).cloned();
        if let Some((_, answer)) = kept {
            return Ok(answer);
        }
        let answer = read.await?;
        if let Some(applied) = applied {
            self.0.lock().insert(range, (applied, answer.clone()));
        }
        Ok(answer)
    }

    /// Drops the answers of ranges that this node no longer leads.
    pub(crate) fn prune(&self, leading: &Leading) {
        self.0.lock().retain(|range, _| leading.meta.leads(*range));
    }
}
