//! Derives problems and their remedies from the state of the cluster. Consequences of a reported cause are left out: an
//! offline node is one problem, whatever its number of disks.

use ashlar_api::jobs::JobInfo;
use ashlar_api::status::Health::{self, Critical, Degraded};
use ashlar_api::status::{NodeStatus, Problem, Status};
use ashlar_api::topology::DiskInfo;
use ashlar_control::data::audit::Assessment;
use ashlar_types::{Profile, WorkKind};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const LOW_SPACE_PERCENT: u64 = 5;
const DISKS_NAMED_MAX: usize = 6;
/// The remedy of every shortage of disk space.
pub(super) const ADD_SPACE: &str =
    "add disks with `ashlar disk add`, or delete objects in buckets without a history";
const REPEAT_RECOVERY: &str = "stop the nodes, and repeat the recovery with all disks or the restore on the same node with `--map`; releasing its hold gives up the newer metadata";
const BRING_BACK: &str = "check the devices, their controller and their mounts, then start or restart the node; keep the contents of every disk";

/// Findings that the status does not contain.
pub(super) struct Evidence {
    pub(super) lost_objects: u64,
    /// `None` unless the last audit saw the present disks and voters.
    pub(super) unreachable_objects: Option<u64>,
    /// The configured profile, if the one in use has less parity.
    pub(super) unmet_profile: Option<Profile>,
    pub(super) assessment: Option<Assessment>,
    pub(super) uncounted_losses: Option<Problem>,
    pub(super) key_problem: Option<Problem>,
    pub(super) target_problems: Vec<Problem>,
}

/// The problems, worst first.
pub(super) fn find(status: &Status, evidence: &Evidence) -> Vec<Problem> {
    let (lost_objects, reports) = (evidence.lost_objects, reported_by(&status.nodes));
    let mut problems = Vec::from_iter(availability(status, evidence));
    if lost_objects > 0 {
        let caveat =
            evidence.unreachable_objects.map_or(", but the cluster has changed since", |_| "");
        let remedy = match reports.iter().any(|report| report.remedy == REPEAT_RECOVERY) {
            true => "resolve the report of newer metadata first, which may bring them back",
            false => {
                "list them with `ashlar cluster lost`; restore the listed versions from another copy, or run `ashlar cluster lost --accept`; `ashlar cluster audit` updates this count"
            }
        };
        problems.push(problem(
            Critical,
            format!("the last audit found {lost_objects} lost objects{caveat}"),
            remedy,
        ));
    }
    problems.extend(evidence.uncounted_losses.clone());
    problems.extend(hardware(status, evidence));
    if let Some(assessment) = &evidence.assessment {
        problems.extend(redundancy(status, assessment));
        problems.extend(shared_devices(status, assessment));
    }
    problems.extend(evidence.unmet_profile.map(|profile| {
        let summary = format!("the configured profile {profile} is not in use");
        problem(
            Degraded,
            summary,
            format!(
                "provide {} disks, and set the same data.profile on all metadata nodes",
                profile.width()
            ),
        )
    }));
    problems.extend(space(status));
    problems.extend(evidence.key_problem.clone());
    problems.extend(evidence.target_problems.clone());
    problems.extend(status.jobs.iter().filter_map(of_job));
    if status.has_quorum {
        problems.extend(reports);
    }
    problems.dedup_by(|one, other| one.summary == other.summary);
    problems.sort_by_key(|problem| Reverse(problem.severity));
    problems
}

