//! Rotates the root key and confirms a restore.

use crate::api::key_protection::note_new_root_key;
use crate::api::recovery::newer_metadata;
use crate::api::services::{Routes, Services, failed};
use crate::identity::RootKey;
use ashlar_admin::Call;
use ashlar_api::access::{
    CONFIRM_RESTORE, ROTATE_ROOT_KEY, RestoreConfirmation, RootCredentials, RotateRootKey,
};
use ashlar_api::{ApiError, Empty};
use ashlar_auth::RotationError;
use ashlar_s3::SecretKey;
use std::sync::Arc;
use std::time::Duration;

const OVERLAP_SECONDS_MAX: u64 = 30 * 86_400;
const SECRET_BYTES_MAX: usize = 1024;
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn add(routes: &mut Routes) {
    routes.add(&ROTATE_ROOT_KEY, rotate_root_key);
    routes.add(&CONFIRM_RESTORE, confirm_restore);
}

async fn rotate_root_key(
    services: Arc<Services>,
    call: Call,
    request: RotateRootKey,
) -> Result<RootCredentials, ApiError> {
    // Any other caller would gain rights.
    if !call.caller.is_root_key() {
        return Err(ApiError::denied(
            "only the root can replace the root key: sign with that key, or use --member",
        ));
    }
    if !call.is_secure {
        return Err(ApiError::invalid(
            "the new root key would be sent unencrypted: use HTTPS or --member",
        ));
    }
    let previous_until_ms = match request.overlap_seconds {
        0 => None,
        seconds @ 1..=OVERLAP_SECONDS_MAX => Some(services.host.clock.wall_ms() + seconds * 1000),
        _ => return Err(ApiError::invalid("the overlap must not exceed 30 days")),
    };
    let key = match request.key {
        Some(RootCredentials { access_key, secret_key }) => RootKey { access_key, secret_key },
        None => RootKey::generate(&services.host),
    };
    key.check().map_err(ApiError::invalid)?;
    let RootKey { access_key, secret_key } = key;
    if secret_key.len() > SECRET_BYTES_MAX {
        return Err(ApiError::invalid(format!(
            "the secret key must not exceed {SECRET_BYTES_MAX} bytes"
        )));
    }
    call.set_resource(&access_key);
    note_new_root_key(services.clone(), access_key.clone()).await?;
    match services
        .auth
        .rotate_root_key(&access_key, &SecretKey::new(&secret_key), previous_until_ms)
        .await
    {
        Ok(()) => {
            wait_until_stored(&services, &access_key).await;
            Ok(RootCredentials { access_key, secret_key })
        }
        Err(RotationError::Cluster(failure)) => Err(failed(failure)),
        Err(taken @ RotationError::KeyTaken(_)) => Err(ApiError::conflict(taken)),
    }
}

/// Only `root.json` carries a rotation over the restore of an older backup. The key is already in effect, so the caller gets it
/// even if the file cannot be written.
async fn wait_until_stored(services: &Services, id: &str) {
    let mut stored = services.stored_root_key.subscribe();
    let waiting =
        async { stored.wait_for(|key| key.as_ref().is_some_and(|key| key.id == id)).await.is_ok() };
    if !matches!(services.host.clock.timeout(STORE_TIMEOUT, waiting).await, Ok(true)) {
        tracing::warn!("the new root key is not yet in this node's root.json");
    }
}

async fn confirm_restore(
    services: Arc<Services>,
    _: Call,
    _: Empty,
) -> Result<RestoreConfirmation, ApiError> {
    if services.auth.directory().await.map_err(failed)?.is_paused() {
        newer_metadata::check_none(&services).await?;
    }
    Ok(RestoreConfirmation { was_paused: services.auth.confirm_restore().await.map_err(failed)? })
}
