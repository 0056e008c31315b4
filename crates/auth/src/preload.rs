//! Fetches what a gateway needs from the root before a request asks for it, so that it can serve during a root outage.

use crate::{Auth, Freshness};
use ashlar_client::{Failure, PreloadCursor};
use ashlar_host::Backoff;
use std::time::Duration;

/// The time between two pages of buckets. It bounds the rate at which a gateway fetches settings.
const PAGE_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Auth {
    /// Keeps a session open, and buckets and their settings cached, until dropped.
    pub async fn preload(self) {
        let (mut cursor, mut pause) = (PreloadCursor::default(), RETRY_PAUSE);
        let mut backoff = Backoff::new(2 * RETRY_PAUSE, PAGE_INTERVAL);
        loop {
            self.host().clock.sleep(pause).await;
            if self.freshness() != Freshness::Leased {
                continue;
            }
            pause = match Box::pin(self.preload_page(&mut cursor)).await {
                Ok(()) => PAGE_INTERVAL,
                Err(error) => {
                    tracing::debug!(%error, "cannot preload buckets");
                    pause.max(backoff.fail())
                }
            };
        }
    }

    async fn preload_page(&self, cursor: &mut PreloadCursor) -> Result<(), Failure> {
        for bucket in self.client().preload(cursor).await? {
            if self.0.local.read().settings.is_nearly_full() {
                break;
            }
            match self.bucket_settings(&bucket).await {
                // The root refuses if the bucket has just been deleted.
                Ok(_) | Err(Failure::Root(_)) => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }
}