fn hardware(status: &Status, evidence: &Evidence) -> Vec<Problem> {
    // An object that was written with fewer shards becomes unreachable before its group does.
    let needs_more_disks = |found: &Assessment| {
        let is_uncounted = found.has_degraded_writes && evidence.unreachable_objects.is_none();
        found.tolerance.disk < 0 && (found.has_unreachable_group || is_uncounted)
    };
    let is_unreachable = evidence.unreachable_objects > Some(0)
        || evidence.assessment.as_ref().is_some_and(needs_more_disks);
    // Hardware that may hold the only way back to some data must not be replaced or given up.
    let keep = |found: Problem| match is_unreachable {
        true => Problem { remedy: BRING_BACK.to_owned(), ..found },
        false => found,
    };
    let mut problems: Vec<_> =
        status.nodes.iter().filter(|node| !node.online).map(offline).map(keep).collect();
    for node in status.nodes.iter().filter(|node| node.online) {
        let disks = status.disks.iter().filter(|disk| disk.node == node.node);
        problems.extend(disks.filter_map(|disk| of_disk(disk, &node.name)).map(keep));
    }
    problems
}

fn availability(status: &Status, evidence: &Evidence) -> Option<Problem> {
    let (summary, remedy) = match &status.tolerance {
        None if status.has_quorum => {
            let summary = "the cluster responds slowly, so this report is incomplete";
            return Some(problem(
                Degraded,
                summary,
                "check the load of the metadata nodes, then try again",
            ));
        }
        None => (
            "the metadata has no quorum that responds to this node, so requests fail",
            "start a majority of the metadata nodes and check the network between them; if a majority is lost for good, run `ashlar recover`",
        ),
        Some(_) if status.profile.is_none() => {
            ("the cluster has too few disks to store objects", "start the remaining data nodes")
        }
        Some(_) => return outage(evidence.assessment.as_ref()?, evidence.unreachable_objects),
    };
    Some(problem(Critical, summary, remedy))
}

fn outage(now: &Assessment, unreachable_objects: Option<u64>) -> Option<Problem> {
    const CAUSE: &str = "too many disks or nodes are offline or have failed";
    const REMEDY: &str = "bring them back; `ashlar cluster durability` counts the affected objects; if they are destroyed or have bad sectors, see \"Objects are unreadable\" in the troubleshooting guide";
    let is_short = now.tolerance.disk.min(now.tolerance.node) < 0;
    let (summary, remedy) = match unreachable_objects {
        _ if !now.has_majorities => (
            format!("{CAUSE}, so some metadata is unreachable"),
            "bring them back; if a majority of the metadata replicas is lost for good, run `ashlar recover`",
        ),
        Some(count @ 1..) => (format!("{CAUSE}, so {count} objects are unreachable"), REMEDY),
        // Otherwise the disks were given up, and the audit has counted the losses.
        _ if is_short && (now.has_unreachable_group || unreachable_objects.is_none()) => {
            (format!("{CAUSE}, so some objects may be unreachable"), REMEDY)
        }
        _ if !now.takes_writes => {
            (format!("{CAUSE}, so writes fail"), "bring them back or replace them")
        }
        _ => return None,
    };
    Some(problem(Critical, summary, remedy))
}

fn redundancy(status: &Status, found: &Assessment) -> Vec<Problem> {
    let mut problems = Vec::new();
    if found.weak_ranges > 0 && status.nodes.iter().all(|node| node.online) {
        problems.push(problem(
            Degraded,
            format!("{} metadata ranges have missing, damaged or resyncing replicas", found.weak_ranges),
            "keep all metadata nodes running; if this persists, see `ashlar range ls` and `ashlar meta verify`",
        ));
    }
    let is_reported = status.jobs.iter().any(|job| job.work == "repair" && job.margin.is_some());
    if found.has_degraded_writes && !is_reported {
        problems.push(problem(
            Degraded,
            "some objects lack shards and await repair",
            "bring offline disks back or replace them; see `ashlar job ls`",
        ));
    }
    if found.has_weaker_profile {
        problems.push(problem(
            Degraded,
            "some objects may still be stored with an earlier, weaker profile",
            "bring offline disks back, and keep all disks attached until any such objects are re-encoded; when `ashlar job ls` shows no such job, run `ashlar cluster audit`",
        ));
    }
    problems
}

