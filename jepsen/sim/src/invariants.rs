//! Checks of the guarantees against the cluster's internal state, one file each. The clients'
//! history is checked separately, by `ashlar-check`.
//!
//! Some violations are transient, or show only against an earlier state. [`watch`] therefore
//! samples the nodes during the faults, and [`Seen`] compares the samples with the final state.

pub(crate) mod arrived;
pub(crate) mod c13;
pub(crate) mod c14;
pub(crate) mod c15;
pub(crate) mod c16;
pub(crate) mod c17;
pub(crate) mod d1;
pub(crate) mod d2;
pub(crate) mod d3;
pub(crate) mod d4;
pub(crate) mod d6;
pub(crate) mod d7;
mod deeds;
pub(crate) mod l1;
pub(crate) mod named;
pub(crate) mod o4;
pub(crate) mod r1;
pub(crate) mod r10;
pub(crate) mod r12;
pub(crate) mod r4;
pub(crate) mod r7;
pub(crate) mod r8;
pub(crate) mod whole;

use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use ashlar::node::RunningNode;
use ashlar_meta::GroupStatus;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The observations collected during the faults.
#[derive(Default)]
pub(crate) struct Seen {
    leaders: r1::Leaders,
    peaks: r7::Peaks,
    maps: r12::Maps,
    deeds: deeds::Deeds,
}

/// Samples all nodes until the safety phase ends. It only reads their memory, so it does not affect
/// the run.
pub(crate) async fn watch(world: World, recorder: Recorder, options: Options) -> Seen {
    let mut seen = Seen::default();
    while !world.is_safety_over() {
        tokio::time::sleep(LOOK_EVERY).await;
        r4::look_for_diverged(&world, &recorder);
        r8::look(&world, &recorder, &options);
        let standings = standings(&world);
        r8::look_at_logs(&recorder, &standings);
        seen.leaders.look(&recorder, &standings);
        seen.peaks.look(&standings);
        seen.maps.look(&world, &recorder);
        seen.deeds.look(&world, &standings);
    }
    seen
}

impl Seen {
    /// The automatic actions of the nodes that were observed, with their counts.
    pub(crate) fn deeds(&self) -> [(String, usize); 2] {
        self.deeds.counted()
    }

    /// Runs the final comparisons, once all nodes serve again and the writers have stopped.
    pub(crate) fn check(mut self, world: &World, recorder: &Recorder, options: &Options) {
        let standings = standings(world);
        self.leaders.look(recorder, &standings);
        self.peaks.check(recorder, options, &standings);
        self.maps.check(world, recorder);
        r8::check(recorder, options, &standings);
        d6::check(world, recorder, options);
    }
}

/// A node number, counted from 1, and the status of one of its replicas.
pub(crate) type Standing = (usize, GroupStatus);

/// The replica statuses of all running nodes.
pub(crate) fn standings(world: &World) -> Vec<Standing> {
    let mut all = Vec::new();
    for index in 0..world.count() {
        let status = |node: &RunningNode| node.meta().map(|meta| meta.status());
        let status = world.look(index, |machine| machine.node().and_then(status)).flatten();
        all.extend(status.unwrap_or_default().into_iter().map(|group| (index + 1, group)));
    }
    all
}
