//! Manages the targets of notifications and replication, and sums up their state from all metadata nodes.

pub(super) mod problems;
pub(super) mod refused;

use crate::api::all_nodes::ask_metadata_nodes;
use crate::api::iam::actor::{Reply, actor};
use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::iam::{ByName, InAccount};
use ashlar_api::targets::{
    self as api, AddTarget, AddedTarget, Backlog, Delivery, NodeDeliveries, RemoveTarget,
    TargetInfo, Targets,
};
use ashlar_api::{ApiError, Empty};
use ashlar_auth::Directory;
use ashlar_flow::notify::merge;
use ashlar_types::identity::{Account, account_of_owner};
use ashlar_types::notification::{Target, TargetName};
use ashlar_types::site::Site;
use ashlar_types::{BucketId, ClusterMap, RangeDescriptor};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const ROOT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_TARGETS, list);
    routes.add(&api::ALL_TARGETS, |services, _, _| async move { current(&services, None).await });
    routes.add(&api::NODE_DELIVERIES, node_deliveries);
    routes.add(&api::ADD_TARGET, add_target);
    routes.add(&api::TEST_TARGET, test);
    routes.add(&api::REMOVE_TARGET, remove);
}

async fn list(services: Arc<Services>, call: Call, request: InAccount) -> Reply<Targets> {
    let action = api::LIST_TARGETS.spec.action;
    let all = authorized(&services, &call, request.account.as_deref(), "*", action).await?;
    current(&services, Some(&all.account)).await
}

async fn node_deliveries(
    services: Arc<Services>,
    _: Call,
    request: InAccount,
) -> Reply<NodeDeliveries> {
    let Some(leading) = services.leading.clone() else { return Ok(NodeDeliveries::default()) };
    let account = request.account.as_deref();
    let deliveries = services.targets.deliveries(leading.clone(), account);
    let both =
        futures::future::try_join(deliveries, services.replicator.report(leading, account, None));
    let (mut reply, links) = Box::pin(both).await.map_err(ApiError::unavailable)?;
    let mut stores = BTreeMap::<TargetName, Delivery>::new();
    for link in links {
        let delivery = stores.entry(link.target.clone()).or_default();
        (delivery.account, delivery.name) = (link.target.account, link.target.name);
        delivery.is_partial |= link.is_partial;
        merge(&mut delivery.backlog, link.backlog);
    }
    reply.deliveries.extend(stores.into_values());
    Ok(reply)
}

async fn add_target(services: Arc<Services>, call: Call, request: AddTarget) -> Reply<AddedTarget> {
    let (account, action) = (request.account.as_deref(), api::ADD_TARGET.spec.action);
    let name = authorized(&services, &call, account, &request.name, action).await?;
    let auth = services.auth.for_caller(&call.caller);
    Box::pin(services.targets.add(&auth, &name, &request, is_operator(&call))).await
}

async fn test(services: Arc<Services>, call: Call, request: ByName) -> Reply<Empty> {
    let (account, action) = (request.account.as_deref(), api::TEST_TARGET.spec.action);
    let name = authorized(&services, &call, account, &request.name, action).await?;
    Box::pin(services.targets.test(&name)).await.map(|()| Empty {})
}

async fn remove(services: Arc<Services>, call: Call, request: RemoveTarget) -> Reply<Empty> {
    let (account, action) = (request.account.as_deref(), api::REMOVE_TARGET.spec.action);
    let name = authorized(&services, &call, account, &request.name, action).await?;
    if !request.force {
        check_unused(&current(&services, Some(&name.account)).await?, &name.name)?;
    }
    services.targets.remove(&name, is_operator(&call)).await.map(|()| Empty {})
}

fn check_unused(all: &Targets, name: &str) -> Reply<()> {
    if !all.is_complete {
        return Err(ApiError::conflict(
            "a metadata node does not respond in time, so the target may be in use; try again, or pass --force",
        ));
    }
    match all
        .targets
        .iter()
        .find(|target| target.name == name && !target.backlog.buckets.is_empty())
    {
        Some(TargetInfo { backlog, .. }) => Err(ApiError::conflict(format!(
            "the target is in use by the buckets {} and has {} undelivered events; remove their rules and transforms and wait for the delivery, or pass --force",
            backlog.buckets.join(", "),
            backlog.events
        ))),
        None => Ok(()),
    }
}

