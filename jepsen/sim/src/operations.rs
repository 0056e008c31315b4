//! Operator procedures: topology changes, migration, recoveries, and acting on the cluster's advice (O1, O3, O4).
//!
//! Topology changes, migration and the restore after a runaway key run beside the other workloads.
//!
//! Recoveries and advice run in a phase after the other checks, because a rollback has no place in a linearizable history.
//! That phase is a random sequence of steps on the data that the run has left, with a writer and faults of its own. It ends at
//! its first finding.

mod access;
mod admin;
mod advice;
mod changes;
mod contents;
mod holds;
pub(crate) mod migrate;
mod rollback;
pub(crate) mod runaway;
pub(crate) mod storage_policy;
pub(crate) mod topology;
mod writes;

use crate::invariants::c15::setup;
use crate::invariants::d7;
use crate::nemesis::Nemesis;
use crate::options::{Dice, Fault, Options, Part, Work};
use crate::record::Recorder;
use crate::run::heal;
use crate::second_site;
use crate::world::World;
use access::Access;
pub(crate) use admin::Admin;
use anyhow::{Context as _, Result, ensure};
use ashlar::audit::AuditReport;
use contents::Contents;
use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, join_all};
use holds::Holds;
use std::collections::BTreeMap;
use writes::Writes;

/// The bucket of this phase's writer.
const BUCKET: &str = "operations";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Save,
    Release,
    ChangeObjects,
    ChangeProfile,
    ChangeAccess,
    Snapshot,
    Topology(Fault),
    Recover,
    Redo,
    Restore,
    ReleaseAll,
    CanStop,
    Tolerate,
    Detach,
}

/// The cluster, and the model of what it has promised.
struct Operator {
    world: World,
    admin: Admin,
    recorder: Recorder,
    options: Options,
    /// Each step has its own, so that a change of timing leaves the later steps alone.
    dice: Dice,
    steps: usize,
    /// Every bucket except [`BUCKET`].
    contents: Contents,
    writes: Writes,
    access: Access,
    holds: Holds,
    /// The steps that took effect.
    done: Vec<Step>,
}

/// Runs the phase, if the run has a workload for it. Returns how often each step took effect.
pub(crate) async fn run(
    world: &World,
    recorder: &Recorder,
    options: &Options,
) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    if !options.work.iter().any(|work| matches!(work, Work::Recovery | Work::Advice)) {
        return counts;
    }
    match Operator::start(world, recorder, options).await {
        Ok(mut operator) => {
            if operator.run().await.is_some() {
                d7::check(world, recorder);
            }
            for step in operator.done {
                *counts.entry(format!("operator {}", step.name())).or_default() += 1;
            }
        }
        Err(error) => recorder.find("L1", format!("the operator phase cannot start: {error:#}")),
    }
    counts
}

impl Operator {
    async fn start(world: &World, recorder: &Recorder, options: &Options) -> Result<Self> {
        let admin = Admin::new(world, options.seed);
        topology::cancel_drains(&admin).await?;
        changes::remove_lifecycle_rules(&admin).await?;
        let writes = Writes::new(setup::create(world, BUCKET, false).await?, options.seed);
        writes.fill().await;
        let access = Access::start(&admin).await?;
        Ok(Self {
            contents: Contents::read(&admin, access.root()).await?,
            world: world.clone(),
            recorder: recorder.clone(),
            options: Options { last_cut: false, ..options.clone() },
            dice: Dice::new(options.seed),
            steps: 0,
            holds: Holds::default(),
            done: Vec::new(),
            admin,
            writes,
            access,
        })
    }

    /// `None` after a finding.
    async fn run(&mut self) -> Option<()> {
        let dice = Dice::named(self.options.seed, "operator steps");
        let [recovers, takes_advice] =
            [Work::Recovery, Work::Advice].map(|work| self.options.work.contains(&work));
        let mut changes =
            vec![Step::ChangeObjects, Step::ChangeProfile, Step::ChangeAccess, Step::Snapshot];
        let topology = self.options.faults.iter().filter(|it| topology::FAULTS.contains(it));
        changes.extend(topology.copied().map(Step::Topology));
        // The hold of a backup would hide a failure of a recovery's hold.
        let saves = if self.options.seed.is_multiple_of(4) { 0 } else { 65 };
        for _ in 0..dice.between(2, 3) {
            for (step, percent) in [(Step::Save, saves), (Step::Release, 25)] {
                if recovers && dice.percent(percent) {
                    self.step(step).await?;
                }
            }
            for _ in 0..dice.between(1, 2) {
                self.step(dice.pick(&changes)).await?;
            }
            if takes_advice {
                self.step(dice.pick(&[Step::CanStop, Step::Tolerate, Step::Detach])).await?;
            }
            if recovers {
                let mut rollbacks = vec![Step::Recover];
                rollbacks.extend(self.holds.backups.iter().map(|_| Step::Restore));
                rollbacks.extend(self.holds.generations.iter().map(|_| Step::Redo));
                self.step(dice.pick(&rollbacks)).await?;
            }
        }
        if recovers && dice.percent(30) {
            self.step(Step::ReleaseAll).await?;
        }
        Some(())
    }

