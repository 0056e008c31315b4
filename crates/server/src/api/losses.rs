//! Lists lost versions under their S3 names, and accepts their loss.

use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::losses::{self as api, LostPage, LostVersion, PAGE_VERSIONS_MAX, SelectLost};
use ashlar_client::{Client, Failure};
use ashlar_control::data::audit::{Loss, LossPosition};
use ashlar_types::{
    AttributeKind, Bucket, BucketId, ExtentId, Interval, KeyPoint, ListVersions, ObjectId,
    RangeQuery, Span, VersionEntry, VersionId, VersionName, decode, encode,
};
use futures::future::try_join_all;
use std::collections::BTreeMap;
use std::sync::Arc;

const KEYS_AT_ONCE: usize = 16;
const VERSIONS_PER_QUERY: u32 = 100;
const KEY_BYTES_MAX: usize = 1024;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_LOST, |services, _, request| async move {
        Ok(Box::pin(list(&services, &request)).await?.0)
    });
    routes.add(&api::ACCEPT_LOST, accept);
}

async fn accept(
    services: Arc<Services>,
    call: Call,
    request: SelectLost,
) -> Result<LostPage, ApiError> {
    let (mut page, extents) = Box::pin(list(&services, &request)).await?;
    let mut names = Vec::new();
    for version in page.lost.iter_mut().filter(|version| !version.accepted) {
        version.accepted = true;
        let id = version.version_id.as_deref().unwrap_or("history");
        names.push(format!("{}/{} ({id})", version.bucket, version.key));
    }
    call.set_resource(format!("{} lost versions: {}", names.len(), names.join(", ")));
    services.client.accept_losses(&extents).await.map_err(failed)?;
    // The audit log truncates long lists.
    for version in names {
        tracing::warn!(?version, "operator accepted the loss of an object version");
    }
    if page.next.is_none() {
        // The status counts the lost objects of the last audit.
        services.auditor.pass().await.map_err(|error| {
            ApiError::unknown(format!("the loss was accepted, but the status is outdated until `ashlar cluster audit` succeeds: {error:#}"))
        })?;
    }
    Ok(page)
}

/// A page, and an extent of each of its versions whose loss is not accepted yet.
async fn list(
    services: &Services,
    request: &SelectLost,
) -> Result<(LostPage, Vec<ExtentId>), ApiError> {
    let limit = request.limit.unwrap_or(PAGE_VERSIONS_MAX);
    if !(1..=PAGE_VERSIONS_MAX).contains(&limit) {
        return Err(ApiError::invalid(format!("`limit` must be from 1 to {PAGE_VERSIONS_MAX}")));
    }
    let buckets = services.client.buckets().await.map_err(failed)?;
    let keys = selected_keys(request, &buckets)?;
    let after = request.after.as_deref().map(|token| position(token, &keys)).transpose()?;
    let found = services.auditor.losses(keys, after, limit).await.map_err(failed)?;
    let versions = describe(&services.client, &buckets, &found.losses).await.map_err(failed)?;
    let (mut page, mut extents) = (LostPage::default(), Vec::new());
    page.unreachable = found.unreachable;
    page.next = found.next.map(|next| hex::encode(encode(&next)));
    let pairs = versions.into_iter().zip(&found.losses);
    for (version, loss) in pairs.flat_map(|(all, loss)| all.into_iter().map(move |it| (it, loss))) {
        if loss.is_only_unreadable && !loss.is_accepted && !request.unreadable {
            page.unreachable += 1;
        } else if request.version_id.is_none() || request.version_id == version.version_id {
            extents.extend((!loss.is_accepted).then_some(loss.extent));
            page.lost.push(version);
        }
    }
    extents.dedup();
    Ok((page, extents))
}

fn selected_keys(request: &SelectLost, buckets: &[Bucket]) -> Result<Interval, ApiError> {
    let name = match (&request.bucket, &request.key, &request.version_id) {
        (_, None, Some(_)) => return Err(ApiError::invalid("`version_id` needs `key`")),
        (None, Some(_), _) => return Err(ApiError::invalid("`key` needs `bucket`")),
        (None, None, None) => return Ok(Interval { start: KeyPoint::least(), end: None }),
        (Some(name), ..) => name,
    };
    let bucket = buckets.iter().find(|bucket| bucket.name.as_str() == name);
    let id = bucket
        .ok_or_else(|| ApiError::not_found(format!("there is no bucket {name:?}")))?
        .row
        .bucket;
    let (start, end) = match request.key.as_deref() {
        Some(key) if !(1..=KEY_BYTES_MAX).contains(&key.len()) => {
            return Err(ApiError::invalid(format!("`key` must have 1 to {KEY_BYTES_MAX} bytes")));
        }
        Some(key) => (key, Some(KeyPoint::new(id, format!("{key}\0")))),
        None => ("", id.0.checked_add(1).map(|next| KeyPoint::new(BucketId(next), []))),
    };
    Ok(Interval { start: KeyPoint::new(id, start), end })
}

