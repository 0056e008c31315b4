//! L1 (`docs/internals/invariants.md`): full redundancy returns within 60 s after the faults end.
//! Every referenced shard then exists, and none is recorded as missing.

use crate::invariants::d4::audited;
use crate::record::Recorder;
use crate::world::World;
use std::time::Duration;
use tokio::time::Instant;

const WHOLE_WITHIN: Duration = Duration::from_secs(60);
const AGAIN_AFTER: Duration = Duration::from_secs(2);

/// Waits until an audit finds every shard intact.
pub(crate) async fn check(world: &World, recorder: &Recorder) {
    let (began, mut left) = (Instant::now(), "no audit has a result".to_owned());
    let mut pass = 0;
    while began.elapsed() < WHOLE_WITHIN {
        if let Some(report) = audited(world, pass % world.count()).await {
            let shards = report.shards;
            if shards.missing + shards.lost + shards.damaged + shards.unknown == 0 {
                return recorder.note(&format!("redundancy is full after {:?}", began.elapsed()));
            }
            left = format!("{shards:?}");
        }
        pass += 1;
        tokio::time::sleep(AGAIN_AFTER).await;
    }
    recorder.find("L1", format!("redundancy is not full after {WHOLE_WITHIN:?}: {left}"));
}
