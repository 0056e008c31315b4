//! Manages the replication of a bucket, and sums up its state from all metadata nodes.

use crate::api::all_nodes::ask_metadata_nodes;
use crate::api::bucket_access::authorized_bucket;
use crate::api::iam::actor::Reply;
use crate::api::services::{Routes, Services, failed};
use crate::api::targets::cover_ranges;
use ashlar_admin::Call;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::replication::{
    self as api, AddRule, BucketReplication, Compare, Comparison, DestinationInfo, NodeLinks,
    NodeTransfers, SelectBucketId, SelectDestination,
};
use ashlar_api::{ApiError, Empty};
use ashlar_client::with_principal;
use ashlar_flow::job::api_error;
use ashlar_flow::notify::merge;
use ashlar_s3::Failure;
use ashlar_s3::access::BucketState;
use ashlar_s3::replica::{authorize_rule, setting_of};
use ashlar_types::replication::{Destination, Link, Replication, Rule};
use ashlar_types::{Bucket, BucketId};
use std::sync::Arc;
use std::time::Duration;

/// How soon the nodes that send to one target share its bandwidth limit.
const SHARING_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::STATUS, status);
    routes.add(&api::ADD_RULE, add_rule);
    routes.add(&api::REMOVE, remove);
    routes.add(&api::REMOVE_SOURCES, remove_sources);
    routes.add(&api::RESYNC, resync);
    routes.add(&api::COMPARE, compare);
    routes.add(&api::NODE_LINKS, node_links);
    routes.add(&api::NODE_TRANSFERS, |services, _, _| async move {
        let mut transfers = NodeTransfers::default();
        transfers.targets = services.replicator.limited_targets_in_use();
        Ok(transfers)
    });
}

/// Divides each bandwidth limit among the nodes that are sending to its target. It asks them only while this node is one.
pub(crate) async fn share_bandwidth(services: Arc<Services>) {
    loop {
        services.host.clock.tick(SHARING_INTERVAL).await;
        if !services.replicator.limited_targets_in_use().is_empty() {
            let replies = ask_metadata_nodes(
                &services,
                &services.client.map(),
                &api::NODE_TRANSFERS,
                &Empty {},
            )
            .await;
            let senders = |id: &str| {
                replies.iter().filter(|node| node.targets.iter().any(|it| it == id)).count()
            };
            services.replicator.share_bandwidth(|id| senders(id) as u64);
        }
    }
}

async fn status(
    services: Arc<Services>,
    call: Call,
    request: SelectBucket,
) -> Reply<BucketReplication> {
    let state =
        authorized_bucket(&services, &call, &request.bucket, &[api::STATUS.spec.action], &())
            .await?;
    gather(&services, &state.bucket).await
}

async fn add_rule(
    services: Arc<Services>,
    call: Call,
    request: AddRule,
) -> Reply<BucketReplication> {
    let state = writable(&services, &call, &request.bucket).await?;
    let (target, bucket) =
        request.destination.split_once('/').unwrap_or((&request.destination, &request.bucket));
    let mut new = Rule::default();
    (new.target, new.bucket, new.storage_class) =
        (target.to_owned(), bucket.to_owned(), request.storage_class.clone());
    (new.is_enabled, new.sends_markers, new.sends_deletes) = (true, true, request.deletes);
    new.prefix = request.prefix.clone().filter(|prefix| !prefix.is_empty());
    let edit = |old: &Replication| {
        let (mut rules, mut new) = (old.rules.clone(), new.clone());
        let selection = |rule: &Rule| {
            (
                rule.target.clone(),
                rule.bucket.clone(),
                rule.prefix.clone().unwrap_or_default(),
                rule.tags.len(),
            )
        };
        match rules.iter_mut().find(|rule| selection(rule) == selection(&new)) {
            Some(same) => {
                (new.id, new.priority) = (same.id.clone(), same.priority);
                same.clone_from(&new);
            }
            None => {
                new.priority = Some(
                    rules
                        .iter()
                        .filter_map(|rule| rule.priority)
                        .max()
                        .unwrap_or(0)
                        .saturating_add(1),
                );
                rules.push(new.clone());
            }
        }
        let setting = with_rules(old, rules, &call)?;
        authorize_rule(&call.caller, &state, &new, &call.origin, &services.config.s3.region)?;
        Ok(setting)
    };
    let changing = services.replicator.change_rules(&state.bucket, edit);
    with_principal(&call.caller.arn(), changing).await.map_err(refused)?;
    gather(&services, &state.bucket).await
}

