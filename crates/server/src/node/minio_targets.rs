//! Adds the notification targets that `MINIO_NOTIFY_*` variables describe to the first account.

use crate::api::services::Services;
use ashlar_api::targets::AddTarget;
use ashlar_control::worker::runner::Runner;
use ashlar_minio::notify::{PREFIX, translate};
use ashlar_types::identity::FIRST_ACCOUNT;
use ashlar_types::notification::TargetName;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const CONDITION: &str = "notification targets";
/// Scripts set their rules as soon as the node is ready, so readiness waits for the targets, but only this long.
const READINESS_DELAY_MAX: Duration = Duration::from_secs(20);
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LATER_PAUSE: Duration = Duration::from_secs(5);

pub(super) fn start(runner: &mut Runner, services: &Arc<Services>) {
    let variables: BTreeMap<String, String> = std::env::vars_os()
        .map(|(name, value)| {
            (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
        })
        .filter(|(name, _)| name.starts_with(PREFIX))
        .collect();
    let translation = translate(&variables, &|path| {
        let bytes = services.host.disk.read(Path::new(path))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    });
    for warning in &translation.warnings {
        tracing::warn!("{}", warning.replace(char::is_control, " "));
    }
    if !translation.targets.is_empty() {
        services.readiness.set(CONDITION, false, "applying the MINIO_NOTIFY_* variables");
        services.auth.set_adding_targets(true);
        runner.spawn("add notification targets", add_all(services.clone(), translation.targets));
    }
}

async fn add_all(services: Arc<Services>, requests: Vec<AddTarget>) {
    let mut additions = Vec::new();
    for request in requests {
        additions.push(add(services.clone(), request));
    }
    let mut all = Box::pin(futures::future::join_all(additions));
    let is_late = services.host.clock.timeout(READINESS_DELAY_MAX, &mut all).await.is_err();
    services.readiness.set(CONDITION, true, "");
    if is_late {
        all.await;
    }
    services.auth.set_adding_targets(false);
}

/// Retries unless the settings are invalid: the cluster may still be starting, and other nodes add the same target.
async fn add(services: Arc<Services>, request: AddTarget) {
    let (clock, name) = (&services.host.clock, TargetName::new(FIRST_ACCOUNT, &request.name));
    let shown = request.name.escape_debug().to_string();
    // The first secret creates the master key, which needs the cluster's disks.
    while !services.readiness.is_ready_except(CONDITION) {
        clock.sleep(FIRST_PAUSE).await;
    }
    let (warn_at, mut has_warned) = (clock.now() + READINESS_DELAY_MAX, false);
    loop {
        match Box::pin(services.targets.add_if_changed(&name, &request)).await {
            Ok(is_changed) => {
                let state = if is_changed { "was stored" } else { "is unchanged" };
                tracing::info!("the target {shown} from {PREFIX}* {state}");
                return;
            }
            Err(error) if error.status == 400 => {
                tracing::warn!("cannot add the target {shown} from {PREFIX}*: {error}");
                return;
            }
            Err(error) if !has_warned && clock.now() >= warn_at => {
                tracing::warn!("cannot add the target {shown} from {PREFIX}*; retrying: {error}");
                has_warned = true;
            }
            Err(_) => {}
        }
        clock.sleep(if has_warned { LATER_PAUSE } else { FIRST_PAUSE }).await;
    }
}
