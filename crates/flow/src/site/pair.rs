//! Starts and ends a pairing.

use super::connection::Connection;
use super::handle::Sites;
use super::journal;
use super::outcome::{may_be_applied, unknown};
use super::protocol::{Invitation, Query};
use super::state::{Pairing, Sender, own_cluster};
use crate::notify::{CA_BYTES_MAX, Secrets, TEXT_BYTES_MAX, binding};
use crate::replicate::{Store, StoreError, is_confidential};
use anyhow::{Context as _, Result, bail, ensure};
use ashlar_api::sites::Pair;
use ashlar_auth::Directory;
use ashlar_s3::SecretKey;
use ashlar_types::REPLICATION_VERSIONS;
use ashlar_types::identity::{EntityKind, FIRST_ACCOUNT};
use ashlar_types::notification::Target;
use ashlar_types::site::{Site, SiteRole};
use std::sync::Arc;

impl Sites {
    /// Makes the cluster in `request` the secondary, or replaces the URLs and the key of the existing pairing.
    pub async fn pair(&self, request: &Pair) -> Result<()> {
        let auth = self.auth();
        self.client().await_versions(REPLICATION_VERSIONS).await?;
        let old = self.stored().await?;
        let mut own = old.clone().filter(Pairing::is_paired).unwrap_or_else(|| {
            let mut new = Pairing::default();
            (new.site.role, new.state.term, new.state.is_complete) = (SiteRole::Primary, 1, true);
            new.state.id = format!("{:032x}", self.host().random.next_u128());
            new
        });
        ensure!(own.is_primary(), "this is the secondary site; run the command on the primary");
        let invitation = self.invitation(request, own.state.peer_cluster.is_empty()).await?;
        let root = Invitation {
            url: request.url.clone(),
            access_key: request.access_key.clone(),
            secret_key: request
                .secret_key
                .clone()
                .context("the other cluster's secret key is missing")?
                .0,
            ..invitation.clone()
        };
        let connection = Connection { auth, store: Arc::new(self.open(&root)?) };
        let urls = [&connection.store.target.endpoint, &self.open(&invitation)?.target.endpoint];
        ensure!(urls[0] != urls[1], "the two sites need different URLs");
        ensure!(
            request.allow_http || urls.iter().all(|url| is_confidential(url)),
            "secret keys and decrypted objects travel between the sites, so both URLs need https; on a network that is encrypted otherwise, pass --allow-http"
        );
        let query = Query::Pair(Box::new(invitation.clone()));
        let sender =
            Sender { restore_epoch: auth.last_known().restore_epoch(), ..own.sender(auth) };
        let (peer, _) = match connection.exchange(sender, query).await {
            Err(error) if may_be_applied(&error) => {
                let advice =
                    "it is unknown whether the other cluster is paired; repeat the command";
                return Err(unknown(error, advice));
            }
            result => result?,
        };
        if invitation.is_new {
            (own.state.peer_cluster, own.state.peer_restore_epoch) =
                (peer.cluster, peer.restore_epoch);
        }
        let address = Invitation { url: request.url.clone(), ..invitation };
        let stored = self.store(old.as_ref(), own, &address).await;
        let own = stored.map_err(|error| {
            unknown(
                error,
                "the other cluster is paired, but this one may not be; repeat the command",
            )
        })?;
        let probe = Box::pin(async { self.connect().await?.ask(&own, Query::Probe).await }).await;
        let advice =
            "the pairing is stored, but does not work; check --own-url, and repeat the command";
        probe.map(drop).map_err(|error| unknown(error, advice))
    }

