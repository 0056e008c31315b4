//! The compression settings.

use crate::api::buckets::bucket_id;
use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::compression::{self as api, CompressionInfo, SetCompression};
use ashlar_types::storage_policy::{Compression, PolicyOp};
use ashlar_types::{BucketId, RootOp, STORAGE_POLICY_VERSIONS};
use std::sync::Arc;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::GET_COMPRESSION, |services, call, request| async move {
        info(&services, selected(&services, &call, request.bucket).await?).await
    });
    routes.add(&api::SET_COMPRESSION, set);
}

async fn set(
    services: Arc<Services>,
    call: Call,
    request: SetCompression,
) -> Result<CompressionInfo, ApiError> {
    let setting = match (request.compression.to_ascii_lowercase().as_str(), request.encrypted) {
        ("zstd", false) => Some(Compression::Zstd),
        ("zstd", true) => Some(Compression::ZstdWithEncrypted),
        ("off", false) => Some(Compression::Off),
        ("default", false) => None,
        ("off" | "default", true) => {
            return Err(ApiError::invalid("encrypted objects can be included only with zstd"));
        }
        _ => return Err(ApiError::invalid("the compression must be zstd, off or default")),
    };
    let (client, id) = (&services.client, selected(&services, &call, request.bucket).await?);
    client.await_versions(STORAGE_POLICY_VERSIONS).await.map_err(failed)?;
    client.root(RootOp::Policy(PolicyOp::SetCompression(id, setting))).await.map_err(failed)?;
    let info = info(&services, id).await;
    client.tell_epoch().await;
    info
}

async fn selected(
    services: &Services,
    call: &Call,
    bucket: Option<String>,
) -> Result<BucketId, ApiError> {
    match bucket {
        Some(name) => bucket_id(services, call, &name).await,
        None => Ok(BucketId::DEFAULT),
    }
}

async fn info(services: &Services, id: BucketId) -> Result<CompressionInfo, ApiError> {
    services.client.confirmed_map().await.map_err(failed)?;
    let (policy, mut info) = (services.client.storage_policy(), CompressionInfo::default());
    let setting = policy.compression_of(id);
    info.compression = if setting == Compression::Off { "off" } else { "zstd" }.to_owned();
    info.encrypted = setting == Compression::ZstdWithEncrypted;
    info.is_default = id == BucketId::DEFAULT || !policy.compression.contains_key(&id);
    Ok(info)
}
