//! Lowers the inline limit of one metadata node, so that inline content moves to the data disks under the other faults.

use super::heir::ask;
use crate::client::{Client, Etags, bucket};
use crate::options::{Dice, Options};
use crate::record::Recorder;
use crate::world::World;
use ashlar_types::{INLINE_BYTES_MAX, KeyPoint, Piece, RangeQuery, Span};
use std::time::Duration;
use tokio::time::Instant;

/// The number of the client that writes [`KEY`].
const WRITER: u64 = 93;
/// No other client overwrites it.
const KEY: &str = "inline";
const OBJECT_BYTES: usize = 1000;
/// Lower than the setting allows, because many workloads write only a few bytes.
const LIMIT_BYTES: u64 = 32;
const MOVE_TIMEOUT: Duration = Duration::from_secs(20);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Counts as struck only if an object that was inline has moved.
pub(crate) async fn move_inline(
    world: &World,
    recorder: &Recorder,
    dice: &Dice,
    options: &Options,
) {
    let index = dice.index(options.voters.into());
    let strike = recorder.strike("move-inline", format!("node-{}", index + 1));
    let at = recorder.now_us();
    let mut writer = Client::new(WRITER, world, recorder, &Etags::default(), options.seed);
    let is_written = writer.put_of(dice.index(options.gateways.into()), KEY, OBJECT_BYTES).await;
    if !is_written || is_inline(world).await != Some(true) {
        return recorder.missed(strike, "no inline object was written");
    }
    let set_limit = |bytes| {
        if let Some(client) = world.client(index) {
            client.set_inline_limit(bytes);
        }
    };
    let (began, mut has_moved) = (Instant::now(), false);
    while !has_moved && began.elapsed() < MOVE_TIMEOUT {
        // A restart resets the limit.
        set_limit(LIMIT_BYTES);
        tokio::time::sleep(CHECK_INTERVAL).await;
        has_moved = is_inline(world).await == Some(false);
    }
    set_limit(INLINE_BYTES_MAX as u64);
    if has_moved {
        recorder.healed(strike, at, "an inline object has moved to the data disks");
    } else {
        recorder.missed(strike, "the object has not moved");
    }
}

/// `None` if the object cannot be read.
async fn is_inline(world: &World) -> Option<bool> {
    let read = |client: ashlar_client::Client| async move {
        let row = client.bucket(&bucket()).await.ok()??.row;
        let at = KeyPoint::new(row.bucket, KEY);
        let query = RangeQuery::Object { at: at.clone(), bucket_epoch: row.epoch, span: Span::All };
        let object = client.query(&at, query).await.ok()?.into_object()?;
        Some(matches!(object.pieces.first()?, Piece::Inline { .. }))
    };
    ask(world, CHECK_INTERVAL, read).await
}
