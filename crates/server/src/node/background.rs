//! Starts the background work that a node's roles need.

use super::access;
use super::metadata_disks::MetadataDisks;
use super::parts::Parts;
use crate::api::services::Services;
use crate::api::usage::recorder::StoredBytes;
use crate::config::{Founder, NodeConfig};
use crate::external_key;
use crate::identity::Identity;
use crate::member::duties::Duties;
use crate::member::incarnation::Advance;
use crate::member::mounts;
use crate::member::stalls::report_stalls;
use crate::operator::removals::Remover;
use anyhow::Result;
use ashlar_control::archive::Archive;
use ashlar_control::plane::{ControlConfig, ControlPlane};
use ashlar_control::ranges::RangeLimits;
use ashlar_control::worker::leading::Leading;
use ashlar_control::worker::runner::Runner;
use ashlar_flow::notify::Notifier;
use ashlar_flow::site::SiteWorker;
use ashlar_meta::Busy;
use ashlar_node::DataNode;
use ashlar_placement::Settings;
use ashlar_types::Role;
use std::sync::Arc;
use std::time::Duration;

/// Creates the node's runner.
pub(super) fn runner(parts: &Parts) -> Runner {
    let leading = parts.leading();
    Runner::new(&parts.setup.host, &parts.work, move || leading.as_ref().is_some_and(Leading::root))
}

pub(super) fn monitor_external_key(runner: &mut Runner, services: &Services) {
    let Services { host, config, readiness, .. } = services;
    if config.meta.master_key.is_unlocked() {
        let settings = config.meta.master_key.clone();
        let monitor = external_key::monitor(host.clone(), settings, readiness.clone());
        runner.spawn("check the external key", monitor);
    }
}

/// Starts the work that needs the internal port. With `best_profile`, the choice of the default profile considers disks.
pub(super) fn start(runner: &mut Runner, parts: &Parts, best_profile: bool) -> Result<()> {
    let Parts { setup, services, .. } = parts;
    let Services { host, config, client, auth, readiness, .. } = &**services;
    if let Some(disks) = metadata_disks(parts) {
        disks.start(runner);
    }
    let duty = duties(parts, best_profile)?;
    start_member(runner, &duty, &setup.enrolled.identity, setup.address.clone());
    runner.spawn_graceful("copy the holds", parts.services.hold_copies.clone().run());
    if let Some(data) = services.data.clone() {
        let watch = crate::api::recovery::newer_metadata::watch(services.clone(), data);
        runner.spawn("look for newer metadata", watch);
    }
    if config.has(Role::Meta) {
        runner.start(Remover { client: client.clone(), member: services.member.clone() });
    }
    let keys = parts.master_keys.clone();
    runner.spawn_graceful("store master keys", keys.maintain(auth.clone(), readiness.clone()));
    access::start(runner, &parts.services, &setup.dir);
    if let Some(writer) = &setup.audit_writer {
        runner.spawn("write the audit log", writer.clone().run(readiness.clone()));
    }
    let control = ControlPlane {
        host: host.clone(),
        client: client.clone(),
        work: parts.work.clone(),
        auditor: services.auditor.clone(),
        readiness: readiness.clone(),
    };
    start_roles(runner, &duty, &control, &parts.archive, parts.leading(), config);
    if let Some(leading) = parts.leading() {
        control.start_feed_workers(runner, &leading, auth, config.meta.feed_bytes_max);
        control.start_history_pruner(runner, &leading, auth);
        runner.start(StoredBytes(services.clone()));
        runner.start(SiteWorker(services.sites.clone()));
        runner
            .spawn("deliver notifications", Notifier::new(services.targets.clone(), leading).run());
    }
    Ok(())
}

fn metadata_disks(Parts { setup, storage, services, .. }: &Parts) -> Option<MetadataDisks> {
    Some(MetadataDisks {
        copies: setup.copies.clone()?,
        data: storage.data.clone()?,
        host: setup.host.clone(),
        config: setup.config.clone(),
        client: storage.client.clone(),
        meta: storage.meta.clone(),
        readiness: services.readiness.clone(),
    })
}

fn duties(parts: &Parts, best_profile: bool) -> Result<Duties> {
    let Parts { setup, storage, .. } = parts;
    Ok(Duties {
        host: setup.host.clone(),
        node: setup.node(),
        client: storage.client.clone(),
        dialer: storage.dialer.clone(),
        last_check: parts.roster.last_check.clone(),
        announcer: storage.announcer.clone(),
        data: storage.data.clone(),
        book: storage.book.clone(),
        dir: setup.dir.clone(),
        readiness: parts.services.readiness.clone(),
        profile: setup.config.profile()?,
        best_profile,
        founders: parts.roster.founders.iter().map(Founder::id).collect(),
    })
}