fn shared_devices(status: &Status, found: &Assessment) -> Option<Problem> {
    let ids: BTreeSet<String> = found.sharing_disks.iter().map(ToString::to_string).collect();
    let disks = status.disks.iter().filter(|disk| ids.contains(&disk.disk));
    let name = |disk: &DiskInfo| {
        format!("{} on {}", disk.directory.as_ref().unwrap_or(&disk.disk), disk.node)
    };
    let names: Vec<String> = disks.take(DISKS_NAMED_MAX).map(name).collect();
    let more = if ids.len() > names.len() { ", ..." } else { "" };
    (!ids.is_empty()).then(|| problem(
        Degraded,
        format!("{} disks are nested or share a device, so they fail together: {}{more}", ids.len(), names.join(", ")),
        "check the mounts, and keep one directory per device with `ashlar disk replace` or `ashlar disk drain`; for a trial, start the nodes with --assume-separate-devices",
    ))
}

fn offline(NodeStatus { node, name, address, .. }: &NodeStatus) -> Problem {
    let remedy = format!(
        "start it; if it is lost, run `ashlar disk lose` for its disks, then `ashlar node drain {node}` and `ashlar node remove {node} --wait`"
    );
    problem(Degraded, format!("{name} does not respond at {address}"), remedy)
}

fn of_disk(disk: &DiskInfo, node: &str) -> Option<Problem> {
    let id = &disk.disk;
    let condition = match &*disk.state {
        "draining" if disk.free_bytes.is_none() => "is offline",
        "healthy" | "draining" | "full" if disk.damaged_shards > Some(0) => {
            "has damaged shards, so some objects may be unreadable"
        }
        "healthy" | "draining" | "drained" | "full" => return None,
        "dead" => "is dead",
        "suspect" => "keeps failing",
        "takes no writes" => "rejects writes",
        "fails to read" => "has read errors",
        _ => "is offline",
    };
    let remedy = match (&*disk.state, disk.slots) {
        ("dead", 0) => format!(
            "its slots have moved; run `ashlar disk remove {id}` unless `ashlar cluster durability` counts unreachable objects, which may need it"
        ),
        ("draining, no answer", 0) => format!("its data has moved; run `ashlar disk remove {id}`"),
        ("dead", _) => format!(
            "it rejoins with its data if it works again; otherwise run `ashlar disk replace {id} NEW_DIRECTORY --wait`"
        ),
        ("healthy" | "draining" | "full", _) if disk.free_bytes.is_some() => format!(
            "shards are repaired automatically if enough others are intact; if this persists, run `ashlar cluster audit` and list the lost objects with `ashlar cluster lost`; if damage recurs, run `ashlar disk replace {id} NEW_DIRECTORY --wait`"
        ),
        _ => format!(
            "check the device and its mount, and restart the node unless the device hangs; or run `ashlar disk replace {id} NEW_DIRECTORY --wait`"
        ),
    };
    Some(problem(
        Degraded,
        format!("disk {} on {node} {condition}", disk.directory.as_ref().unwrap_or(id)),
        remedy,
    ))
}

fn space(Status { disks, capacity, profile, .. }: &Status) -> Option<Problem> {
    let full = disks.iter().filter(|disk| disk.state == "full").count();
    if full > 0 {
        let severity =
            if disks.iter().any(|disk| disk.state == "healthy") { Degraded } else { Critical };
        return Some(problem(
            severity,
            format!("{full} of {} disks are full", disks.len()),
            ADD_SPACE,
        ));
    }
    let is_low = capacity.raw_free_bytes < capacity.raw_bytes / 100 * LOW_SPACE_PERCENT;
    if !is_low && profile.is_some() && capacity.usable_free_bytes < capacity.raw_free_bytes / 100 {
        return Some(problem(
            Degraded,
            "some disks are nearly full, so the free space of the others cannot be used",
            ADD_SPACE,
        ));
    }
    is_low.then(|| {
        problem(
            Degraded,
            format!("less than {LOW_SPACE_PERCENT}% of the disk space is free"),
            ADD_SPACE,
        )
    })
}

