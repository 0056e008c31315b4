//! The feature `sleep`: makes faults strike sleeping ranges.

use crate::options::{Feature, Options, Part};
use crate::record::Recorder;
use crate::world::World;
use std::time::Duration;

/// Clients pause in the second half of each cycle, which is longer than an election timeout.
const CYCLE_US: u64 = 5_000_000;

pub(crate) fn begin(world: &World, options: &Options) {
    if options.has(Feature::Sleep) {
        (0..world.count()).for_each(|index| world.hardware(index).odds.always("sleep-early"));
    }
}

/// Waits for the end of the clients' common pause.
pub(crate) async fn pause(recorder: &Recorder, options: &Options) {
    let left_us = CYCLE_US - recorder.now_us() % CYCLE_US;
    if options.has(Feature::Sleep) && left_us < CYCLE_US / 2 {
        tokio::time::sleep(Duration::from_micros(left_us)).await;
    }
}

/// The feature takes effect when a fault begins while a replica sleeps.
pub(crate) fn count_fault(world: &World, recorder: &Recorder, options: &Options) {
    let has_sleepers = |index: usize| {
        let count = world.look(index, |machine| Some(machine.node()?.meta()?.sleeping_replicas()));
        count.flatten().is_some_and(|count| count > 0)
    };
    if options.has(Feature::Sleep) && (0..world.count()).any(has_sleepers) {
        recorder.took_effect(Part::Feature(Feature::Sleep), 1);
    }
}
