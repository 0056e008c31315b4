//! Makes a secondary the primary.

use super::connection::Connection;
use super::follower::Purpose;
use super::handle::Sites;
use super::outcome::unknown;
use super::protocol::Query;
use super::state::{NO_CONTACT, Pairing, is_stale_fence};
use crate::notify::printable;
use anyhow::{Context as _, Result, anyhow, ensure};
use ashlar_api::ApiError;
use ashlar_api::sites::Promotion;
use ashlar_types::bug;
use std::time::Duration;

const HANDOVER_TIMEOUT: Duration = Duration::from_secs(45);
const HANDOVER_FAILED: &str = "this site was not promoted, and it is unknown whether the other has stepped down; repeat the \
    command, or pass --force to discard its last configuration changes";
const PROMOTION_FAILED: &str = "it is unknown whether this site was promoted; repeat the command";
const EITHER_IS_NEWER: &str = "this site was restored from a time when the sites had no contact, so either may have the newer \
    configuration; to use the other's, promote that site, or pass --force to keep this one's";
const INCOMPLETE: &str = "this site has never had a complete copy of the configuration; to use it on its own, run \
    `ashlar site unpair --force`";

impl Sites {
    /// If the other site answers, its last changes are copied first. Only `force` overrides a failure of that.
    pub async fn promote(&self, force: bool) -> Result<Promotion> {
        let mut own = Pairing::load(self.auth()).await?;
        let contact = Box::pin(async {
            let connection = self.connect().await?;
            let (peer, _) = connection.progress(&own).await?;
            anyhow::Ok((connection, peer))
        });
        let (mut promotion, mut peer_term) = (Promotion::default(), 0);
        let handover = match contact.await {
            Ok((connection, peer)) => {
                (own, peer_term) = (own.observe(self.auth(), &peer).await?, peer.term);
                let handover = match own.is_primary() {
                    true => Ok(()),
                    false => self.take_over_in_time(&connection).await,
                };
                match handover {
                    Err(error) if !force => return Err(failed(error, HANDOVER_FAILED)),
                    handover => handover,
                }
            }
            Err(error) => Err(error),
        };
        promotion.handover_error = handover.err().map(|error| printable(&format!("{error:#}")));
        // The other site may have been promoted without this one's knowledge, and the latest promotion must win.
        let overrules = own.is_primary() && force && promotion.handover_error.is_some();
        promotion.was_primary = own.is_primary() && !overrules;
        if !promotion.was_primary {
            let stored = Pairing::load(self.auth()).await;
            promotion.synced_ms = stored.map_err(|it| failed(it, PROMOTION_FAILED))?.synced_ms();
            let seen = own.state.term;
            // A site that has stepped down may not have heard of the term that followed.
            let has_stepped_down = own.state.was_primary && !own.state.is_restored;
            let may_be_behind = has_stepped_down && promotion.handover_error.is_some();
            peer_term = peer_term.max(seen + u64::from(overrules || may_be_behind));
            let revision = || self.auth().last_known().revision();
            let (now_ms, error) = (self.host().clock.wall_ms(), promotion.handover_error.as_ref());
            let update = own.update(self.auth(), |stored| {
                promote(stored, seen, peer_term, revision())?;
                stored.state.failure = error.map(|text| (now_ms, format!("{NO_CONTACT}: {text}")));
                Ok(())
            });
            own = update.await.map_err(|it| failed(it, PROMOTION_FAILED))?;
            tracing::warn!(term = own.state.term, "this site is now the primary");
        }
        promotion.term = own.state.term;
        Ok(promotion)
    }

    async fn take_over_in_time(&self, connection: &Connection<'_>) -> Result<()> {
        let taking =
            self.host().clock.timeout(HANDOVER_TIMEOUT, Box::pin(self.take_over(connection)));
        let late = |_| anyhow!("the handover took more than {} s", HANDOVER_TIMEOUT.as_secs());
        taking.await.map_err(late)?
    }

    /// Copies the configuration, makes it read-only at the other site, and copies the rest.
    async fn take_over(&self, connection: &Connection<'_>) -> Result<()> {
        loop {
            let own = Pairing::load(self.auth()).await?;
            let (peer, _) = connection.progress(&own).await?;
            let is_ahead = !peer.is_primary && own.sender(self.auth()).recency() >= peer.recency();
            if own.is_primary() || is_ahead {
                return Ok(());
            }
            ensure!(
                peer.is_primary || !(own.state.is_restored && own.state.was_primary),
                ApiError::conflict(EITHER_IS_NEWER)
            );
            match self.follow(connection, own, &peer, Purpose::Handover).await {
                Ok(()) if !peer.is_primary => return Ok(()),
                Ok(()) => {
                    let own = Pairing::load(self.auth()).await?;
                    let asking = connection.ask(&own, Query::HandOver);
                    asking.await.context("cannot ask the primary to step down")?;
                    if bug!("handover-without-last-changes") {
                        return Ok(());
                    }
                }
                // The worker has started a round of its own. It starts none once the other site has stepped down.
                Err(error) if is_stale_fence(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// The other site may have stepped down before any failure, except an explicit refusal.
fn failed(error: anyhow::Error, advice: &'static str) -> anyhow::Error {
    let is_refusal = error.downcast_ref::<ApiError>().is_some_and(|it| it.status == 409);
    if is_refusal { error } else { unknown(error, advice) }
}

/// `seen` is the term in which the promotion was decided.
fn promote(stored: &mut Pairing, seen: u64, peer_term: u64, revision: u64) -> Result<()> {
    // The other site would follow it, and lose its identities.
    ensure!(stored.state.is_complete, ApiError::conflict(INCOMPLETE));
    if !stored.is_primary() || stored.state.term == seen {
        stored.promote(peer_term, revision);
    }
    Ok(())
}
