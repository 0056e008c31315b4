//! Balances the bytes of one profile across disks.
//!
//! Slots go from disks above their share to disks below it, so little more than the excess is copied. Every move lowers the
//! sum of the squared deviations, so moves end. Among suitable slots, the choice keeps large and small ones mixed on each
//! disk: new writes follow the number of slots, which therefore has to stay even too.

use crate::domains::{count, to_f64};
use crate::ring::{Fixed, score};
use crate::sizes::SlotSizes;
use crate::solver::Solver;
use ashlar_types::PgId;
use std::collections::{BTreeMap, BTreeSet};

/// Rebalancing starts when a disk deviates from its share by this fraction, and by [`START_BYTES`].
const START: f64 = 0.08;
/// Smaller deviations come and go with a few seconds of writes and their garbage, above all while a disk is offline.
const START_BYTES: f64 = 256.0 * 1024.0 * 1024.0;
/// A disk is filled until it lacks at most this fraction of its share.
const STOP: f64 = 0.025;
/// Where no slot fits, the best move is chosen among this many disks that offer one.
const PARTNERS_MAX: usize = 16;

/// A slot that goes from one disk to another, by the solver's indices.
#[derive(Clone, Copy)]
pub(crate) struct Transfer {
    pub(crate) group: PgId,
    pub(crate) giver: usize,
    pub(crate) taker: usize,
}

/// The bytes on each disk, by the solver's index.
pub(crate) struct Fill<'a> {
    sizes: &'a SlotSizes,
    disks: Vec<Load>,
    /// Disks from the emptiest to the fullest.
    order: BTreeSet<(u64, usize)>,
    filling: BTreeSet<usize>,
    /// Disks for which no move was found.
    stuck: Vec<bool>,
    /// The average size of the slots that are not empty.
    mean_bytes: f64,
}

struct Load {
    share_bytes: f64,
    bytes: f64,
    /// The sizes of the slots that are not empty, in an order that is unrelated to their age.
    slots: BTreeMap<(u64, PgId), f64>,
}

impl Load {
    fn excess_bytes(&self) -> f64 {
        self.bytes - self.share_bytes
    }

    fn deviation(&self) -> f64 {
        self.excess_bytes() / self.share_bytes
    }

    /// The bits of non-negative floats sort like their values.
    fn rank(&self) -> u64 {
        (self.bytes / self.share_bytes).abs().to_bits()
    }

    /// How much the squared deviation, weighted by the share, falls when `bytes` are added.
    fn gain(&self, bytes: f64) -> f64 {
        -bytes * (2.0 * self.excess_bytes() + bytes) / self.share_bytes
    }
}

impl<'a> Fill<'a> {
    pub(crate) fn new(
        solver: &Solver<'_>,
        sizes: &'a SlotSizes,
        groups: &BTreeMap<PgId, Vec<Option<usize>>>,
    ) -> Self {
        let used = || groups.keys().map(|&id| sizes.of(id)).filter(|&bytes| bytes > 0);
        let total: f64 = used().map(to_f64).sum();
        let load = |at| Load {
            share_bytes: (solver.share(at) * total).max(1.0),
            bytes: 0.0,
            slots: BTreeMap::new(),
        };
        let mut fill = Self {
            sizes,
            disks: (0..solver.disks()).map(load).collect(),
            order: (0..solver.disks()).map(|at| (0, at)).collect(),
            filling: BTreeSet::new(),
            stuck: vec![used().next().is_none(); solver.disks()],
            mean_bytes: total / count(used().count().max(1)),
        };
        for (&id, homes) in groups {
            homes.iter().flatten().for_each(|&at| fill.note_move(id, None, at));
        }
        fill
    }

    pub(crate) fn is_empty(&self, group: PgId) -> bool {
        self.sizes.of(group) == 0
    }

    pub(crate) fn has_data(&self) -> bool {
        self.mean_bytes > 0.0
    }

    pub(crate) fn is_uneven(&self, at: usize) -> bool {
        let disk = &self.disks[at];
        disk.deviation().abs() > START && disk.excess_bytes().abs() > START_BYTES
    }

    /// From now on, moves bring this disk up to its share.
    pub(crate) fn start_filling(&mut self, at: usize) {
        self.filling.insert(at);
    }

    pub(crate) fn is_filling(&self, at: usize) -> bool {
        self.filling.contains(&at)
    }

    /// Other disks take part only as partners, so that one new disk does not cause moves between all the old ones.
    fn needs_move(&self, at: usize) -> bool {
        !self.stuck[at]
            && (self.is_uneven(at) || (self.disks[at].deviation() < -STOP && self.is_filling(at)))
    }

