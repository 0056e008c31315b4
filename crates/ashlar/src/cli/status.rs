//! `ashlar status`: the state of the cluster on one screen.

use crate::cli::notification_target::report;
use crate::cli::output::format::{as_json, bytes, span};
use crate::cli::target::{AskArgs, api};
use crate::cli::{holds, site};
use anyhow::{Context, Result, ensure};
use ashlar_api::devices::DeviceClassStatus;
use ashlar_api::holds::{HoldInfo, LIST_HOLDS};
use ashlar_api::jobs::JobInfo;
use ashlar_api::key_protection::KEY_PROTECTION;
use ashlar_api::status::{Health, STATUS_DETAILS, Status, StatusDetails, Tolerance};
use ashlar_api::targets::ALL_TARGETS;
use ashlar_api::topology::RemovalInfo;
use ashlar_api::{ApiClient, Empty, WAIT_MAX, sites};
use ashlar_host::Host;
use clap::Args;
use std::collections::BTreeSet;
use std::time::Duration;

/// A monitor needs a prompt result, so `--check` does not wait for a busy node beyond this.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = WAIT_MAX.saturating_add(CHECK_TIMEOUT);
/// The lines about the site and the targets are omitted after this time, so that an outage does not delay the rest.
const TARGETS_TIMEOUT: Duration = Duration::from_secs(1);
const JOBS_SHOWN: usize = 5;
const HOLDS_TIMEOUT: Duration = Duration::from_secs(6);

/// The output of `--json`.
#[derive(serde::Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    status: &'a StatusDetails,
    /// Null if unknown.
    holds: Option<Vec<HoldInfo>>,
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    ask: AskArgs,
    /// Exit with status 1 unless the cluster is healthy. Waits at most 30 seconds.
    #[arg(long)]
    check: bool,
}

pub(crate) async fn run(host: Host, args: StatusArgs) -> Result<()> {
    let api = api(&host, &args.ask)?;
    let extra_rows = async {
        if args.ask.json {
            return Vec::new();
        }
        let (site, targets) = tokio::join!(site_summary(&host, &api), target_summary(&host, &api));
        let rows = [("Site", site), ("Targets", targets)].into_iter();
        rows.filter_map(|(label, value)| Some((label, value?))).collect()
    };
    let calls = async {
        tokio::join!(
            api.call(&STATUS_DETAILS, &Empty {}),
            api.call(&KEY_PROTECTION, &Empty {}),
            list_holds(&host, &api),
            extra_rows
        )
    };
    let (status, keys, holds, mut extra_rows) = host
        .clock
        .timeout(if args.check { CHECK_TIMEOUT } else { TIMEOUT }, calls)
        .await
        .context("the node does not respond; try another one")?;
    let (details, keys) = (status?, keys.ok().map(|keys| keys.summary));
    let (status, classes) = (&details.status, details.device_classes.iter().map(device_class));
    extra_rows.splice(..0, std::iter::once("Devices").chain(std::iter::repeat("")).zip(classes));
    let lines = holds
        .as_ref()
        .map_or_else(|| vec!["unknown".to_owned()], |all| all.iter().map(holds::line).collect());
    extra_rows.extend(std::iter::once("Holds").chain(std::iter::repeat("")).zip(lines));
    let report = Report { status: &details, holds };
    print!("{}", if args.ask.json { as_json(&report)? } else { text(status, keys, extra_rows) });
    ensure!(
        !args.check || status.health == Health::Healthy,
        "the cluster is {}",
        word(status.health)
    );
    Ok(())
}

async fn list_holds(host: &Host, api: &ApiClient) -> Option<Vec<HoldInfo>> {
    host.clock.timeout(HOLDS_TIMEOUT, api.call(&LIST_HOLDS, &Empty {})).await.ok()?.ok()
}

async fn target_summary(host: &Host, api: &ApiClient) -> Option<String> {
    let list = host.clock.timeout(TARGETS_TIMEOUT, api.call(&ALL_TARGETS, &Empty {})).await;
    report::summary(&list.ok()?.ok()?)
}

async fn site_summary(host: &Host, api: &ApiClient) -> Option<String> {
    let status = host.clock.timeout(TARGETS_TIMEOUT, api.call(&sites::STATUS, &Empty {})).await;
    site::summary(&status.ok()?.ok()?)
}

