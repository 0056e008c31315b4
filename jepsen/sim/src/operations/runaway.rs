//! C17: a key with only `s3:*` cannot change a bucket's past, and one restore undoes its changes of objects and settings.
//!
//! A round records the bucket, lets the key damage it, and restores it. The workload ends at its first finding.

mod attack;
mod history;
mod objects;
mod plan;
mod request;
mod restore;
mod session;
mod settings;
mod setup;
mod state;

use crate::options::{Dice, Options, Part, Work};
use crate::record::Recorder;
use crate::webhook::Webhook;
use crate::world::World;
use anyhow::{Context as _, Result};
use history::Source;
use plan::{Cleanup, Plan, Round, SourceKind};
use session::Session;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinHandle;

const ID: &str = "C17";

/// The workload, once its first round has a source.
pub(crate) struct Prepared {
    session: Arc<Session>,
    plan: Plan,
    dice: Dice,
    source: Source,
    _target: Webhook,
}

/// The running workload.
pub(crate) struct Runaway {
    session: Arc<Session>,
    rounds: JoinHandle<Result<()>>,
}

impl Prepared {
    /// Runs before the first fault.
    pub(crate) async fn new(world: &World, recorder: &Recorder, options: &Options) -> Result<Self> {
        let (plan, dice) = (Plan::draw(options), Dice::named(options.seed, "runaway actions"));
        recorder.note(&format!("runaway: {plan:?}"));
        let session = Arc::new(setup::connect(world, recorder, options).await?);
        let target = setup::add_target(world, options.seed).await?;
        setup::fill(&session, &plan, &dice).await.context("cannot fill the bucket")?;
        let source = Source::record(&session, &plan.first).await?;
        if plan.attacks_early {
            attack::run(&session, &dice, &source.state).await?;
        }
        Ok(Self { session, plan, dice, source, _target: target })
    }

    pub(crate) fn start(self) -> Runaway {
        self.session.begin_faults();
        Runaway { session: Arc::clone(&self.session), rounds: tokio::spawn(self.run()) }
    }

    async fn run(self) -> Result<()> {
        let Self { session, plan, dice, source, .. } = &self;
        tokio::time::sleep(dice.millis(500, 4_000)).await;
        if !plan.attacks_early {
            attack::run(session, dice, &source.state).await?;
        }
        undo(session, &plan.first, source.clone()).await.context("first round")?;
        if let Some(round) = &plan.second {
            let source = Source::record(session, round).await?;
            attack::run(session, dice, &source.state).await?;
            undo(session, round, source).await.context("second round")?;
        }
        setup::clean_up(session).await
    }
}

impl Runaway {
    /// Called once the network is healed and all nodes have started.
    pub(crate) fn end_faults(&self) {
        self.session.end_faults();
    }

    /// Waits for the last round. Returns how often each step took effect.
    pub(crate) async fn check(self, recorder: &Recorder) -> Result<BTreeMap<String, usize>> {
        if let Err(error) = self.rounds.await? {
            recorder.find(ID, format!("runaway key: {error:#}"));
        }
        recorder.took_effect(Part::Work(Work::Runaway), self.session.counted(restore::RESTORES));
        Ok(self.session.counts())
    }
}

/// The part of a round that follows the damage.
async fn undo(session: &Session, round: &Round, mut source: Source) -> Result<()> {
    if round.source == SourceKind::Pinned {
        source.pin(session, &round.name).await?;
    }
    source.check(session).await.context("before the restore")?;
    // This comes last, because it also stops the key itself and root's downloads.
    if round.denies_all {
        attack::deny_all(session).await?;
    }
    let restored = Box::pin(restore::run(session, &source)).await?;
    if round.cleanup == Cleanup::Purge {
        source.purge_later_versions(session).await?;
    }
    source.check(session).await.context("after the restore")?;
    match round.cleanup {
        Cleanup::None => return Ok(()),
        Cleanup::Purge => {}
        Cleanup::EndHistory => history::end(session, &restored).await?,
    }
    let now = state::read_versions(session, None).await?;
    state::compare(&now, &restored).context("erasing history has changed the bucket")
}