async fn remove(
    services: Arc<Services>,
    call: Call,
    request: SelectDestination,
) -> Reply<BucketReplication> {
    let state = writable(&services, &call, &request.bucket).await?;
    let removed =
        select(&services, &state.bucket, request.destination.as_deref()).await?.destination;
    if removed.is_site() {
        Box::pin(services.sites.remove_stale_link(&state.bucket)).await.map_err(api_error)?;
    }
    let edit = |old: &Replication| {
        with_rules(
            old,
            old.rules.iter().filter(|rule| !rule.names(&removed)).cloned().collect(),
            &call,
        )
    };
    let changing = services.replicator.change_rules(&state.bucket, edit);
    with_principal(&call.caller.arn(), changing).await.map_err(refused)?;
    gather(&services, &state.bucket).await
}

async fn remove_sources(
    services: Arc<Services>,
    call: Call,
    request: SelectBucket,
) -> Reply<BucketReplication> {
    let state = writable(&services, &call, &request.bucket).await?;
    let changing = services.replicator.forget_sources(&state.bucket);
    with_principal(&call.caller.arn(), changing).await.map_err(refused)?;
    gather(&services, &state.bucket).await
}

async fn resync(
    services: Arc<Services>,
    call: Call,
    request: SelectDestination,
) -> Reply<BucketReplication> {
    let state = writable(&services, &call, &request.bucket).await?;
    let link = select(&services, &state.bucket, request.destination.as_deref()).await?;
    authorize_link(&services, &call, &state, &link)?;
    let is_selected = |one: &Destination| one.id == link.destination.id;
    let changing = services.replicator.resync(&state.bucket, is_selected, call.caller.is_root());
    with_principal(&call.caller.arn(), changing).await.map_err(refused)?;
    gather(&services, &state.bucket).await
}

async fn compare(services: Arc<Services>, call: Call, request: Compare) -> Reply<Comparison> {
    let actions = [api::COMPARE.spec.action, "s3:ListBucketVersions"];
    let state = authorized_bucket(&services, &call, &request.bucket, &actions, &()).await?;
    let link = select(&services, &state.bucket, request.destination.as_deref()).await?;
    // The result names keys of the destination.
    authorize_link(&services, &call, &state, &link)?;
    let comparing = services.replicator.compare(&state.bucket, &link, request.cursor.as_deref());
    Box::pin(comparing).await.map_err(ApiError::conflict)
}

async fn node_links(services: Arc<Services>, _: Call, request: SelectBucketId) -> Reply<NodeLinks> {
    let mut reply = NodeLinks::default();
    let Some(leading) = services.leading.clone() else { return Ok(reply) };
    reply.ranges = leading.meta.led_ranges().into_iter().map(|range| range.0).collect();
    let reports = services.replicator.report(leading, None, Some(BucketId(request.bucket_id)));
    for report in reports.await.map_err(ApiError::unavailable)? {
        reply.is_partial |= report.is_partial;
        reply.links.push((report.link.0, report.backlog));
    }
    Ok(reply)
}

async fn writable(services: &Services, call: &Call, bucket: &str) -> Reply<BucketState> {
    authorized_bucket(services, call, bucket, &[api::ADD_RULE.spec.action], &()).await
}

