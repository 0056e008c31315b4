//! Bounds the memory and the work that callers of the admin API can cause.

use ashlar_api::{ApiError, Scope, Spec, history, lifecycle, quotas, search, session, usage};
use ashlar_host::KeyedSemaphore;
use ashlar_s3::access::Caller;
use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const BODY_BYTES_MAX: usize = 1 << 20;
/// Every connection may buffer this much. Only [`LARGE_BODIES_MAX`] may receive more at once.
const SMALL_BODY_BYTES: usize = 64 << 10;
const LARGE_BODIES_MAX: usize = 32;
const CALLS_PER_ACCOUNT: usize = 64;
/// These read a whole bucket, all of an account's buckets or many policies. An account runs one at a time.
const SCANS: [&str; 10] = [
    search::SEARCH.spec.path,
    history::DIFF.spec.path,
    history::LOG.spec.path,
    history::ACTIVITY.spec.path,
    history::PURGE_PAGE.spec.path,
    history::PLAN_RESTORE.spec.path,
    lifecycle::DRY_RUN.spec.path,
    usage::GET_USAGE.spec.path,
    quotas::GET_QUOTA.spec.path,
    session::LISTABLE_PREFIXES.spec.path,
];

pub(crate) struct Limits {
    large_bodies: Semaphore,
    calls: KeyedSemaphore,
    scans: KeyedSemaphore,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            large_bodies: Semaphore::new(LARGE_BODIES_MAX),
            calls: KeyedSemaphore::new(CALLS_PER_ACCOUNT),
            scans: KeyedSemaphore::new(1),
        }
    }
}

impl Limits {
    /// Reads a body, whose sender is not authenticated yet.
    pub(crate) async fn read(&self, body: Body) -> Result<Bytes, ApiError> {
        let (mut pieces, mut all, mut permit) = (body.into_data_stream(), Vec::new(), None);
        while let Some(piece) = pieces.next().await {
            let piece = piece.ok().filter(|piece| all.len() + piece.len() <= BODY_BYTES_MAX);
            let piece = piece.ok_or_else(|| {
                ApiError::invalid("the request body is incomplete or exceeds 1 MiB")
            })?;
            if permit.is_none() && all.len() + piece.len() > SMALL_BODY_BYTES {
                permit = self.large_bodies.acquire().await.ok();
            }
            all.extend_from_slice(&piece);
        }
        Ok(all.into())
    }

    /// Admits a call. Calls outlive their connections, so the limit on those is not enough. The operator is exempt.
    pub(crate) async fn admit(
        &self,
        caller: &Caller,
        spec: &Spec,
    ) -> Result<Vec<OwnedSemaphorePermit>, ApiError> {
        if matches!(spec.scope, Scope::Cluster) || (caller.is_first_account() && caller.is_root()) {
            return Ok(Vec::new());
        }
        let account = &caller.account.id;
        let busy = |_| {
            ApiError::unavailable(format!(
                "the account has {CALLS_PER_ACCOUNT} admin requests in progress; retry later"
            ))
        };
        let mut permits = vec![self.calls.of(account).try_acquire_owned().map_err(busy)?];
        if SCANS.contains(&spec.path) {
            permits.extend(self.scans.of(account).acquire_owned().await.ok());
        }
        Ok(permits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt as _, stream};

    #[test]
    fn an_account_delays_only_its_own_calls() {
        let limits = Limits::default();
        let admit = |id: &str, spec: &Spec| {
            let mut caller = Caller::first_root();
            caller.account.id = id.to_owned();
            limits.admit(&caller, spec).now_or_never()
        };
        let (scan, other) = (&usage::GET_USAGE.spec, &ashlar_api::iam::LIST_USERS.spec);
        let _scanning = admit("a", scan).unwrap().unwrap();
        assert!(admit("a", scan).is_none());
        let held: Vec<_> = (0..100).filter_map(|_| admit("a", other)?.ok()).collect();
        assert_eq!(held.len(), CALLS_PER_ACCOUNT - 1);
        assert!(admit("b", scan).unwrap().is_ok());
    }

    #[test]
    fn stalled_large_bodies_do_not_delay_small_ones() {
        let limits = Limits::default();
        let stall = |_| {
            let start = stream::iter([std::io::Result::Ok(vec![0_u8; SMALL_BODY_BYTES + 1])]);
            let mut reading =
                Box::pin(limits.read(Body::from_stream(start.chain(stream::pending()))));
            assert!(reading.as_mut().now_or_never().is_none());
            reading
        };
        let stalled: Vec<_> = (0..LARGE_BODIES_MAX).map(stall).collect();
        let read =
            |bytes| limits.read(vec![0_u8; bytes].into()).now_or_never().map(|body| body.is_ok());
        assert_eq!([SMALL_BODY_BYTES, BODY_BYTES_MAX].map(read), [Some(true), None]);
        drop(stalled);
        assert_eq!([BODY_BYTES_MAX, BODY_BYTES_MAX + 1].map(read), [Some(true), Some(false)]);
    }
}
