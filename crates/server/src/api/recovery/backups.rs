//! Saves and downloads metadata backups. The released API calls them snapshots.

use super::holds::{check_release_of_unnamed, copy_to_all_nodes};
use crate::api::services::{Routes, Services, refused, rejected};
use crate::operator::operations::{
    RETAIN_DELETED, Retained, parse_retention_token, retention_token,
};
use crate::recovery::backup::{self, download::Staging};
use ashlar_admin::Call;
use ashlar_api::metadata::{self as api, SaveSnapshot, SnapshotInfo};
use ashlar_api::{ApiError, Empty};
use std::path::Path;
use std::sync::Arc;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::SAVE_SNAPSHOT, save);
    routes.add(&api::START_DOWNLOAD, |services, _, request| async move {
        staging(&services).start(&services.member, request.keep_deleted).await.map_err(refused)
    });
    routes.add(&api::READ_DOWNLOAD, |services, _, request| async move {
        staging(&services).read(request).await.map_err(refused)
    });
    routes.add(&api::END_DOWNLOAD, |services, _, request| async move {
        staging(&services).end(&services.member, request).await.map(|()| Empty {}).map_err(refused)
    });
    routes.add(&RETAIN_DELETED, |services, _, request| async move {
        let since = request.since.as_deref().map(parse_retention_token).transpose()?;
        let kept = services.operator.keep_garbage(since).await.map_err(rejected)?;
        copy_to_all_nodes(&services).await;
        Ok(Retained { since: retention_token(kept) })
    });
    routes.add(&api::RELEASE_SNAPSHOT, |services, _, _| async move {
        check_release_of_unnamed(&services).await?;
        services.operator.end_sparing().await.map_err(rejected)?;
        copy_to_all_nodes(&services).await;
        Ok(Empty {})
    });
}

async fn save(
    services: Arc<Services>,
    call: Call,
    request: SaveSnapshot,
) -> Result<SnapshotInfo, ApiError> {
    let directory = Path::new(&request.directory);
    if !directory.is_absolute() {
        return Err(ApiError::invalid("the directory must be an absolute path on the node"));
    }
    call.set_resource(&request.directory);
    let saving = Box::pin(backup::save(&services.host, &services.member, directory));
    let saved = match request.keep_deleted {
        true => backup::keep_deleted(&services.member, saving).await,
        false => saving.await,
    };
    let saved = saved.map_err(refused)?;
    Ok(SnapshotInfo {
        node: services.config.name(),
        ranges: saved.ranges.len(),
        bytes: saved.bytes(),
    })
}

fn staging(services: &Services) -> Staging {
    Staging::new(&services.host, &services.config.dir)
}
