//! Metadata ranges and integrity checks.

use crate::api::services::{Routes, Services, rejected};
use crate::api::status::tolerance;
use crate::operator::operations::{AUDIT_REPORT, CHANGE_REPLICAS, LIST_REPLICAS, Replicas, Report};
use crate::operator::{SplitRange, select, views};
use ashlar_admin::Call;
use ashlar_api::metadata::{
    self as api, AuditData, AuditInfo, MoveRange, ObjectTolerance, SelectRange, SplitAt,
};
use ashlar_api::{ApiError, Empty};
use ashlar_control::data::audit::ObjectStanding;
use ashlar_control::ops::meta_check;
use ashlar_control::ops::replica_change::ChangeReplicas;
use ashlar_types::{BucketName, RangeId, ReplicaMove};
use std::sync::Arc;
use std::time::Duration;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_RANGES, |services, _, _| async move {
        let Replicas { directory, leaders } = replicas(services, true).await?;
        Ok(views::ranges(&directory, &leaders))
    });
    routes.add(&LIST_REPLICAS, |services, _, request| replicas(services, request.leaders));
    routes.add(&CHANGE_REPLICAS, |services, call, request| async move {
        call.set_resource(format!("{:?}", request.change));
        services.operator.change_replicas(&request.change).await.map_err(rejected)?;
        Ok(Empty {})
    });
    routes.add(&api::MOVE_RANGE, move_range);
    routes.add(&api::SPLIT_RANGE, split);
    routes.add(&api::MERGE_RANGE, |services, call, request| async move {
        services.operator.merge_range(range_id(&call, &request.range)?).await.map_err(rejected)?;
        Ok(Empty {})
    });
    routes.add(&api::VERIFY_RANGE, |services, call, request| async move {
        let report = services.operator.verify_range(range_id(&call, &request.range)?).await;
        Ok(views::replicas(&report.map_err(rejected)?))
    });
    routes.add(&api::VERSIONS, |services, _, _| async move {
        Ok(views::versions(
            &meta_check::versions(&services.client).await.map_err(ApiError::unavailable)?,
        ))
    });
    routes.add(&api::AUDIT, audit);
    routes.add(&AUDIT_REPORT, |services, _, request| async move {
        let report = services.auditor.recent(Duration::from_millis(request.age_ms)).await;
        Ok(Report { report: report.map_err(ApiError::unavailable)? })
    });
}

async fn replicas(services: Arc<Services>, with_leaders: bool) -> Result<Replicas, ApiError> {
    let replicas = services.operator.replicas(with_leaders).await;
    replicas.map(Replicas::without_merged).map_err(ApiError::unavailable)
}

async fn move_range(
    services: Arc<Services>,
    call: Call,
    request: MoveRange,
) -> Result<Empty, ApiError> {
    let range = range_id(&call, &request.range)?;
    let overview = services.operator.overview().await.map_err(ApiError::unavailable)?;
    let node = |name: Option<String>| {
        name.map(|name| select::node_named(&overview, &name).map_err(ApiError::not_found))
            .transpose()
    };
    let change = match (node(request.from)?, node(request.to)?) {
        (None, None) => return Err(ApiError::invalid("specify `from`, `to` or both")),
        (from, to) if request.cancel => ChangeReplicas::CancelMove(ReplicaMove {
            range,
            from: Vec::from_iter(from),
            to: Vec::from_iter(to),
        }),
        (from, to) => ChangeReplicas::Move { range, from, to },
    };
    services.operator.change_replicas(&change).await.map_err(rejected)?;
    Ok(Empty {})
}

async fn split(
    services: Arc<Services>,
    call: Call,
    request: SplitAt,
) -> Result<SelectRange, ApiError> {
    let split = match (request.range, request.bucket, request.key) {
        (Some(range), None, None) => SplitRange::Middle(range_id(&call, &range)?),
        (None, Some(bucket), Some(key)) => SplitRange::Before {
            bucket: BucketName::parse(&bucket).map_err(ApiError::invalid)?,
            key,
        },
        _ => return Err(ApiError::invalid("specify either `range`, or `bucket` and `key`")),
    };
    Ok(SelectRange {
        range: services.operator.split_range(split).await.map_err(rejected)?.to_string(),
    })
}

async fn audit(
    services: Arc<Services>,
    _: Call,
    request: AuditData,
) -> Result<AuditInfo, ApiError> {
    let age_max = Duration::from_secs(request.age_seconds.unwrap_or(0));
    let report = services.auditor.recent(age_max).await.map_err(ApiError::unavailable)?;
    let object = |ObjectStanding { bucket, key, margins, .. }| ObjectTolerance {
        bucket,
        key,
        tolerance: tolerance(margins),
    };
    Ok(AuditInfo {
        age_ms: report.age_ms,
        objects: report.durability.all.objects,
        bytes: report.durability.all.bytes,
        missing_shards: report.shards.missing + report.shards.lost + report.shards.damaged,
        unknown_shards: report.shards.unknown,
        orphans: report.orphans,
        lost_objects: report.durability.lost.objects,
        lost: report.lost.into_iter().map(object).collect(),
        worst: report.worst.into_iter().map(object).collect(),
    })
}

fn range_id(call: &Call, name: &str) -> Result<RangeId, ApiError> {
    select::range_named(name).inspect(|range| call.set_resource(range)).map_err(ApiError::invalid)
}
