//! Lists and changes nodes and disks.

use crate::api::services::{Routes, Services, failed, refused, rejected};
use crate::operator::confirmed_overview::confirmed_overview;
use crate::operator::disk_add::{self, Addition};
use crate::operator::node_removal::{self, Next};
use crate::operator::operations::{
    ATTACH_DISK, AttachDisk, AttachedDisk, CHANGE_DISKS, CLUSTER_MAP, Report,
};
use crate::operator::{Overview, disk_replace, removals, select, stop_check, views};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::topology::{
    self as api, AddDisk, ChangeDisk, ChangeNode, IssueJoinToken, JoinToken, LoseDisk, Outcome,
    ReplaceDisk, SelectNode, TOKEN_MINUTES_MAX,
};
use ashlar_control::ops::disk_change::{ChangeDisks, DiskStep, DisksChange};
use ashlar_control::ops::replica_change::ChangeReplicas;
use ashlar_types::{DiskId, NodeId, Removal, Role, RootOp};
use std::sync::Arc;
use std::time::Duration;

const AUDIT_AGE_MAX: Duration = Duration::from_secs(600);

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_NODES, |services, _, _| async move {
        Ok(views::nodes(&overview(&services).await?))
    });
    routes.add(&api::ISSUE_JOIN_TOKEN, issue_token);
    routes.add(&api::CAN_STOP_NODE, can_stop);
    routes.add(&api::DRAIN_NODE, drain_node);
    routes.add(&api::UNDRAIN_NODE, undrain_node);
    routes.add(&api::REMOVE_NODE, remove_node);
    routes.add(&api::LIST_DISKS, |services, _, _| async move {
        Ok(views::disks(&overview(&services).await?))
    });
    routes.add(&api::ADD_DISK, add_disk);
    routes.add(&api::REPLACE_DISK, replace_disk);
    for (operation, step) in [
        (api::DRAIN_DISK, DiskStep::Drain),
        (api::UNDRAIN_DISK, DiskStep::Undrain),
        (api::REMOVE_DISK, DiskStep::Remove),
    ] {
        routes.add(&operation, move |services, call, request| {
            change_disk(services, call, request, step)
        });
    }
    routes.add(&api::LOSE_DISK, |services, call, LoseDisk { disk, accept, dry_run }| {
        let step = if accept { DiskStep::LoseAnyway } else { DiskStep::Lose };
        change_disk(services, call, ChangeDisk { disk, dry_run }, step)
    });
    routes.add(&CLUSTER_MAP, |services, _, _| async move { Ok(overview(&services).await?.into()) });
    routes.add(&ATTACH_DISK, attach_disk);
    routes.add(&CHANGE_DISKS, |services, call, request| async move {
        let disks = request.disks.iter().map(|id| id.0).collect();
        let change = ChangeDisks { disks, step: request.step, dry_run: request.dry_run };
        call.set_resource(format!("{change:?}"));
        Ok(Report { report: services.operator.change_disks(&change).await.map_err(rejected)? })
    });
    routes.add(&api::LIST_REMOVALS, |services, _, _| async move {
        removals::progress(&services.client).await.map_err(failed)
    });
}

async fn issue_token(
    services: Arc<Services>,
    _: Call,
    request: IssueJoinToken,
) -> Result<JoinToken, ApiError> {
    if !(1..=TOKEN_MINUTES_MAX).contains(&request.minutes) {
        return Err(ApiError::invalid(format!("minutes must be from 1 to {TOKEN_MINUTES_MAX}")));
    }
    // Only some metadata nodes may hold the key of the certificate authority.
    let (seconds, map) = (u64::from(request.minutes) * 60, services.client.map());
    let mut issued = services.member.issue_token(seconds).await;
    for node in map.nodes.values() {
        if issued.is_err() && node.roles.contains(&Role::Meta) {
            issued = services.member.beside(&node.address).issue_token(seconds).await;
        }
    }
    Ok(JoinToken { token: issued.map_err(refused)? })
}

