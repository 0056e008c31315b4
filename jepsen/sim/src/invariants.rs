//! Promises that are looked at in the cluster itself, one file each. What clients saw is judged by `ashlar-check`.
//!
//! Some are broken for a moment only, or show in what was there before: [`watch`] looks at the nodes while faults strike, and
//! [`Seen`] compares in the end.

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

/// What nodes have shown until now.
#[derive(Default)]
pub(crate) struct Seen {
    leaders: r1::Leaders,
    peaks: r7::Peaks,
    maps: r12::Maps,
    deeds: deeds::Deeds,
}

/// Looks at all nodes, until the safety phase is over. It only reads what they have in memory: nothing of a run depends on it.
pub(crate) async fn watch(world: World, recorder: Recorder, options: Options) -> Seen {
    let mut seen = Seen::default();
    while !world.is_safety_over() {
        tokio::time::sleep(LOOK_EVERY).await;
        r4::look_for_distrusted(&world, &recorder);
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
    /// What nodes have done by themselves, and how often that was seen.
    pub(crate) fn deeds(&self) -> [(String, usize); 2] {
        self.deeds.counted()
    }

    /// Compares with what nodes show once all of them serve again, and nobody writes.
    pub(crate) fn check(mut self, world: &World, recorder: &Recorder, options: &Options) {
        let standings = standings(world);
        self.leaders.look(recorder, &standings);
        self.peaks.check(recorder, options, &standings);
        self.maps.check(world, recorder);
        r8::check(recorder, options, &standings);
        d6::check(world, recorder, options);
    }
}

/// How a group stands on a node, with the number of that.
pub(crate) type Standing = (usize, GroupStatus);

/// Those of all nodes that serve.
pub(crate) fn standings(world: &World) -> Vec<Standing> {
    let mut all = Vec::new();
    for index in 0..world.count() {
        let status = |node: &RunningNode| node.meta().map(|meta| meta.status());
        let status = world.look(index, |machine| machine.node().and_then(status)).flatten();
        all.extend(status.unwrap_or_default().into_iter().map(|group| (index + 1, group)));
    }
    all
}