    async fn invitation(&self, request: &Pair, is_new: bool) -> Result<Invitation> {
        let (auth, ca_bytes) = (self.auth(), request.ca_pem.as_ref().map_or(0, String::len));
        ensure!(ca_bytes <= CA_BYTES_MAX, "the CA file has more than {CA_BYTES_MAX} bytes");
        let texts = [&request.url, &request.own_url, &request.access_key];
        ensure!(
            texts.iter().all(|text| (1..=TEXT_BYTES_MAX).contains(&text.len())),
            "both URLs and the access key must have 1 to {TEXT_BYTES_MAX} bytes"
        );
        let directory = auth.directory().await?;
        ensure!(!directory.is_paused(), "run `ashlar cluster confirm-restore` first");
        Ok(Invitation {
            is_new,
            url: request.own_url.clone(),
            access_key: auth.new_id(EntityKind::Site),
            secret_key: auth.new_secret().expose().to_owned(),
            ca_pem: request.ca_pem.clone(),
            bandwidth: request.bandwidth_bytes_per_second,
            region: self.replicator.targets.region().to_owned(),
            has_encryption: directory.keyring().is_some_and(|keyring| keyring.exported),
        })
    }

    pub(super) async fn accept_invitation(
        &self,
        sender: &Sender,
        invitation: &Invitation,
    ) -> Result<Pairing> {
        let (auth, region) = (self.auth(), self.replicator.targets.region());
        ensure!(sender.cluster != own_cluster(auth), "the URL leads to this cluster itself");
        ensure!(
            invitation.region == region,
            "its region is {region}; applications can fail over only if s3.region is the same in both sites"
        );
        self.client().await_versions(REPLICATION_VERSIONS).await?;
        let old = self.stored().await?;
        let own = match old.clone().filter(Pairing::is_paired) {
            Some(own) if own.id() == sender.pairing => own,
            Some(own) if own.state.peer_cluster != sender.cluster => {
                bail!("it is paired with another cluster; run `ashlar site unpair` there")
            }
            _ if !invitation.is_new => bail!(
                "it is not the other site of this pair; to replace that site, run `ashlar site unpair` first"
            ),
            _ => {
                self.check_empty().await?;
                let mut new = Pairing::default();
                (new.site.role, new.state.term) = (SiteRole::Secondary, sender.term);
                (new.state.id, new.state.peer_cluster) =
                    (sender.pairing.clone(), sender.cluster.clone());
                new.state.peer_restore_epoch = sender.restore_epoch;
                new
            }
        };
        let is_exported = auth.directory().await?.keyring().is_some_and(|keyring| keyring.exported);
        ensure!(
            is_exported || !invitation.has_encryption,
            "it cannot store encrypted objects yet; run `ashlar master-key export FILE` there"
        );
        self.check_reachable(invitation).await?;
        self.store(old.as_ref(), own, invitation).await
    }

    /// Following the primary would remove whatever the cluster has.
    async fn check_empty(&self) -> Result<()> {
        const ADVICE: &str = "a new secondary must be empty, and the command must run on the cluster that has the data";
        if let Some(bucket) = self.client().buckets().await?.first() {
            bail!("it has the bucket {}; {ADVICE}", bucket.name);
        }
        let (_, entities, _) = journal::entities(self.client(), None).await?;
        let first = (EntityKind::Account, FIRST_ACCOUNT.to_owned());
        ensure!(
            entities.iter().all(|entity| entity.key() == first),
            "it has accounts, users, keys, policies or targets; {ADVICE}"
        );
        Ok(())
    }

    /// The primary does not know the new key yet, so its refusal shows that the URL works.
    async fn check_reachable(&self, invitation: &Invitation) -> Result<()> {
        let connection = Connection { auth: self.auth(), store: Arc::new(self.open(invitation)?) };
        let Err(error) = connection.exchange(Sender::default(), Query::Progress).await else {
            return Ok(());
        };
        match error.downcast_ref::<StoreError>() {
            Some(refusal) if refusal.has_code("InvalidAccessKeyId") => Ok(()),
            _ => Err(error.context("it cannot reach this cluster at --own-url")),
        }
    }

    async fn stored(&self) -> Result<Option<Pairing>> {
        Box::pin(self.auth().update(|directory, _| Pairing::stored(directory))).await
    }