/// Starts the tasks that keep this node a member of its cluster.
fn start_member(runner: &mut Runner, duty: &Duties, identity: &Identity, address: String) {
    runner.spawn_graceful("follow the map", duty.clone().follow_map());
    runner.spawn_graceful("keep the map", duty.clone().keep_map());
    runner.spawn("register", duty.clone().register(identity.clone(), address));
    let advance = Advance {
        host: duty.host.clone(),
        dir: duty.dir.clone(),
        client: duty.client.clone(),
        announcer: duty.announcer.clone(),
        root: Vec::new(),
        reached: identity.incarnation,
    };
    runner.spawn_graceful("raise the incarnation", advance.run());
    runner.spawn("leave as an old image", duty.clone().leave_when_outdated());
}

/// Starts the workers of each role. `leading` is present on metadata nodes.
fn start_roles(
    runner: &mut Runner,
    duty: &Duties,
    control: &ControlPlane,
    archive: &Archive,
    leading: Option<Leading>,
    config: &NodeConfig,
) {
    control.auditor.set_orphan_policy(config.audit.orphan_policy(), &control.readiness);
    control.start_common(runner, duty.data.clone());
    if leading.is_some() || config.has(Role::Gateway) {
        control.start_inline_limit(runner, duty.node, leading.as_ref());
    }
    let meta = leading.as_ref().map(|leading| leading.meta.clone());
    archive.start(
        runner,
        meta,
        &duty.readiness,
        Duration::from_secs(config.data.scrub_cycle_seconds),
    );
    if let Some(data) = &duty.data {
        start_data(runner, duty, data);
    }
    if let Some(leading) = leading {
        runner.spawn("place", duty.clone().place(leading.clone()));
        let settings = control_config(config, duty.settings());
        control.start_leader_workers(runner, &leading, &settings, Some(archive.clone()));
        let meta = leading.meta.clone();
        let stalls =
            report_stalls(duty.host.clock.clone(), duty.readiness.clone(), move || meta.stall());
        runner.spawn("report metadata stalls", stalls);
        // A separate condition from "metadata": other nodes take over the ranges, so those still answer.
        let readiness = duty.readiness.clone();
        runner.spawn("report metadata failure", async move {
            let why = leading.meta.until_failed().await;
            readiness.set("own metadata", false, &why);
        });
    } else if config.has(Role::Gateway) {
        control.start_gateway(runner);
    }
}

fn start_data(runner: &mut Runner, duty: &Duties, data: &Arc<DataNode>) {
    let handles = || (data.clone(), duty.client.clone());
    let (data, client) = handles();
    runner.spawn_pausable("scrub", async move { data.scrub(&client).await });
    let (data, client) = handles();
    runner.spawn(
        "record mount points",
        mounts::keep_recorded(duty.host.clone(), client, data, duty.node),
    );
    let (data, client) = handles();
    runner.spawn(
        "detect disk classes",
        crate::member::disk_classes::keep_detected(duty.host.clone(), client, data),
    );
    runner.spawn("report disks", duty.clone().tell_of_disks());
    runner.spawn_graceful("record disks", duty.clone().record_disks());
    runner.spawn_graceful("close removed disks", duty.clone().let_go_of_disks());
    runner.spawn_graceful("record disk progress", duty.clone().keep_disks_reached());
    let (data, client) = handles();
    runner.spawn_pausable("receive slots", async move { data.take_in(&client).await });
    let (data, client) = handles();
    runner.spawn("release slots", async move { data.give_up_slots(&client).await });
}

fn control_config(config: &NodeConfig, placement: Settings) -> ControlConfig {
    let (meta, seconds) = (&config.meta, Duration::from_secs);
    let busy = Busy {
        commands_max: meta.range_commands_max,
        reads_max: meta.range_reads_max,
        lasting: seconds(meta.range_busy_after_seconds),
    };
    let (objects_max, bytes_max) = (meta.range_objects_max, meta.range_bytes_max);
    ControlConfig {
        range_limits: RangeLimits { objects_max, bytes_max, busy },
        merge_empty_after: seconds(meta.merge_empty_after_seconds),
        replicas: meta.replicas,
        node_lost_after: seconds(meta.node_lost_after_seconds),
        node_busy_after: seconds(meta.node_busy_after_seconds),
        session_timeout: seconds(config.audit.session_silent_seconds),
        audit_interval: seconds(config.audit.cycle_seconds),
        recode_interval: seconds(config.data.recode_cycle_seconds.max(1)),
        placement,
        disk_suspect_after: seconds(meta.disk_suspect_after_seconds),
        disk_dead_after: seconds(meta.disk_dead_after_seconds),
        lifecycle_day: seconds(config.s3.lifecycle_day_seconds),
        abort_uploads_after: seconds(meta.abort_uploads_after_seconds),
    }
}