fn of_job(job: &JobInfo) -> Option<Problem> {
    let kind = &job.work;
    if job.paused.is_some() {
        return Some(problem(
            Degraded,
            format!("{kind} jobs are paused"),
            format!("run `ashlar job resume {kind}`"),
        ));
    }
    if let Some(cause) = job.held_up.as_ref().filter(|_| kind == WorkKind::Migration.word()) {
        let summary = format!("the migration is paused: {cause}");
        return Some(problem(Degraded, summary, "see `ashlar migrate status`"));
    }
    let margin = match job.margin? {
        1 => "1 more shard".to_owned(),
        shards => format!("{shards} more shards"),
    };
    let summary = format!("some data awaits {kind} and can lose {margin}");
    Some(problem(
        Degraded,
        summary,
        "keep the other nodes running until the job ends; see `ashlar job ls`",
    ))
}

/// The nodes' own reports, with equal ones merged. Pauses and disks are covered above.
fn reported_by(nodes: &[NodeStatus]) -> Vec<Problem> {
    let mut reports = BTreeMap::<&str, Vec<&str>>::new();
    for node in nodes {
        let texts =
            node.health.iter().flat_map(|health| health.reasons.iter().chain(&health.remarks));
        let is_covered =
            |text: &str| matches!(text.split(':').next(), Some("paused" | "disks" | "data"));
        for text in texts.filter(|text| !is_covered(text)) {
            reports.entry(text).or_default().push(&node.name);
        }
    }
    let describe = |(text, names): (&str, Vec<&str>)| {
        let remedy = match text.split(':').next() {
            Some("set-up") => {
                "if the file is wrong, or declares something that was deleted on purpose, correct it on every node and restart this one; otherwise resolve the cause, then run `ashlar apply FILE`"
            }
            Some("external key") => {
                "restore the key file or the access to Vault, and keep the node running until then"
            }
            Some("S3 certificate") => {
                "correct the certificate and key files, and keep the node running until then; its log has the cause"
            }
            Some("newer metadata" | "possibly newer metadata") => REPEAT_RECOVERY,
            Some("master key") => "run `ashlar master-key status`",
            Some("metadata copies") => {
                "replace the node's failed disks, free space on its full ones, or add a disk with `ashlar disk add`"
            }
            Some("metadata archive") => {
                "check that the data disks are online and have free space; until the archive catches up, take backups with `ashlar backup save`"
            }
            Some("restore") => "run `ashlar cluster confirm-restore` after that review",
            Some("clock") => "synchronise the clocks, for example with NTP",
            Some("metadata") => {
                "start the offline voters that `ashlar range ls` lists; if a majority is lost for good, run `ashlar recover`"
            }
            _ => "see the node's log if this persists",
        };
        let severity = if text.starts_with("possibly newer") { Health::Healthy } else { Degraded };
        problem(severity, format!("{text} (on {})", names.join(", ")), remedy)
    };
    reports.into_iter().map(describe).collect()
}

fn problem(severity: Health, summary: impl Into<String>, remedy: impl Into<String>) -> Problem {
    Problem { severity, summary: summary.into(), remedy: remedy.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn damaged_disk() -> DiskInfo {
        DiskInfo {
            disk: "d1".to_owned(),
            node: "1".to_owned(),
            zone: String::new(),
            state: "healthy".to_owned(),
            capacity_bytes: 2,
            free_bytes: Some(1),
            shards: Some(1),
            shard_bytes: Some(1),
            damaged_shards: Some(1),
            slots: 1,
            leaving: 0,
            arriving: 0,
            directory: None,
        }
    }

    #[test]
    fn damaged_shards_are_not_promised_to_be_repairable() {
        let found = of_disk(&damaged_disk(), "one").expect("damage is a problem");
        assert!(found.summary.ends_with("some objects may be unreadable"), "{}", found.summary);
        assert!(found.remedy.contains("`ashlar cluster lost`"), "{}", found.remedy);
    }
}
