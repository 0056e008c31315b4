//! D3 (`docs/internals/invariants.md`): what nothing names is gone within a bounded time.
//!
//! It is judged where no process died and all could speak with each other: then nobody has left anything to the end of a
//! session, and all that is ever written is either named or collected.

use crate::aimed::is_calm;
use crate::invariants::d4::audited;
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use std::time::Duration;
use tokio::time::Instant;

/// A collector that had to wait looks again after a minute at most.
const GONE_WITHIN: Duration = Duration::from_secs(130);
const AGAIN_AFTER: Duration = Duration::from_secs(5);

/// Waits until all of it is gone.
pub(crate) async fn check(world: &World, recorder: &Recorder, options: &Options) {
    if options.last_cut || !is_calm(options) {
        return;
    }
    let (began, mut left) = (Instant::now(), "no audit has a result".to_owned());
    while began.elapsed() < GONE_WITHIN {
        if let Some(report) = audited(world, 0).await {
            let unnamed = report.unnamed + report.orphans;
            if unnamed + report.garbage + report.strays == 0 {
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