async fn can_stop(
    services: Arc<Services>,
    call: Call,
    request: SelectNode,
) -> Result<Outcome, ApiError> {
    find_node(&services, &call, &request.node, false).await?;
    let (verdict, _) = stop_check::can_stop(&services.member, &request.node, AUDIT_AGE_MAX)
        .await
        .map_err(refused)?;
    Ok(Outcome { refusals: verdict.refusals, remarks: verdict.remarks, ..Outcome::default() })
}

async fn drain_node(
    services: Arc<Services>,
    call: Call,
    request: ChangeNode,
) -> Result<Outcome, ApiError> {
    let (overview, node) = find_node(&services, &call, &request.node, request.dry_run).await?;
    // The disks come first, because only their drain can be refused.
    let outcome = change_disks(
        &services,
        select::disks_of_node(&overview, node),
        DiskStep::Drain,
        request.dry_run,
    )
    .await?;
    if !request.dry_run {
        services
            .operator
            .change_replicas(&ChangeReplicas::Drain { node, drain: true })
            .await
            .map_err(|status| incomplete(status.message()))?;
    }
    Ok(outcome)
}

async fn undrain_node(
    services: Arc<Services>,
    call: Call,
    request: SelectNode,
) -> Result<Outcome, ApiError> {
    let (overview, node) = find_node(&services, &call, &request.node, false).await?;
    services
        .operator
        .change_replicas(&ChangeReplicas::Drain { node, drain: false })
        .await
        .map_err(rejected)?;
    change_disks(&services, select::draining_of_node(&overview, node), DiskStep::Undrain, false)
        .await
        .map_err(incomplete)
}

async fn remove_node(
    services: Arc<Services>,
    call: Call,
    request: ChangeNode,
) -> Result<Outcome, ApiError> {
    let (_, node) = find_node(&services, &call, &request.node, request.dry_run).await?;
    require_removals(&services).await?;
    let left = node_removal::look(&services.member, node).await.map_err(refused)?;
    if let Some(Next::Refuse(why)) = left.map(|left| left.next()) {
        return outcome(
            DisksChange {
                refusals: vec![format!("cannot remove {node}: {why}")],
                ..DisksChange::default()
            },
            request.dry_run,
        );
    }
    if !request.dry_run {
        services.client.root(RootOp::ScheduleRemoval(Removal::Node(node))).await.map_err(failed)?;
    }
    Ok(Outcome::default())
}

async fn add_disk(
    services: Arc<Services>,
    call: Call,
    request: AddDisk,
) -> Result<Outcome, ApiError> {
    let (_, node) = find_node(&services, &call, &request.node, request.dry_run).await?;
    let added = disk_add::add(&services.member, node, &request.directory, request.dry_run).await;
    let new_disk = match added.map_err(refused)? {
        Addition::Added(disk) | Addition::WasThere(disk) => Some(disk.to_string()),
        Addition::Possible(_) => None,
    };
    Ok(Outcome { new_disk, ..Outcome::default() })
}

async fn attach_disk(
    services: Arc<Services>,
    call: Call,
    request: AttachDisk,
) -> Result<AttachedDisk, ApiError> {
    call.set_resource(format!("{request:?}"));
    let AttachDisk { address, directory, replaces, dry_run } = request;
    let replaces = replaces.map(|id| id.0);
    match address.filter(|address| address != services.member.address()) {
        Some(address) => {
            let owner = services.member_at(&address).await?;
            owner.attach_disk(&directory, replaces, dry_run).await.map_err(refused)
        }
        None => {
            services.operator.attach_disk(&directory, replaces, dry_run).await.map_err(rejected)
        }
    }
}