fn position(token: &str, keys: &Interval) -> Result<LossPosition, ApiError> {
    let position = hex::decode(token).ok().and_then(|bytes| decode::<LossPosition>(&bytes).ok());
    position.filter(|position| position.keys() == keys).ok_or_else(|| {
        ApiError::invalid("`after` is not a token from a listing of the same bucket and key")
    })
}

/// The versions of each lost content, in the same order. A restore makes several versions share one.
async fn describe(
    client: &Client,
    buckets: &[Bucket],
    losses: &[Loss],
) -> Result<Vec<Vec<LostVersion>>, Failure> {
    let by_key: Vec<&[Loss]> = losses.chunk_by(|one, other| one.at == other.at).collect();
    let mut versions = Vec::new();
    for keys in by_key.chunks(KEYS_AT_ONCE) {
        let described =
            try_join_all(keys.iter().map(|losses| describe_key(client, buckets, losses)));
        versions.extend(described.await?.into_iter().flatten());
    }
    Ok(versions)
}

async fn describe_key(
    client: &Client,
    buckets: &[Bucket],
    losses: &[Loss],
) -> Result<Vec<Vec<LostVersion>>, Failure> {
    let at = &losses[0].at;
    let (name, ids) = match buckets.iter().find(|bucket| bucket.row.bucket == at.bucket) {
        Some(bucket) => {
            (bucket.name.to_string(), Box::pin(version_ids(client, bucket, losses)).await?)
        }
        None => (at.bucket.to_string(), BTreeMap::new()),
    };
    let describe = |loss: &Loss, id: Option<&String>| {
        let mut version = LostVersion::default();
        version.bucket.clone_from(&name);
        version.key = String::from_utf8_lossy(&at.key).into_owned();
        version.version_id = id.cloned();
        version.unreadable = loss.is_only_unreadable;
        (version.bytes, version.accepted) = (loss.bytes, loss.is_accepted);
        version
    };
    let versions = |loss: &Loss| match ids.get(&loss.object) {
        Some(ids) => ids.iter().map(|id| describe(loss, Some(id))).collect(),
        None => vec![describe(loss, None)],
    };
    Ok(losses.iter().map(versions).collect())
}

/// The ids by which S3 clients know these lost versions of one key.
async fn version_ids(
    client: &Client,
    bucket: &Bucket,
    losses: &[Loss],
) -> Result<BTreeMap<ObjectId, Vec<String>>, Failure> {
    let (at, mut ids) = (&losses[0].at, BTreeMap::<_, Vec<_>>::new());
    let mut list = ListVersions {
        bucket: at.bucket,
        bucket_epoch: bucket.row.epoch,
        prefix: at.key.clone(),
        delimiter: None,
        after: Vec::new(),
        after_version: None,
        limit: VERSIONS_PER_QUERY,
    };
    loop {
        let page = client.list_versions_with(list.clone(), &[AttributeKind::ForeignId]).await?;
        for (entry, attributes) in page.entries {
            let (key, version, size) = match entry {
                VersionEntry::Object { key, version, summary, .. } => {
                    (key, version, Some(summary.size))
                }
                VersionEntry::Marker { key, version, .. } => (key, version, None),
                VersionEntry::CommonPrefix(_) => continue,
            };
            if key != at.key {
                return Ok(ids);
            }
            if losses.iter().any(|loss| Some(loss.bytes) == size)
                && let Some(object) = lost_content(client, bucket, losses, version).await?
            {
                let foreign = attributes.foreign_id().map(|id| id.as_str().to_owned());
                ids.entry(object).or_default().push(foreign.unwrap_or_else(|| version.to_string()));
            }
            (list.after, list.after_version) = (key, Some(version));
        }
        if !page.more {
            return Ok(ids);
        }
    }
}

/// The content of a version, if it is among `losses`. Null, imported and replicated ids do not reveal it.
async fn lost_content(
    client: &Client,
    bucket: &Bucket,
    losses: &[Loss],
    version: VersionName,
) -> Result<Option<ObjectId>, Failure> {
    if let VersionName::Id(id) = version
        && let Some(loss) =
            losses.iter().find(|loss| VersionId::of_object(id.generation, loss.object) == id)
    {
        return Ok(Some(loss.object));
    }
    let (at, bucket_epoch) = (&losses[0].at, bucket.row.epoch);
    let query = RangeQuery::Version {
        at: at.clone(),
        bucket_epoch,
        version: Some(version),
        span: Span::Nothing,
    };
    let found = match client.query(at, query).await {
        Ok(answer) => answer.into_object().map(|found| found.record.object),
        // It was deleted or replaced after the listing.
        Err(Failure::Query(_)) => None,
        Err(failure) => return Err(failure),
    };
    Ok(found.filter(|object| losses.iter().any(|loss| loss.object == *object)))
}
