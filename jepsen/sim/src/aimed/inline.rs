//! Lowers the inline limit of one metadata node, so that inline content moves to the data disks under the other faults.

use crate::machines::Machine;
use crate::options::{Dice, Options};
use crate::record::Recorder;
use crate::world::World;
use ashlar_types::INLINE_BYTES_MAX;

/// Toggles the limit and returns at once, so that splits and merges can happen during the moves. A restart also resets it.
pub(crate) fn move_inline(world: &World, recorder: &Recorder, dice: &Dice, options: &Options) {
    let index = dice.index(options.voters.into());
    let strike = recorder.strike("move-inline", format!("node-{}", index + 1));
    let at = recorder.now_us();
    let toggle = |machine: &Machine| {
        let (client, max) = (machine.node()?.client(), INLINE_BYTES_MAX as u64);
        // Lower than the setting allows, because many workloads write only a few bytes.
        let bytes = if client.cluster_inline_limit() < max { max } else { 32 };
        client.set_inline_limit(bytes);
        Some(bytes)
    };
    match world.look(index, toggle).flatten() {
        Some(bytes) => recorder.healed(strike, at, &format!("its inline limit is {bytes} bytes")),
        None => recorder.missed(strike, "it is not running"),
    }
}