async fn current(services: &Services, account: Option<&str>) -> Reply<Targets> {
    let directory = services.auth.directory().await.map_err(failed)?;
    let map = services.client.map_now().await.map_err(failed)?;
    let mut all = gather(services, &map, &directory, account).await;
    for (bucket, targets) in services.client.transform_targets(account).await.map_err(failed)? {
        let arn = |name: &String| {
            TargetName::new(account_of_owner(&bucket.owner), name).arn(&services.config.s3.region)
        };
        let arns: BTreeSet<String> = targets.iter().map(arn).collect();
        for target in all.targets.iter_mut().filter(|target| arns.contains(&target.arn)) {
            let mut used = Backlog::default();
            used.buckets = vec![bucket.name.to_string()];
            merge(&mut target.backlog, used);
        }
    }
    Ok(all)
}

/// The targets of the account with this id, or of all accounts.
pub(super) async fn gather(
    services: &Services,
    map: &ClusterMap,
    directory: &Directory,
    account: Option<&str>,
) -> Targets {
    let mut backlogs = BTreeMap::<TargetName, Backlog>::new();
    for owner in directory.accounts().filter(|owner| account.is_none_or(|id| id == owner.id)) {
        let names =
            directory.list::<Target>(&owner.id).map(|one| TargetName::new(&owner.id, &one.name));
        // The backlog of the other site names the buckets of all accounts.
        let names = names.filter(|name| account.is_none() || *name != Site::target());
        backlogs.extend(names.map(|name| (name, Backlog::default())));
    }
    let (request, mut all) =
        (InAccount { account: account.map(str::to_owned) }, Targets::default());
    let replies = ask_metadata_nodes(services, map, &api::NODE_DELIVERIES, &request).await;
    let reported = replies.iter().flat_map(|reply| reply.ranges.clone()).collect();
    all.is_complete = backlogs.is_empty() || cover_ranges(services, &reported, None).await;
    let deliveries = replies.into_iter().flat_map(|reply| reply.deliveries);
    for Delivery { account, name, backlog, is_partial, .. } in deliveries {
        all.is_complete &= !is_partial;
        merge(backlogs.entry(TargetName { account, name }).or_default(), backlog);
    }
    let region = &services.config.s3.region;
    all.targets = backlogs
        .into_iter()
        .map(|(name, backlog)| view(directory, region, name, backlog))
        .collect();
    // The other site's backlog cannot be counted from here.
    let loss_ms = services.sites.event_loss_ms();
    for TargetInfo { kind, backlog, .. } in &mut all.targets {
        if kind.as_str() != Target::STORE && !backlog.buckets.is_empty() {
            backlog.last_loss_ms = backlog.last_loss_ms.max(loss_ms);
        }
    }
    all.targets.sort_by(|one, other| one.account.cmp(&other.account));
    all
}

/// Whether all ranges, or those of one bucket, were reported. During an election, no node reports the range.
pub(super) async fn cover_ranges(
    services: &Services,
    reported: &BTreeSet<u64>,
    bucket: Option<BucketId>,
) -> bool {
    let is_covered = |range: &RangeDescriptor| {
        reported.contains(&range.id.0)
            || bucket.is_some_and(|id| !range.interval.overlaps_bucket(id))
    };
    let ranges =
        services.host.clock.timeout(ROOT_TIMEOUT, Box::pin(services.client.ranges_now())).await;
    matches!(ranges, Ok(Ok(ranges)) if ranges.iter().all(is_covered))
}

fn view(directory: &Directory, region: &str, name: TargetName, backlog: Backlog) -> TargetInfo {
    let mut info = TargetInfo::default();
    (info.arn, info.kind, info.backlog) = (name.arn(region), "missing".to_owned(), backlog);
    if let Some(target) = directory.get::<Target>(&name.to_string()).cloned() {
        (info.kind, info.endpoint, info.topic) = (target.kind, target.endpoint, target.topic);
        info.is_operator_target = target.is_operator_target;
    }
    info.account =
        directory.get::<Account>(&name.account).map_or(name.account, |found| found.name.clone());
    info.name = name.name;
    info
}

/// The target `name` of the caller's account or of `account`, if the caller may perform `action` on it.
pub(super) async fn authorized(
    services: &Services,
    call: &Call,
    account: Option<&str>,
    name: &str,
    action: &str,
) -> Reply<TargetName> {
    let mut acting = call.clone();
    acting.caller = actor(services, call, account, name).await?.caller;
    let name = TargetName::new(&acting.caller.account.id, name);
    acting.authorize(action, &name.arn(&services.config.s3.region))?;
    Ok(name)
}

fn is_operator(call: &Call) -> bool {
    call.authorize_cluster(api::MANAGE_OPERATOR_TARGETS).is_ok()
}
