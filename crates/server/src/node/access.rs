//! Runs the node's copy of the identities, reports its health and keeps `root.json` current.

use crate::api::services::Services;
use crate::config::NodeConfig;
use crate::identity::{NodeDir, RootKey};
use anyhow::{Context, Result};
use ashlar_admin::Readiness;
use ashlar_auth::{Auth, AuthConfig, Freshness};
use ashlar_control::worker::runner::Runner;
use ashlar_gateway::GatewayConfig;
use ashlar_s3::SecretKey;
use ashlar_types::identity::AccessKey;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) fn auth_config(config: &NodeConfig, root_key: &RootKey) -> AuthConfig {
    AuthConfig {
        owner: GatewayConfig::default().owner,
        access_key: root_key.access_key.clone(),
        secret_key: SecretKey::new(&root_key.secret_key),
        grace: Duration::from_secs(config.s3.identity_grace_seconds),
    }
}

pub(crate) fn start(runner: &mut Runner, services: &Services, dir: &Arc<NodeDir>) {
    let Services { auth, readiness, stored_root_key, .. } = services;
    runner.spawn("follow identities", auth.clone().follow());
    runner.spawn("record key use", auth.clone().record_key_use());
    runner.spawn("report identity health", report_health(auth.clone(), readiness.clone()));
    runner.spawn("reinstate the root key", reinstate_root_key(auth.clone(), readiness.clone()));
    runner.spawn_graceful(
        "store the root key",
        follow_root_key(auth.clone(), Arc::clone(dir), readiness.clone(), stored_root_key.clone()),
    );
}

async fn report_health(auth: Auth, readiness: Readiness) {
    const GRACE: &str = "the root range is unreachable, so recently revoked keys and policies may still work on this node";
    const EXPIRED: &str = "the root range is unreachable and s3.identity_grace_seconds has passed, so credentials cannot be verified";
    const PAUSED: &str = "only the root key works and lifecycle rules are paused: review keys, policies and locks, then run `ashlar cluster confirm-restore`";
    // Until the first lease, the node's other conditions explain what it is waiting for.
    let mut has_expired = false;
    while auth.freshness() == Freshness::Expired {
        auth.host().clock.tick(CHECK_INTERVAL).await;
    }
    loop {
        let freshness = auth.freshness();
        has_expired |= freshness == Freshness::Expired;
        if has_expired {
            readiness.set("identities", freshness != Freshness::Expired, EXPIRED);
        }
        readiness.remark("identities", (freshness == Freshness::Grace).then(|| GRACE.to_owned()));
        readiness.remark("restore", auth.last_known().is_paused().then(|| PAUSED.to_owned()));
        auth.host().clock.tick(CHECK_INTERVAL).await;
    }
}

async fn reinstate_root_key(auth: Auth, readiness: Readiness) {
    loop {
        let problem = Box::pin(auth.reinstate_root_key()).await.err().map(|failure| {
            format!("other nodes may accept an older root key than this node: {failure}")
        });
        readiness.remark("root key rotation", problem);
        auth.host().clock.tick(CHECK_INTERVAL).await;
    }
}

/// The file is what counts after a restore, and on the admin port of a node that starts without a quorum.
async fn follow_root_key(
    auth: Auth,
    dir: Arc<NodeDir>,
    readiness: Readiness,
    stored: watch::Sender<Option<AccessKey>>,
) {
    let host = auth.host();
    loop {
        let is_stopping = tokio::select! {
            biased;
            () = host.shutdown.requested() => true,
            () = host.clock.tick(CHECK_INTERVAL) => false,
        };
        let problem = store_root_key(&auth, &dir, &stored).await.err();
        readiness.remark(
            "root key",
            problem.map(|error| format!("cannot write the new key to root.json: {error:#}")),
        );
        if is_stopping {
            return;
        }
    }
}

async fn store_root_key(
    auth: &Auth,
    dir: &Arc<NodeDir>,
    stored: &watch::Sender<Option<AccessKey>>,
) -> Result<()> {
    let rotated = auth.last_known().rotated_root_key().cloned();
    let Some(rotated) = rotated.filter(|key| stored.borrow().as_ref() != Some(key)) else {
        return Ok(());
    };
    let secret = auth.secret_of(&rotated).await?.context("its secret cannot be decrypted")?;
    let key = RootKey { access_key: rotated.id.clone(), secret_key: secret.expose().to_owned() };
    let (dir, rotated_ms) = (Arc::clone(dir), rotated.created_ms);
    auth.host().tasks.run_blocking(move || dir.set_rotated_root_key(key, rotated_ms)).await?;
    stored.send_replace(Some(rotated));
    Ok(())
}
