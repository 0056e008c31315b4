//! What a cluster stores about its pairing, and the rule by which a primary yields.

use anyhow::{Context as _, Result, ensure};
use ashlar_api::sites::Conflict;
use ashlar_auth::{Auth, Directory};
use ashlar_client::Failure;
use ashlar_types::identity::Entity;
use ashlar_types::site::{Site, SiteRole};
use ashlar_types::{RootRefusal, bug};
use serde::{Deserialize, Serialize};

/// The length of each list in the state.
pub(super) const LIST_MAX: usize = 100;
/// How long the loss of a site's events is reported after the pairing with it has ended.
const ABANDONED_SHOWN_MS: u64 = 24 * 3_600_000;
/// Starts the stored text of a failure to reach the other site.
pub(super) const NO_CONTACT: &str = "no contact with the other site";
pub(super) const NOT_PAIRED: &str = "this cluster is not paired; see `ashlar site pair`";

/// The site entity with its decoded state.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Pairing {
    pub(super) site: Site,
    pub(super) state: State,
}

/// [`Site::state`], as JSON.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct State {
    /// Random, and the same in both sites.
    pub(super) id: String,
    pub(super) peer_cluster: String,
    pub(super) term: u64,
    /// `false` until a new secondary has copied everything once.
    pub(super) is_complete: bool,
    /// The revision of the primary's journal that a secondary has applied in this term.
    pub(super) applied: Option<u64>,
    /// The value of `applied` when this site was promoted.
    pub(super) taken_over: Option<u64>,
    /// The revision of the local journal from which its changes are its own, and not copies.
    pub(super) primary_since: u64,
    /// It has yielded, and has not yet listed its unsent changes.
    pub(super) was_primary: bool,
    /// The highest term of the other site that it has yielded to.
    pub(super) peer_term: u64,
    /// The local [`Directory::restore_epoch`] when it was last looked at.
    pub(super) restore_epoch: u64,
    /// Its configuration comes from a backup, and has been neither replaced nor chosen by a promotion.
    pub(super) is_restored: bool,
    /// The other site's [`Directory::restore_epoch`] when all objects were last queued for it.
    pub(super) peer_restore_epoch: u64,
    /// The accounts that the primary has deleted, and that still own buckets here.
    pub(super) kept_accounts: Vec<String>,
    /// Since when the worker fails, and why.
    pub(super) failure: Option<(u64, String)>,
    /// A primary keeps a copy of the secondary's.
    pub(super) conflicts: Vec<Conflict>,
    pub(super) discarded: Vec<String>,
    pub(super) discarded_ms: u64,
    /// When a pairing was ended without contact. A new pairing inherits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) abandoned_ms: Option<u64>,
    /// The buckets of an ended pairing are unlinked, and the state is kept only for `abandoned_ms`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_unlinked: bool,
}

impl State {
    /// See [`super::Sites::event_loss_ms`].
    pub(super) fn event_loss_ms(&self, now_ms: u64) -> Option<u64> {
        let is_recent = |time_ms: &u64| now_ms.abs_diff(*time_ms) < ABANDONED_SHOWN_MS;
        let outage = self.failure.as_ref().filter(|(_, text)| text.starts_with(NO_CONTACT));
        outage.map(|(since_ms, _)| *since_ms).max(self.abandoned_ms.filter(is_recent))
    }
}

/// What each message tells about its sender.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Sender {
    pub(super) pairing: String,
    pub(super) cluster: String,
    pub(super) is_primary: bool,
    pub(super) term: u64,
    pub(super) applied: Option<u64>,
    pub(super) taken_over: Option<u64>,
    pub(super) restore_epoch: u64,
    pub(super) is_complete: bool,
    pub(super) is_restored: bool,
    pub(super) was_primary: bool,
}

impl Sender {
    /// Of two secondaries, the greater has the newer configuration.
    pub(super) fn recency(&self) -> impl Ord + use<> {
        (self.is_complete, !self.is_restored, self.term, self.was_primary)
    }
}

impl Pairing {
    /// Also one that has ended.
    pub(super) fn stored(directory: &Directory) -> Result<Option<Self>> {
        directory.get::<Site>(Site::ID).cloned().map(Self::decode).transpose()
    }

    /// Fails unless the cluster is paired.
    pub(crate) fn of(directory: &Directory) -> Result<Self> {
        Self::stored(directory)?.filter(Self::is_paired).context(NOT_PAIRED)
    }