fn authorize_link(services: &Services, call: &Call, state: &BucketState, link: &Link) -> Reply<()> {
    let authorize =
        |rule| authorize_rule(&call.caller, state, rule, &call.origin, &services.config.s3.region);
    link.rules.iter().try_for_each(authorize).map_err(|error| refused(error.into()))
}

fn with_rules(old: &Replication, rules: Vec<Rule>, call: &Call) -> Result<Replication, Failure> {
    let mut setting = setting_of(old.role.clone(), rules)?;
    setting.destinations.iter_mut().for_each(|one| one.is_by_root = call.caller.is_root());
    Ok(setting)
}

fn name_of(destination: &Destination) -> String {
    format!("{}/{}", destination.target, destination.bucket)
}

/// The only destination that `wanted` matches.
async fn select(services: &Services, bucket: &Bucket, wanted: Option<&str>) -> Reply<Link> {
    let setting = services.client.replication(bucket).await.map_err(failed)?;
    let matches = |one: &&Destination| match wanted {
        Some(name) => name == one.target || name == name_of(one),
        None => !one.is_site() || setting.destinations.len() == 1,
    };
    let names = Vec::from_iter(setting.destinations.iter().map(name_of)).join(", ");
    match Vec::from_iter(setting.destinations.iter().filter(matches))[..] {
        [only] => Ok(setting.link(only)),
        [] if names.is_empty() => {
            Err(ApiError::not_found(format!("the bucket {} is not replicated", bucket.name)))
        }
        [] => Err(ApiError::not_found(format!(
            "there is no such destination; the bucket has {names}"
        ))),
        _ => Err(ApiError::invalid(format!("name one destination; the bucket has {names}"))),
    }
}

async fn gather(services: &Services, bucket: &Bucket) -> Reply<BucketReplication> {
    let setting = services.client.replication(bucket).await.map_err(failed)?;
    let (mut request, mut status) = (SelectBucketId::default(), BucketReplication::default());
    request.bucket_id = bucket.row.bucket.0;
    let replies =
        ask_metadata_nodes(services, &services.client.map(), &api::NODE_LINKS, &request).await;
    let reported = replies.iter().flat_map(|reply| reply.ranges.clone()).collect();
    status.is_complete = replies.iter().all(|reply| !reply.is_partial)
        && cover_ranges(services, &reported, Some(bucket.row.bucket)).await;
    for destination in &setting.destinations {
        let mut info = describe(&setting.link(destination));
        let own =
            replies.iter().flat_map(|reply| &reply.links).filter(|(id, _)| *id == destination.id.0);
        own.for_each(|(_, backlog)| merge(&mut info.backlog, backlog.clone()));
        // No range has the destination yet.
        status.is_complete &= !info.backlog.buckets.is_empty();
        status.destinations.push(info);
    }
    status.bucket = bucket.name.to_string();
    let sources = setting.sources.into_iter().filter(|source| !source.is_site());
    status.sources = sources.map(|source| source.name).collect();
    Ok(status)
}

fn describe(link: &Link) -> DestinationInfo {
    let mut info = DestinationInfo::default();
    info.destination = name_of(&link.destination);
    match (link.is_mirror(), link.is_two_way) {
        _ if link.destination.is_site() => "site",
        (true, _) => "mirror",
        (_, true) => "two-way",
        _ => "one-way",
    }
    .clone_into(&mut info.mode);
    info.prefixes = link.rules.iter().map(|rule| rule.prefix.clone().unwrap_or_default()).collect();
    info.deletes = link.rules.iter().any(|rule| rule.sends_deletes);
    info
}

fn refused(failure: Failure) -> ApiError {
    match failure {
        Failure::Body(error) => {
            ApiError::new(error.code.status().as_u16(), error.code.as_str(), error.message)
        }
        Failure::NoSuchBucket => ApiError::not_found(failure),
        Failure::Unknown(reason) => ApiError::unknown(reason),
        other => ApiError::unavailable(other),
    }
}
