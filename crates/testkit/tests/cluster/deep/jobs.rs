//! What goes on behind the foreground is seen, and stands still when an operator wants it so, also after a power cut of all.

use super::moves::{change, disks_of, fill, is_empty, map_of, running, settled};
use crate::common::{client_of, member};
use ashlar::disk_change::DiskStep;
use ashlar::jobs::{ChangePause, JobsReport};
use ashlar_host::CutStyle;
use ashlar_testkit::TestCluster;
use ashlar_types::{ClusterMap, DiskId, Job, PAUSE_APPLY_VERSION, WorkKind};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(180);
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Slots that move do so every few hundred milliseconds.
const QUIET: Duration = Duration::from_secs(4);

/// Waits until a report of all nodes is as it should be.
async fn report(cluster: &TestCluster, wanted: impl Fn(&JobsReport) -> bool) -> JobsReport {
    let asking = async {
        loop {
            // a member that was started just now may not answer yet
            if let Ok(report) = member(cluster).jobs().await
                && report.silent.is_empty()
                && report.knows_moves
                && wanted(&report)
            {
                return report;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    match tokio::time::timeout(PATIENCE, asking).await {
        Ok(report) => report,
        Err(_) => panic!("{:#?}", member(cluster).jobs().await),
    }
}

fn drains(report: &JobsReport) -> Vec<&Job> {
    let jobs = report.jobs.iter().map(|listed| &listed.job);
    jobs.filter(|job| job.cause.kind == WorkKind::Drain).collect()
}

fn left(report: &JobsReport) -> u64 {
    drains(report).iter().map(|job| job.left).sum()
}

fn slots_on(map: &ClusterMap, disks: &[DiskId]) -> u64 {
    let homes = map.groups.values().flat_map(|group| &group.homes);
    homes.filter(|home| disks.contains(home)).count() as u64
}

/// Waits until no slot has moved for a while.
async fn at_rest(cluster: &TestCluster) -> ClusterMap {
    let resting = async {
        let mut before = map_of(cluster).await;
        loop {
            tokio::time::sleep(QUIET).await;
            let now = map_of(cluster).await;
            if now.groups == before.groups {
                return now;
            }
            before = now;
        }
    };
    tokio::time::timeout(PATIENCE, resting).await.expect("a pause stops what moves")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_drain_stands_still_through_a_restart_of_all_and_ends_when_it_is_resumed() {
    // Until the restart, only empty slots can arrive, so the drain cannot end before the pause.
    let mut cluster =
        TestCluster::demo_with(|config| config.data.move_bytes_per_second = 1).await.unwrap();
    let ledger = fill(&cluster).await;
    let raised = async {
        while running(&cluster).apply_versions().await.unwrap().root < PAUSE_APPLY_VERSION {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(PATIENCE, raised).await.unwrap();
    report(&cluster, |report| drains(report).is_empty()).await;

    let disks = disks_of(&cluster, 0);
    let all = slots_on(&map_of(&cluster).await, &disks);
    assert!(change(&cluster, &disks, DiskStep::Drain).await.done);
    report(&cluster, |report| (1..all).contains(&left(report))).await;
    let kind = WorkKind::Drain;
    let pause = ChangePause::Pause { kind, for_seconds: None, all: false };
    member(&cluster).change_pause(&pause).await.unwrap();
    let paused = at_rest(&cluster).await;
    let held = slots_on(&paused, &disks);
    assert!(held > 0, "something was left to be paused");
    let told = report(&cluster, |report| left(report) == held).await;
    assert!(told.pauses.of(kind).is_some());
    assert!(drains(&told).iter().map(|job| job.done).sum::<u64>() <= all - held);

    cluster.power_off(CutStyle::DropAll).await.unwrap();
    for node in 0..cluster.nodes().len() {
        cluster.configure(node, |config| config.data.move_bytes_per_second = 0).unwrap();
    }
    cluster.start_all().await.unwrap();
    let told = report(&cluster, |report| left(report) == held).await;
    assert!(told.pauses.of(kind).is_some(), "it is a decision of the root");
    assert_eq!(at_rest(&cluster).await.groups, paused.groups, "nothing has moved since");

    member(&cluster).change_pause(&ChangePause::Resume(kind)).await.unwrap();
    settled(&cluster, |map| disks.iter().all(|disk| is_empty(map, *disk))).await;
    let told = report(&cluster, |report| drains(report).is_empty()).await;
    assert_eq!(told.pauses.0, []);
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}