    /// Like [`Self::of`], but linearizable. A restored primary steps down here, or the other site would copy its old configuration.
    pub(super) async fn load(auth: &Auth) -> Result<Self> {
        let stored = Box::pin(auth.client().site()).await?.map(Self::decode).transpose()?;
        let own = stored.filter(Self::is_paired).context(NOT_PAIRED)?;
        if auth.directory().await?.restore_epoch() == own.state.restore_epoch {
            return Ok(own);
        }
        own.update(auth, |stored| {
            let epoch = auth.last_known().restore_epoch();
            if stored.state.restore_epoch != epoch {
                // Without contact at the time of the backup, it may have changes that the other site never got.
                let may_be_ahead = stored.is_primary() && stored.state.failure.is_some();
                stored.change_role(SiteRole::Secondary);
                let state = &mut stored.state;
                (state.restore_epoch, state.is_restored, state.was_primary) =
                    (epoch, true, may_be_ahead);
            }
            Ok(())
        })
        .await
    }

    fn decode(site: Site) -> Result<Self> {
        let state = serde_json::from_slice(&site.state).context("the site's state is damaged")?;
        Ok(Self { site, state })
    }

    pub(super) fn entity(&self) -> Result<Entity> {
        let mut site = self.site.clone();
        (site.id, site.state) = (Site::ID.to_owned(), serde_json::to_vec(&self.state)?);
        Ok(site.into())
    }

    pub(crate) fn id(&self) -> &str {
        &self.state.id
    }

    pub(super) fn is_paired(&self) -> bool {
        self.site.role != SiteRole::Unpaired
    }

    pub(super) fn is_primary(&self) -> bool {
        self.site.role == SiteRole::Primary
    }

    pub(super) fn synced_ms(&self) -> Option<u64> {
        Some(self.site.synced_ms).filter(|time| *time > 0 && !self.is_primary())
    }

    pub(super) fn sender(&self, auth: &Auth) -> Sender {
        Sender {
            pairing: self.state.id.clone(),
            cluster: own_cluster(auth),
            is_primary: self.is_primary(),
            term: self.state.term,
            applied: self.state.applied,
            taken_over: self.state.taken_over,
            restore_epoch: self.state.restore_epoch,
            is_complete: self.state.is_complete,
            is_restored: self.state.is_restored,
            was_primary: self.state.was_primary,
        }
    }

    /// Both sites have the same key, so a URL that leads back to this cluster would otherwise work.
    pub(super) fn check_peer(&self, peer: &Sender) -> Result<()> {
        ensure!(
            (&peer.pairing, &peer.cluster) == (&self.state.id, &self.state.peer_cluster),
            "the URL leads to the cluster {}, which is not the other site; repeat `ashlar site pair` on the primary with the right URLs",
            peer.cluster
        );
        Ok(())
    }

    /// Changes the stored pairing, unless it has ended or was replaced.
    pub(super) async fn update(
        &self,
        auth: &Auth,
        change: impl Fn(&mut Self) -> Result<()> + Sync,
    ) -> Result<Self> {
        let update = auth.update(|directory, changes| {
            let old = Self::of(directory)?;
            ensure!(old.id() == self.id(), "the pairing was replaced");
            let mut new = old.clone();
            change(&mut new)?;
            if new != old {
                changes.put(new.entity()?);
            }
            Ok(new)
        });
        Box::pin(update).await
    }

    /// Like [`Self::update`], but only if the fence is still that of `self`.
    pub(super) async fn update_fenced(
        &self,
        auth: &Auth,
        change: impl Fn(&mut Self) + Sync,
    ) -> Result<Self> {
        self.update(auth, |stored| {
            ensure!(stored.site.fence == self.site.fence, Failure::Root(RootRefusal::StaleFence));
            change(stored);
            Ok(())
        })
        .await
    }

    /// Becomes a secondary if the other site has a higher term.
    pub(super) async fn observe(self, auth: &Auth, peer: &Sender) -> Result<Self> {
        let cluster = own_cluster(auth);
        if !self.must_yield(&cluster, peer) || bug!("old-primary-stays") {
            return Ok(self);
        }
        tracing::warn!(term = peer.term, "the other site was promoted; becoming the secondary");
        self.update(auth, |stored| {
            if stored.must_yield(&cluster, peer) {
                stored.step_down();
                stored.state.peer_term = peer.term;
            }
            Ok(())
        })
        .await
    }

