//! A second cluster on the network of a run. It has its own faults, and the link between the clusters fails at random.

use crate::invariants::{d4, o4};
use crate::machines::Machines;
use crate::nemesis::Nemesis;
use crate::options::{Dice, Fault, Feature, Options, Work};
use crate::record::Recorder;
use crate::run::{end, found, heal, supervise};
use crate::s3_port::Routing;
use crate::world::World;
use anyhow::Result;
use ashlar_host::Passage;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::task::JoinHandle;

const NODES: u8 = 3;
const SEED_SALT: u64 = 0x2_517e;
/// The faults of the run that also affect this cluster. They need no operator afterwards.
pub(crate) const FAULTS: [Fault; 15] = [
    Fault::Kill,
    Fault::PowerOne,
    Fault::PowerSome,
    Fault::PowerAll,
    Fault::PowerMidWrite,
    Fault::Pause,
    Fault::Partition,
    Fault::PartitionLeader,
    Fault::SlowDisk,
    Fault::FullDisk,
    Fault::FailedSync,
    Fault::ClockJump,
    Fault::Split,
    Fault::Merge,
    Fault::HandOver,
];

pub(crate) struct SecondSite {
    pub(crate) world: World,
    options: Options,
    recorder: Recorder,
    tasks: Vec<JoinHandle<()>>,
    is_healed: bool,
    is_over: Arc<AtomicBool>,
}

impl SecondSite {
    /// Starts the cluster beside `first`. The clusters of a run have consecutive numbers from 0.
    pub(crate) async fn start(first: &World, number: u8, options: &Options) -> Result<Self> {
        let options = Options {
            seed: options.seed ^ (SEED_SALT << number),
            address_offset: 100 + 10 * number,
            nodes: NODES,
            voters: NODES,
            gateways: NODES,
            spares: 0,
            faults: FAULTS.into_iter().filter(|fault| options.faults.contains(fault)).collect(),
            // These set the length of a lifecycle day.
            work: options
                .work
                .iter()
                .copied()
                .filter(|work| work.has_lifecycle() || *work == Work::History)
                .collect(),
            ..options.clone()
        };
        let recorder = Recorder::begin();
        let world = World::new(Machines::lay_out_on(first.fabric().clone(), &options)?, &recorder);
        found(&world, NODES.into()).await?;
        world.set_routing(Routing::new(&options, &recorder));
        if options.has(Feature::Encryption) {
            o4::save_master_key(&world).await?;
        }
        Ok(Self {
            world,
            options,
            recorder,
            tasks: Vec::new(),
            is_healed: false,
            is_over: Arc::default(),
        })
    }

    /// Injects faults for as long as `first` has them.
    pub(crate) fn start_faults(&mut self, first: &World) {
        let nemeses = Nemesis::all(&self.world, &self.recorder, &self.options);
        self.tasks.extend(nemeses.map(|nemesis| tokio::spawn(nemesis.work())));
        let (sites, dice) = ([first.clone(), self.world.clone()], Dice::new(self.options.seed));
        self.tasks.push(tokio::spawn(async move {
            while !sites[0].is_safety_over() {
                tokio::time::sleep(dice.millis(200, 5_000)).await;
                partition(&sites, &dice).await;
            }
            sites[1].end_safety();
        }));
    }

    /// Waits for the last fault, restarts the nodes, and corrects the clocks of both sites, because signatures expire.
    pub(crate) async fn heal(&mut self, first: &World) -> Result<()> {
        if std::mem::replace(&mut self.is_healed, true) {
            return Ok(());
        }
        for task in self.tasks.drain(..) {
            task.await?;
        }
        for site in [first, &self.world] {
            (0..site.count()).for_each(|index| site.hardware(index).skew.set_ms(0));
        }
        heal(&self.world, &self.options).await;
        self.tasks.push(tokio::spawn(supervise(self.world.clone(), self.is_over.clone())));
        Ok(())
    }

    /// Audits the cluster's extents, stops it, and passes its findings on.
    pub(crate) async fn stop(self, recorder: &Recorder) -> Result<()> {
        d4::check(&self.world, &self.recorder, &self.options).await;
        self.is_over.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await?;
        }
        end(&self.world, &self.recorder).await;
        for finding in self.recorder.findings() {
            recorder.find(finding.invariant, format!("the second site: {}", finding.what));
        }
        Ok(())
    }
}

/// Closes one or both directions between the sites for a while. Held packets arrive afterwards.
async fn partition(sites: &[World; 2], dice: &Dice) {
    let directions: &[[usize; 2]] = dice.pick(&[&[[0, 1]][..], &[[1, 0]], &[[0, 1], [1, 0]]]);
    let set = |passage| {
        for &[from, to] in directions {
            for &from in sites[from].addresses() {
                for &to in sites[to].addresses() {
                    sites[0].fabric().set_passage(from, to, passage);
                }
            }
        }
    };
    set(if dice.percent(70) { Passage::Held } else { Passage::Refused });
    tokio::time::sleep(dice.millis(200, 8_000)).await;
    set(Passage::Open);
}
