//! Two buckets take random writes, while their transfers and receipts are delayed, repeated and lost.

use super::site::{START_MS, Site, message};
use crate::tests::attributes::retag;
use crate::tests::feed::{LEFT, RIGHT};
use crate::tests::merge::split;
use crate::tests::support::*;
use crate::tests::workload::delete_version;
use ashlar_types::replication::*;
use ashlar_types::*;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const SEEDS: u64 = 60;
const STEPS: u64 = 90;

struct Run {
    seed: u64,
    draws: u64,
    sites: [Site; 2],
    /// The sender, the entry, and whether it has arrived at least once.
    transfers: Vec<(usize, QueueEntry, bool)>,
    written: Vec<VersionName>,
    deleted: Vec<VersionName>,
}

impl Run {
    fn below(&mut self, bound: usize) -> usize {
        self.draws += 1;
        let drawn = xxh3_64_with_seed(&self.draws.to_le_bytes(), self.seed);
        usize::try_from(drawn % bound.max(1) as u64).unwrap()
    }

    fn step(&mut self) {
        let (side, key) = (self.below(2), ["a", "z"][self.below(2)]);
        self.sites[side].clock_ms = START_MS + self.below(50) as u64;
        let versions = self.sites[side].versions();
        let version = versions.get(self.below(versions.len())).map(|(key, it)| (key, it.name()));
        let (transfer, tag) = (self.below(self.transfers.len()), self.below(100).to_string());
        match (self.below(12), version) {
            (0 | 1, _) => self.written.push(self.sites[side].put(key)),
            (2, _) => drop(self.sites[side].send(delete(key, WriteCondition::Always))),
            (3, Some((key, name))) => {
                self.sites[side].send(delete_version(key, name));
                self.deleted.push(name);
            }
            (4, Some((key, name))) => {
                self.sites[side].send(RangeOp::ChangeAttribute(retag(key, Some(name), Some(&tag))));
            }
            (5 | 6, _) => {
                let queued = [Lane::Waiting, Lane::Retry].map(|lane| self.sites[side].queue(lane));
                self.transfers.extend(queued.concat().into_iter().map(|it| (side, it, false)));
            }
            (7..10, _) => self.deliver(transfer),
            _ => {
                if let Some((side, entry, has_arrived)) = self.transfers.get(transfer) {
                    let result =
                        if *has_arrived { TransferResult::Done } else { TransferResult::Failed };
                    self.sites[*side].acknowledge(entry, result);
                }
            }
        }
    }

    fn deliver(&mut self, transfer: usize) {
        if let Some((side, entry, has_arrived)) = self.transfers.get_mut(transfer) {
            let op = message(self.sites[*side].number, entry);
            assert_eq!(
                self.sites[1 - *side].send(op),
                Outcome::Applied(Applied::Done),
                "seed {}",
                self.seed
            );
            *has_arrived = true;
        }
    }

    fn drain(&mut self) {
        let [one, two] = &mut self.sites;
        let is_drained = (0..3).any(|_| one.drain_to(two) + two.drain_to(one) == 0);
        assert!(is_drained, "seed {}: changes circulate", self.seed);
    }
}

#[test]
fn c15_two_buckets_converge_and_nothing_deleted_returns() {
    for (seed, versioning) in
        (0..SEEDS).zip([Versioning::Off, Versioning::Suspended, Versioning::On].into_iter().cycle())
    {
        let sites = [1, 2].map(|number| Site::linked(number, versioning));
        let mut run =
            Run { seed, draws: 0, sites, transfers: vec![], written: vec![], deleted: vec![] };
        for step in 0..STEPS {
            run.step();
            if step == seed {
                split(&mut run.sites[0].range, LEFT, RIGHT, "m");
            }
        }
        run.drain();
        let versions = run.sites[0].versions();
        assert_eq!(run.sites[1].versions(), versions, "seed {seed}");
        for transfer in 0..run.transfers.len() {
            run.deliver(transfer);
        }
        for site in &run.sites {
            assert_eq!(site.versions(), versions, "seed {seed}: a late transfer had an effect");
        }
        for name in
            run.written.iter().chain(&run.deleted).filter(|name| **name != VersionName::Null)
        {
            let exists = versions.iter().any(|(_, version)| version.name() == *name);
            assert_eq!(exists, !run.deleted.contains(name), "seed {seed}: {name}");
        }
    }
}
