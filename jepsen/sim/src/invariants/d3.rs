//! D3 (`docs/internals/invariants.md`): unreferenced data is deleted within a bounded time.
//!
//! This is checked only in runs without crashes or partitions. There no orphan has to wait for the
//! end of a session, so every written extent must be referenced or collected. The exception is a
//! write whose result was lost in a merge: its extents may be referenced, so its client must keep them.

use crate::aimed::is_calm;
use crate::invariants::d4::audited;
use crate::log;
use crate::options::{Fault, Options};
use crate::record::Recorder;
use crate::world::World;
use std::time::Duration;
use tokio::time::Instant;

/// Allows for two rounds of a collector that has backed off to a minute.
const GONE_WITHIN: Duration = Duration::from_secs(130);
const AGAIN_AFTER: Duration = Duration::from_secs(5);

/// Waits until an audit finds no garbage, unreferenced extents or stray shards.
pub(crate) async fn check(world: &World, recorder: &Recorder, options: &Options) {
    if options.last_cut || !is_calm(options) {
        return;
    }
    let (began, mut left) = (Instant::now(), "no audit has a result".to_owned());
    while began.elapsed() < GONE_WITHIN {
        if let Some(report) = audited(world, 0).await {
            let has_merges = options.faults.contains(&Fault::Merge);
            let kept =
                if has_merges { log::extents_left_to_audit().min(report.unnamed) } else { 0 };
            let unnamed = report.orphans + report.unnamed - kept;
            if unnamed + report.garbage + report.strays == 0 {
                if kept > 0 {
                    recorder.note(&format!("{kept} extents wait for the end of their session"));
                }
                return recorder.note(&format!("nothing is left after {:?}", began.elapsed()));
            }
            left = format!(
                "{unnamed} extents that nothing names, {} that wait for their deletion, {} shards that are not at home",
                report.garbage, report.strays
            );
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
    recorder.find("D3", format!("still there after {GONE_WITHIN:?}: {left}"));
}