async fn replace_disk(
    services: Arc<Services>,
    call: Call,
    request: ReplaceDisk,
) -> Result<Outcome, ApiError> {
    let old = find_disk(&services, &call, &request.disk, request.dry_run).await?;
    require_removals(&services).await?;
    let replaced = match request.dry_run {
        true => disk_replace::foresee(&services.member, old, &request.directory).await,
        false => disk_replace::replace(&services.member, old, &request.directory).await,
    };
    let replaced = replaced.map_err(refused)?;
    let outcome = outcome(replaced.change, request.dry_run)?;
    if !request.dry_run {
        services
            .client
            .root(RootOp::ScheduleRemoval(Removal::Disk(old)))
            .await
            .map_err(incomplete)?;
    }
    Ok(Outcome { new_disk: replaced.new.map(|disk| disk.to_string()), ..outcome })
}

async fn change_disk(
    services: Arc<Services>,
    call: Call,
    request: ChangeDisk,
    step: DiskStep,
) -> Result<Outcome, ApiError> {
    let disk = find_disk(&services, &call, &request.disk, request.dry_run).await?;
    let mut outcome = change_disks(&services, vec![disk], step, request.dry_run).await?;
    if step == DiskStep::Remove && request.dry_run && outcome.refusals.is_empty() {
        outcome.remarks.extend(node_removal::removal_warning(&services.member, disk).await);
    }
    Ok(outcome)
}

async fn change_disks(
    services: &Services,
    disks: Vec<DiskId>,
    step: DiskStep,
    dry_run: bool,
) -> Result<Outcome, ApiError> {
    if disks.is_empty() {
        return Ok(Outcome::default());
    }
    outcome(
        services
            .operator
            .change_disks(&ChangeDisks { disks, step, dry_run })
            .await
            .map_err(rejected)?,
        dry_run,
    )
}

fn outcome(change: DisksChange, dry_run: bool) -> Result<Outcome, ApiError> {
    let DisksChange { refusals, remarks, bytes, done, changed, unknown, .. } = change;
    if done || dry_run {
        Ok(Outcome { refusals, remarks, bytes, new_disk: None })
    } else if changed.is_empty() && unknown.is_empty() {
        Err(ApiError::conflict(refusals.join("; ")))
    } else {
        Err(incomplete([refusals, remarks].concat().join("; ")))
    }
}

fn incomplete(cause: impl std::fmt::Display) -> ApiError {
    ApiError::unknown(format!("the change may be incomplete ({cause}); repeat the request"))
}

async fn require_removals(services: &Services) -> Result<(), ApiError> {
    match removals::are_supported(&services.client).await.map_err(failed)? {
        true => Ok(()),
        false => Err(ApiError::unsupported(
            "some nodes do not support removal in the background; upgrade them, or use the CLI with --wait",
        )),
    }
}

async fn overview(services: &Services) -> Result<Overview, ApiError> {
    services.operator.overview().await.map_err(ApiError::unavailable)
}

async fn find_node(
    services: &Services,
    call: &Call,
    name: &str,
    dry_run: bool,
) -> Result<(Overview, NodeId), ApiError> {
    let overview = overview(services).await?;
    let node = select::node_named(&overview, name).map_err(ApiError::not_found)?;
    log_subject(call, node, dry_run);
    Ok((overview, node))
}

pub(super) async fn find_disk(
    services: &Services,
    call: &Call,
    name: &str,
    dry_run: bool,
) -> Result<DiskId, ApiError> {
    // Only a node's reply lists its directories, so a lost ping would hide them.
    let overview = match name.parse::<DiskId>() {
        Ok(_) => overview(services).await?,
        Err(_) => confirmed_overview(|| overview(services)).await?,
    };
    let disk = select::disk_named(&overview, name).map_err(ApiError::not_found)?;
    log_subject(call, disk, dry_run);
    Ok(disk)
}

fn log_subject(call: &Call, subject: impl std::fmt::Display, dry_run: bool) {
    call.set_resource(format!("{subject}{}", if dry_run { " (dry run)" } else { "" }));
}
