//! An index of slots by disk, to find the next move of a rebalance without visiting every group.

use crate::solver::Solver;
use ashlar_types::PgId;
use std::collections::BTreeSet;

pub(crate) struct Givers {
    /// The slots on each disk, by the solver's index.
    slots: Vec<BTreeSet<(PgId, usize)>>,
    /// Zones in which some group may take another slot. Any other zone can only exchange slots among its own disks.
    open_zones: BTreeSet<usize>,
}

impl Givers {
    pub(crate) fn new<'a>(
        solver: &Solver<'_>,
        groups: impl Iterator<Item = (&'a PgId, &'a Vec<Option<usize>>)>,
    ) -> Self {
        let mut slots = vec![BTreeSet::new(); solver.disks()];
        let mut open_zones = BTreeSet::new();
        for (&id, homes) in groups {
            open_zones.extend(solver.zones_below_bound(homes));
            for (slot, home) in homes.iter().enumerate() {
                if let Some(at) = *home {
                    slots[at].insert((id, slot));
                }
            }
        }
        Self { slots, open_zones }
    }

    /// Reports whether the zone of a disk allows it to give any slot to `taker`.
    pub(crate) fn may_give_to(&self, solver: &Solver<'_>, taker: usize) -> impl Fn(usize) -> bool {
        let zone = solver.zone(taker);
        let is_open = self.open_zones.contains(&zone);
        move |giver| is_open || solver.zone(giver) == zone
    }

    /// The first legal slot of the most over-full disks that have one, and its disk.
    pub(crate) fn best(
        &self,
        solver: &Solver<'_>,
        taker: usize,
        is_legal: impl Fn(PgId, usize) -> bool,
    ) -> Option<((PgId, usize), usize)> {
        let is_near = self.may_give_to(solver, taker);
        let (mut best, mut least) = (None, 0.0);
        for giver in (0..solver.disks()).filter(|&at| is_near(at)) {
            let behind = solver.behind(giver);
            if behind > least {
                continue;
            }
            let is_better = |slot: &(PgId, usize)| {
                behind < least || best.is_some_and(|(first, _)| *slot < first)
            };
            let mut better = self.slots[giver].iter().copied().take_while(is_better);
            if let Some(slot) = better.find(|&(id, _)| is_legal(id, giver)) {
                (best, least) = (Some((slot, giver)), behind);
            }
        }
        best
    }

    pub(crate) fn note_move(
        &mut self,
        solver: &Solver<'_>,
        slot: (PgId, usize),
        giver: usize,
        taker: usize,
    ) {
        self.slots[giver].remove(&slot);
        self.slots[taker].insert(slot);
        if solver.zone(giver) != solver.zone(taker) {
            self.open_zones.insert(solver.zone(giver));
        }
    }
}