fn text(status: &Status, keys: Option<String>, extra_rows: Vec<(&str, String)>) -> String {
    let Status { nodes, disks, capacity, .. } = status;
    let unknown = || "unknown".to_owned();
    let zones: BTreeSet<_> = nodes.iter().map(|node| &node.zone).collect();
    let online = nodes.iter().filter(|node| node.online).count();
    let healthy = disks.iter().filter(|disk| disk.state == "healthy").count();
    let stored = status.stored.as_ref().map_or_else(unknown, |stored| {
        format!(
            "{} in {}, {}",
            bytes(stored.bytes),
            count(stored.objects, "object"),
            count(stored.buckets, "bucket")
        )
    });
    let [usable, free, raw] =
        [capacity.usable_free_bytes, capacity.raw_free_bytes, capacity.raw_bytes].map(bytes);
    let rows = [
        ("Cluster", status.cluster.clone()),
        ("Health", word(status.health).to_owned()),
        ("Nodes", format!("{online} of {} online, in {}", nodes.len(), count(zones.len(), "zone"))),
        ("Disks", format!("{healthy} of {} healthy", disks.len())),
        ("Stored", stored),
        ("Free", format!("about {usable} for objects ({free} of {raw} raw)")),
        ("Profile", status.profile.clone().unwrap_or_else(unknown)),
        ("Tolerates", status.tolerance.as_ref().map_or_else(unknown, tolerance)),
        ("Keys", keys.unwrap_or_else(unknown)),
        ("Jobs", jobs(status).join(&format!("\n{:11}", ""))),
    ];
    let mut text = String::new();
    for (label, value) in rows.into_iter().chain(extra_rows) {
        text += &format!("{label:11}{value}\n");
    }
    for problem in &status.problems {
        let label = match problem.severity {
            Health::Critical => "Critical",
            Health::Degraded => "Warning",
            Health::Healthy => "Note",
        };
        text += &format!("\n{label:11}{}\n  Remedy   {}\n", problem.summary, problem.remedy);
    }
    text
}

fn device_class(class: &DeviceClassStatus) -> String {
    let capacity = &class.capacity;
    let [usable, free, raw] =
        [capacity.usable_free_bytes, capacity.raw_free_bytes, capacity.raw_bytes].map(bytes);
    let mut parts = vec![
        format!("{}: {}", class.device, count(class.disks, "disk")),
        format!("about {usable} free ({free} of {raw} raw)"),
    ];
    parts
        .extend(class.seconds_until_full.map(|seconds| format!("full in about {}", span(seconds))));
    parts.extend(class.tolerance.as_ref().map(|it| format!("tolerates {}", tolerance(it))));
    parts.join(", ")
}

fn word(health: Health) -> &'static str {
    match health {
        Health::Healthy => "healthy",
        Health::Degraded => "degraded",
        Health::Critical => "critical",
    }
}

fn tolerance(&Tolerance { disks, nodes, zones }: &Tolerance) -> String {
    let domains = [(disks, "disk"), (nodes, "node"), (zones, "zone")].into_iter();
    let parts: Vec<_> = domains
        .filter(|(number, _)| *number > 0)
        .map(|(number, noun)| count(number, noun))
        .collect();
    if parts.is_empty() {
        "no further failure".to_owned()
    } else {
        format!("the loss of {}", parts.join(" or "))
    }
}

fn jobs(status: &Status) -> Vec<String> {
    let mut lines: Vec<_> =
        status.removals.iter().map(removal).chain(status.jobs.iter().map(job)).collect();
    if lines.len() > JOBS_SHOWN {
        let more = lines.split_off(JOBS_SHOWN).len();
        lines.push(format!("and {more} more; see `ashlar job ls`"));
    } else if lines.is_empty() {
        lines.push(if status.tolerance.is_some() { "none" } else { "unknown" }.to_owned());
    }
    lines
}

fn job(job: &JobInfo) -> String {
    let state = match (&job.paused, &job.held_up, job.seconds_left) {
        (Some(_), ..) => ", paused".to_owned(),
        (_, Some(cause), _) => format!(", waiting: {cause}"),
        (.., Some(seconds)) => format!(", about {}", span(seconds)),
        _ => String::new(),
    };
    let left = match job.left_bytes {
        // A restore in place copies nothing.
        0 if job.work == "restore" => format!("{} objects", job.left),
        size => bytes(size),
    };
    format!("{}: {left} left{state}", job.work)
}

/// One line about a scheduled removal.
pub(crate) fn removal(
    RemovalInfo { node, disk, slots_left, replicas_left }: &RemovalInfo,
) -> String {
    let slots = count(slots_left, "slot");
    match disk {
        Some(disk) => format!("replacing disk {disk} of {node}: {slots} left"),
        None => format!(
            "removing {node}: {slots} and {} left",
            count(replicas_left, "metadata replica")
        ),
    }
}

fn count(number: impl std::fmt::Display, noun: &str) -> String {
    format!("{number} {noun}{}", if number.to_string() == "1" { "" } else { "s" })
}