    /// Promotions without contact can give both sites the same term.
    fn must_yield(&self, cluster: &str, peer: &Sender) -> bool {
        let wins_tie = peer.is_primary && peer.cluster.as_str() > cluster;
        self.is_primary() && (peer.term, wins_tie) > (self.state.term, false)
    }

    pub(super) fn step_down(&mut self) {
        self.change_role(SiteRole::Secondary);
        self.state.was_primary = true;
    }

    pub(super) fn promote(&mut self, peer_term: u64, revision: u64) {
        if !self.is_primary() && !self.state.was_primary {
            self.state.primary_since = revision;
        }
        if !self.is_primary() {
            self.state.taken_over = self.state.applied;
        }
        self.change_role(SiteRole::Primary);
        let state = &mut self.state;
        state.term = state.term.max(state.peer_term).max(peer_term) + 1;
        (state.was_primary, state.is_restored) = (false, false);
    }

    pub(super) fn change_role(&mut self, role: SiteRole) {
        (self.site.role, self.site.fence, self.site.synced_ms) = (role, self.site.fence + 1, 0);
        (self.state.applied, self.state.failure) = (None, None);
        self.state.conflicts.clear();
        self.state.kept_accounts.clear();
    }
}

/// Whether a round has ended because another has started, or the role has changed.
pub(super) fn is_stale_fence(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Failure::Root(RootRefusal::StaleFence)))
}

pub(super) fn own_cluster(auth: &Auth) -> String {
    auth.client().map().cluster.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn primary(term: u64) -> Pairing {
        let mut pairing = Pairing::default();
        (pairing.site.role, pairing.state.term) = (SiteRole::Primary, term);
        pairing
    }

    #[test]
    fn a_repeated_promotion_keeps_the_revision_that_was_taken_over() {
        let mut pairing = primary(1);
        (pairing.site.role, pairing.state.applied) = (SiteRole::Secondary, Some(5));
        pairing.promote(1, 8);
        pairing.promote(3, 9);
        assert_eq!((pairing.state.term, pairing.state.taken_over), (4, Some(5)));
    }

    #[test]
    fn only_a_failure_without_contact_counts_as_a_loss_of_events() {
        for (text, expected) in [
            ("no contact with the other site: timeout", Some(5)),
            ("the secondary reports: no contact with the other site: timeout", None),
        ] {
            let state = State { failure: Some((5, text.to_owned())), ..State::default() };
            assert_eq!(state.event_loss_ms(2 * ABANDONED_SHOWN_MS), expected);
        }
    }

    #[test]
    fn exactly_one_of_two_primaries_yields() {
        let sender = |cluster: &str, term| Sender {
            cluster: cluster.to_owned(),
            is_primary: true,
            term,
            ..Sender::default()
        };
        for (terms, expected) in
            [([1, 2], [true, false]), ([3, 2], [false, true]), ([2, 2], [true, false])]
        {
            let yields = [
                primary(terms[0]).must_yield("a", &sender("b", terms[1])),
                primary(terms[1]).must_yield("b", &sender("a", terms[0])),
            ];
            assert_eq!(yields, expected, "{terms:?}");
        }
        assert!(!primary(1).must_yield("a", &Sender { is_primary: false, ..sender("b", 1) }));
    }

    #[test]
    fn a_restored_or_incomplete_configuration_is_never_the_newer() {
        let follower = Sender { is_complete: true, term: 2, ..Sender::default() };
        let order = [
            Sender { is_complete: false, term: 9, ..follower.clone() },
            Sender { is_restored: true, term: 9, ..follower.clone() },
            Sender { was_primary: true, term: 1, ..follower.clone() },
            follower.clone(),
            Sender { was_primary: true, ..follower },
        ];
        assert!(order.is_sorted_by(|one, next| one.recency() < next.recency()));
    }

    #[test]
    fn the_first_format_of_the_state_is_read() {
        let mut site = Site::default();
        site.state = br#"{"id":"7","peer_cluster":"c","term":2,"is_complete":true,"applied":5,"taken_over":4,
            "primary_since":1,
            "was_primary":true,"peer_term":1,"restore_epoch":2,"is_restored":true,
            "peer_restore_epoch":3,"kept_accounts":["1"],"failure":[6,"down"],
            "conflicts":[{"bucket":"b","problem":"p","since_ms":8}],"discarded":["d"],"discarded_ms":9}"#
            .to_vec();
        let expected: serde_json::Value = serde_json::from_slice(&site.state).unwrap();
        assert_eq!(serde_json::to_value(Pairing::decode(site).unwrap().state).unwrap(), expected);
    }
}
