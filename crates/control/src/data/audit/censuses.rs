//! The censuses that this node keeps for running audits, and the limits on their memory.
//!
//! A census lists the shards of one disk. The audit marks the referenced ones, then sweeps the
//! rest.

use super::protocol::{AuditId, CensusReply, CensusRequest, CensusStep, Token};
use ashlar_host::{Host, Monotonic};
use ashlar_node::{Census, DataNode};
use ashlar_types::DiskId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A disk with more shards keeps only [`LARGE_MAX`] censuses.
const LARGE_SHARDS: u64 = 1_000_000;
const LARGE_MAX: usize = 2;
const SMALL_MAX: usize = 16;
/// A large census that was unused for this long gives way to a new one.
const EVICT_AFTER: Duration = Duration::from_secs(600);
const EXPIRE_AFTER: Duration = Duration::from_secs(6 * 3600);

#[derive(Default)]
pub(super) struct Censuses(Mutex<BTreeMap<(DiskId, AuditId), Entry>>);

#[derive(Clone)]
struct Entry {
    token: Token,
    /// Asynchronous, so that a hung disk blocks one thread at most.
    census: Arc<tokio::sync::Mutex<Census>>,
    shards: u64,
    used: Monotonic,
}

impl Censuses {
    pub(super) async fn serve(
        &self,
        host: &Host,
        data: Arc<DataNode>,
        request: CensusRequest,
    ) -> Result<CensusReply, String> {
        let CensusRequest { audit, disk, step } = request;
        let key = (disk, audit);
        match step {
            CensusStep::Open
                if !self.admit(key, Token(host.random.next_u64()), host.clock.now()) =>
            {
                return Ok(CensusReply::Busy);
            }
            CensusStep::Close => drop(self.0.lock().remove(&key)),
            CensusStep::Salvaging => {
                return Ok(CensusReply::Salvaging(data.is_salvaging(disk).await));
            }
            _ => {}
        }
        let entry = self.0.lock().get(&key).cloned();
        let Some(Entry { token, census, .. }) = entry else { return Ok(CensusReply::NotOpen) };
        let mut census = census.lock_owned().await;
        let work = move || (apply(&mut census, token, &data, step), census.shards());
        let (reply, shards) = host.tasks.run_at_disk(work).await;
        if let Some(entry) = self.0.lock().get_mut(&key) {
            (entry.shards, entry.used) = (shards, host.clock.now());
        }
        reply
    }

    /// Frees the censuses of abandoned audits.
    pub(super) fn expire(&self, now: Monotonic) {
        self.0.lock().retain(|_, entry| now - entry.used < EXPIRE_AFTER);
    }

    /// Creates the census unless it exists. Returns `false` if the disk is at its limit.
    fn admit(&self, key: (DiskId, AuditId), token: Token, now: Monotonic) -> bool {
        let mut all = self.0.lock();
        let others = all.iter().filter(|(other, _)| other.0 == key.0 && **other != key);
        let is_large = all.iter().any(|(any, entry)| any.0 == key.0 && entry.shards > LARGE_SHARDS);
        let mut others: Vec<_> = others.map(|(&other, entry)| (entry.used, other)).collect();
        others.sort_unstable();
        let excess =
            (others.len() + 1).saturating_sub(if is_large { LARGE_MAX } else { SMALL_MAX });
        for (used, other) in others.into_iter().take(excess) {
            if is_large && now - used < EVICT_AFTER {
                // It may have been admitted before the size of the disk was known.
                all.remove(&key);
                return false;
            }
            all.remove(&other);
        }
        all.entry(key).or_insert_with(|| Entry {
            token,
            census: Arc::new(Census::new(key.0).into()),
            shards: 0,
            used: now,
        });
        true
    }
}

fn apply(
    census: &mut Census,
    token: Token,
    data: &DataNode,
    step: CensusStep,
) -> Result<CensusReply, String> {
    if matches!(step, CensusStep::Open) {
        census.extend(data)?;
    }
    if !census.is_complete() {
        return Ok(CensusReply::NotOpen);
    }
    Ok(match step {
        CensusStep::Open => CensusReply::Open(token),
        CensusStep::Mark(shards) => {
            let (absent, damaged) = census.mark(data, &shards)?;
            CensusReply::Marked { token, absent, damaged }
        }
        CensusStep::Sweep { after } => {
            let (shards, next) = census.unmarked(data, after)?;
            CensusReply::Unmarked { token, shards, next }
        }
        CensusStep::Close | CensusStep::Salvaging => CensusReply::NotOpen,
        CensusStep::Corrupt(shards) => CensusReply::Corrupt(census.corrupt(data, shards)?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s5_concurrent_and_abandoned_audits_take_bounded_memory() {
        let (censuses, start) = (Censuses::default(), Monotonic::default());
        let admit = |audit, now| censuses.admit((DiskId(1), AuditId(audit)), Token(0), now);
        assert!((0..40).all(|audit| admit(audit, start)));
        assert_eq!(censuses.0.lock().len(), SMALL_MAX);
        censuses.expire(start + EXPIRE_AFTER);
        assert!(censuses.0.lock().is_empty());

        assert!(admit(1, start) && admit(2, start));
        censuses.0.lock().values_mut().for_each(|entry| entry.shards = LARGE_SHARDS + 1);
        assert!(!admit(3, start) && admit(2, start));
        assert!(admit(3, start + EVICT_AFTER));
        assert_eq!(censuses.0.lock().len(), LARGE_MAX);
    }
}