    fn open(&self, address: &Invitation) -> Result<Store> {
        let (mut target, name) = (Target::default(), Site::target());
        (target.id, target.account, target.name) = (name.to_string(), name.account, name.name);
        (target.ca_pem, target.is_operator_target) = (address.ca_pem.clone(), true);
        self.replicator.targets.new_store(target, &secrets(address))
    }

    /// Stores the key and the other site's address. `new` replaces `old`, unless that is the same pairing.
    async fn store(
        &self,
        old: Option<&Pairing>,
        new: Pairing,
        address: &Invitation,
    ) -> Result<Pairing> {
        let auth = self.auth();
        let secret = SecretKey::new(address.secret_key.clone());
        let key = auth.import_access_key(FIRST_ACCOUNT, None, &address.access_key, &secret).await?;
        let mut target = self.open(address)?.target;
        target.sealed_secrets =
            auth.seal(&binding(&target), &serde_json::to_vec(&secrets(address))?).await?;
        let id = |pairing: Option<&Pairing>| {
            pairing.filter(|it| it.is_paired()).map(|it| it.id().to_owned())
        };
        let update = auth.update(|directory, changes| {
            let stored = Pairing::stored(directory)?;
            ensure!(id(stored.as_ref()) == id(old), "the pairing was changed at the same time");
            let abandoned_ms = stored.as_ref().and_then(|it| it.state.abandoned_ms);
            let mut own =
                stored.filter(|it| it.is_paired() && it.id() == new.id()).unwrap_or_else(|| {
                    let mut new = new.clone();
                    // The entity may have been deleted, and no fence of an earlier pairing may match.
                    (new.site.fence, new.state.primary_since) =
                        (directory.revision(), directory.revision());
                    new.state.restore_epoch = directory.restore_epoch();
                    new.state.abandoned_ms = abandoned_ms;
                    new
                });
            own.site.key = Some(key.clone());
            changes.put(own.entity()?);
            changes.put(target.clone());
            Ok(own)
        });
        Box::pin(update).await
    }

    /// Ends the pairing, and returns whether the other site has ended it too.
    pub async fn unpair(&self) -> Result<bool> {
        let own = Pairing::load(self.auth()).await?;
        let asking = async {
            let connection = self.connect().await?;
            connection.progress(&own).await?;
            connection.ask(&own, Query::Unpair).await
        };
        let is_peer_unpaired = Box::pin(asking).await.is_ok();
        let advice = "the pairing may have ended in either site; repeat the command with --force";
        let ended = self.end_pairing(&own, is_peer_unpaired).await;
        ended.map(|()| is_peer_unpaired).map_err(|error| unknown(error, advice))
    }

    /// The worker then unlinks the buckets. Without contact, the other site's undelivered events count as lost.
    pub(super) async fn end_pairing(&self, own: &Pairing, has_contact: bool) -> Result<()> {
        let now_ms = self.host().clock.wall_ms();
        let update = self.auth().update(|directory, changes| {
            if let Some(mut stored) = Pairing::stored(directory)?.filter(|it| it.id() == own.id()) {
                stored.change_role(SiteRole::Unpaired);
                stored.site.key = None;
                if !has_contact && has_notification_targets(directory) {
                    stored.state.abandoned_ms = Some(now_ms);
                }
                changes.put(stored.entity()?);
                changes.delete(EntityKind::Target, &Site::target().to_string());
            }
            Ok(())
        });
        Box::pin(update).await
    }
}

fn has_notification_targets(directory: &Directory) -> bool {
    directory.accounts().any(|owner| directory.list::<Target>(&owner.id).any(|it| !it.is_store()))
}

fn secrets(address: &Invitation) -> Secrets {
    Secrets {
        url: address.url.trim().to_owned(),
        password: Some(address.secret_key.clone()),
        signing_secret: None,
        access_key: Some(address.access_key.clone()),
        region: Some(address.region.clone()),
        bandwidth: address.bandwidth,
        client_cert_pem: None,
        client_key_pem: None,
    }
}