    pub(crate) fn note_move(&mut self, group: PgId, giver: Option<usize>, taker: usize) {
        if self.is_empty(group) {
            return;
        }
        let bytes = to_f64(self.sizes.of(group));
        for (at, change) in giver.map(|at| (at, -bytes)).into_iter().chain([(taker, bytes)]) {
            let [item, member] = [group.0.into(), at as u128].map(|id| Fixed(id.to_be_bytes()));
            let (disk, key) = (&mut self.disks[at], (score(item, member), group));
            self.order.remove(&(disk.rank(), at));
            disk.bytes += change;
            self.order.insert((disk.rank(), at));
            if change > 0.0 {
                disk.slots.insert(key, bytes);
            } else {
                disk.slots.remove(&key);
            }
        }
    }

    /// The best of `disks` for a slot that has to leave its home. `None` for an empty slot.
    pub(crate) fn best_home(
        &self,
        group: PgId,
        disks: impl Iterator<Item = usize>,
    ) -> Option<usize> {
        if self.is_empty(group) {
            return None;
        }
        let bytes = to_f64(self.sizes.of(group));
        disks.max_by(|&a, &b| self.disks[a].gain(bytes).total_cmp(&self.disks[b].gain(bytes)))
    }

    /// A move for the disk that deviates most and has one. `may_pair` rules out a giver and a taker for all groups at once.
    pub(crate) fn next_transfer(
        &mut self,
        may_pair: &dyn Fn(usize, usize) -> bool,
        is_legal: &dyn Fn(Transfer) -> bool,
    ) -> Option<Transfer> {
        loop {
            let mut open = self.order.iter().map(|&(_, at)| at).filter(|&at| self.needs_move(at));
            let distance = |at: usize| self.disks[at].deviation().abs();
            let ends = [open.next(), open.next_back()].into_iter().flatten();
            let worst = ends.max_by(|&a, &b| distance(a).total_cmp(&distance(b)))?;
            let is_far = distance(worst) > START;
            let all = self.order.iter().map(|&(_, at)| at);
            let is_pair = |&(giver, taker): &(usize, usize)| may_pair(giver, taker);
            let found = if self.disks[worst].deviation() > 0.0 {
                self.choose(all.map(|at| (worst, at)).filter(is_pair), is_far, is_legal)
            } else {
                self.choose(all.rev().map(|at| (at, worst)).filter(is_pair), is_far, is_legal)
            };
            if found.is_some() {
                return found;
            }
            self.stuck[worst] = true;
        }
    }

    /// The first move that takes neither disk beyond its share. Failing that, for a disk that `is_far` from its share, the
    /// move that gains most.
    fn choose(
        &self,
        pairs: impl Iterator<Item = (usize, usize)>,
        is_far: bool,
        is_legal: &dyn Fn(Transfer) -> bool,
    ) -> Option<Transfer> {
        let (mut best, mut best_gain, mut partners) = (None, 0.0, 0);
        for (giver, taker) in pairs {
            let (from, to) = (&self.disks[giver], &self.disks[taker]);
            if from.deviation() - to.deviation() < STOP || partners == PARTNERS_MAX {
                break;
            }
            let is_direct = from.deviation() > 0.0 && to.deviation() < 0.0;
            let room = (from.excess_bytes() + STOP * from.share_bytes)
                .min(STOP * to.share_bytes - to.excess_bytes());
            let wants_large = self.skew(from) > self.skew(to);
            let mut fitting = None;
            for (&(_, group), &bytes) in &from.slots {
                let (transfer, gain) =
                    (Transfer { group, giver, taker }, from.gain(-bytes) + to.gain(bytes));
                // The two disks would do little more than change places.
                if gain < STOP * bytes {
                    continue;
                }
                if is_direct && bytes <= room {
                    let is_wanted = (bytes > self.mean_bytes) == wants_large;
                    if (is_wanted || fitting.is_none()) && is_legal(transfer) {
                        fitting = Some(transfer);
                        if is_wanted {
                            break;
                        }
                    }
                } else if is_far && gain > best_gain && is_legal(transfer) {
                    (best, best_gain) = (Some(transfer), gain);
                }
            }
            if fitting.is_some() {
                return fitting;
            }
            partners += usize::from(best.is_some());
        }
        best
    }

    /// Positive if the slots of a disk are larger than average.
    fn skew(&self, disk: &Load) -> f64 {
        (disk.bytes - self.mean_bytes * count(disk.slots.len())) / disk.share_bytes
    }
}