    async fn step(&mut self, step: Step) -> Option<()> {
        self.steps += 1;
        self.dice = Dice::named(self.options.seed, &format!("operator step {}", self.steps));
        self.recorder.note(&format!("operator: {}", step.name()));
        let result = match step.allows_faults() && self.dice.percent(35) {
            true => self.under_faults(step).await,
            false => self.execute(step).await,
        };
        match result {
            Ok(false) => {}
            Ok(true) => {
                self.done.push(step);
                if let Some(work) = step.work() {
                    self.recorder.took_effect(Part::Work(work), 1);
                }
            }
            Err(error) => {
                let earlier = Vec::from_iter(self.done.iter().map(|it| it.name())).join(", ");
                let invariant = match step.work() {
                    _ if error.is::<access::Violation>() => "O4",
                    Some(Work::Advice) => "O1",
                    Some(_) => "O3",
                    None => "L1",
                };
                let what = format!("{} after ({earlier}): {error:#}", step.name());
                self.recorder.find(invariant, what);
                return None;
            }
        }
        Some(())
    }

    /// Returns whether the step took effect.
    fn execute(&mut self, step: Step) -> LocalBoxFuture<'_, Result<bool>> {
        match step {
            Step::Save => self.save().boxed_local(),
            Step::Release => self.release().boxed_local(),
            Step::ChangeObjects => self.change_objects().boxed_local(),
            Step::ChangeProfile => self.change_profile().boxed_local(),
            Step::ChangeAccess => self.access.change(&self.admin, &self.dice).boxed_local(),
            Step::Snapshot => self.take_snapshot().boxed_local(),
            Step::Topology(fault) => self.change_topology(fault).boxed_local(),
            Step::Recover => self.recover().boxed_local(),
            Step::Redo => self.redo().boxed_local(),
            Step::Restore => self.restore().boxed_local(),
            Step::ReleaseAll => self.release_all().boxed_local(),
            Step::CanStop => self.stop_nodes().boxed_local(),
            Step::Tolerate => self.exhaust_tolerance().boxed_local(),
            Step::Detach => self.detach_disk().boxed_local(),
        }
    }

    /// Runs a step during a few seconds of writes and of those faults of the run that need no repair.
    async fn under_faults(&mut self, step: Step) -> Result<bool> {
        let mut options = Options { seed: self.dice.u64(), ..self.options.clone() };
        options.faults.retain(|fault| second_site::FAULTS.contains(fault));
        // These faults must not enter the history, whose clients have finished.
        let (world, recorder) = (self.world.clone(), Recorder::begin());
        world.resume_faults();
        let nemeses = Nemesis::all(&world, &recorder, &options).map(|it| tokio::spawn(it.work()));
        let writer = self.writes.start();
        tokio::time::sleep(self.dice.millis(500, 3_000)).await;
        let duration = self.dice.millis(500, 2_000);
        let faults = async {
            tokio::time::sleep(duration).await;
            world.end_safety();
            join_all(nemeses).await;
            heal(&world, &options).await;
        };
        let (result, ()) = futures::future::join(self.execute(step), faults).await;
        writer.stop().await;
        for finding in recorder.findings() {
            self.recorder.find(finding.invariant, finding.what);
        }
        self.admin.await_ready().await?;
        result
    }

    /// Compares all buckets with the model.
    async fn check_data(&mut self) -> Result<()> {
        self.writes.check().await?;
        self.contents.update(Contents::read(&self.admin, self.access.root()).await?)
    }

    /// Covers the objects that [`Contents`] does not download.
    async fn audit(&self) -> Result<AuditReport> {
        let report = self.admin.audit().await.context("no audit finishes")?;
        ensure!(report.lost.is_empty(), "objects are lost, such as {:?}", report.lost.first());
        Ok(report)
    }
}

impl Step {
    fn name(self) -> &'static str {
        match self {
            Self::Save => "save",
            Self::Release => "release",
            Self::ChangeObjects => "change-objects",
            Self::ChangeProfile => "change-profile",
            Self::ChangeAccess => "change-access",
            Self::Snapshot => "snapshot",
            Self::Topology(_) => "change-topology",
            Self::Recover => "recover",
            Self::Redo => "redo",
            Self::Restore => "restore",
            Self::ReleaseAll => "release-all",
            Self::CanStop => "can-stop",
            Self::Tolerate => "tolerate",
            Self::Detach => "detach",
        }
    }

    /// The workload whose promise this step checks.
    fn work(self) -> Option<Work> {
        match self {
            Self::Recover | Self::Redo | Self::Restore => Some(Work::Recovery),
            Self::CanStop | Self::Tolerate | Self::Detach => Some(Work::Advice),
            _ => None,
        }
    }

    fn allows_faults(self) -> bool {
        matches!(self, Self::Save | Self::Release | Self::ChangeProfile | Self::Topology(_))
    }
}
