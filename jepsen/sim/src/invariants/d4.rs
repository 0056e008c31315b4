//! D4 (`docs/internals/invariants.md`): the final audit finds every shard that the metadata lists
//! as present.
//!
//! Runs that corrupt shards or lose disks may legitimately lack some. They are checked only against
//! D2.

use crate::invariants::d2;
use crate::options::{Fault, Options};
use crate::record::Recorder;
use crate::world::World;
use ashlar::audit::AuditReport;
use ashlar::node::RunningNode;
use std::time::Duration;

/// An audit fails while a range has no leader, so it is retried this often.
const PASSES_MAX: usize = 20;
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Runs an audit, and checks its report against D2 and D4.
pub(crate) async fn check(world: &World, recorder: &Recorder, options: &Options) {
    for pass in 0..PASSES_MAX {
        if let Some(report) = audited(world, pass % world.count()).await {
            d2::check_report(recorder, &report);
            return check_report(recorder, options, &report);
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
    recorder.find("L1", format!("{PASSES_MAX} audits have no result"));
}

/// Runs an audit on one node. `None` if the node is down or the audit fails.
pub(crate) async fn audited(world: &World, index: usize) -> Option<AuditReport> {
    let auditor = |node: &RunningNode| node.auditor().clone();
    let parts = |machine: &crate::machines::Machine| {
        machine.node().map(auditor).zip(machine.life().cloned())
    };
    let (auditor, life) = world.look(index, parts).flatten()?;
    life.spawn(async move { auditor.pass().await.ok() }).await.ok().flatten()
}

fn check_report(recorder: &Recorder, options: &Options, report: &AuditReport) {
    let shards = report.shards;
    recorder.note(&format!(
        "audit: {} extents, {shards:?}, {} orphans, {} strays",
        report.extents, report.orphans, report.strays
    ));
    if shards.lost > 0 && !options.faults.iter().any(Fault::costs_shards) {
        let lost = shards.lost;
        recorder.find("D4", format!("{lost} shards are gone, although their records name them"));
    }
}
