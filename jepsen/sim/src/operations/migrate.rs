//! Migrates a bucket from a single-node store while faults occur.
//!
//! A client writes to the source during the copy, and to the cluster after the switch. One model covers both. As soon as the
//! migration is reported as finished, the source is switched off (O1).

mod upset;

use super::admin::{Admin, retry, retry_for};
use super::contents::Contents;
use super::writes::Writes;
use crate::invariants::c15::setup;
use crate::invariants::c15::state::Side;
use crate::machines::{Machines, root_key};
use crate::options::{Dice, Feature, Options, Part, Work};
use crate::record::Recorder;
use crate::run::found;
use crate::world::World;
use anyhow::{Result, ensure};
use ashlar_api::Empty;
use ashlar_api::migration::{
    EndMigration, FINISH_MIGRATION, GET_MIGRATION, MigrationRequest, Phase, START_MIGRATION,
    SWITCH_MIGRATION,
};
use std::time::Duration;
use tokio::task::JoinHandle;
use upset::Upset;

const BUCKET: &str = "migrated";
const SOURCE_ADDRESS_OFFSET: u8 = 150;
/// Allows for two passes at the limited rate.
const PHASE_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Migration {
    admin: Admin,
    source: Admin,
    is_versioned: bool,
    upset: Option<Upset>,
    client: JoinHandle<Result<Writes>>,
}

impl Migration {
    /// Starts and fills the source, and starts the copy.
    pub(crate) async fn start(
        world: &World,
        recorder: &Recorder,
        options: &Options,
    ) -> Result<Self> {
        let dice = Dice::named(options.seed, "migration source");
        let topology = Options {
            address_offset: SOURCE_ADDRESS_OFFSET,
            nodes: 1,
            voters: 1,
            gateways: 1,
            spares: 0,
            disks: 1,
            ranges: 1,
            ..Options::of(dice.u64())
        };
        let source = World::new(Machines::lay_out_on(world.fabric().clone(), &topology)?, recorder);
        found(&source, 1).await?;
        let is_versioned = options.has(Feature::Versioning);
        let writes = Writes::new(setup::create(&source, BUCKET, is_versioned).await?, dice.u64());
        writes.fill().await;
        let (upset, upsetter) = (Upset::draw(options.seed), Admin::new(&source, options.seed));
        if let Some(upset) = upset {
            upset.prepare(&upsetter).await?;
        }

        let (mut request, key) = (MigrationRequest::default(), root_key());
        (request.url, request.no_identities) = (setup::endpoint(&source), true);
        (request.access_key, request.secret_key) = (key.access_key, key.secret_key);
        // A slow copy leaves keys to be fetched on demand.
        request.objects_per_second = dice.percent(50).then_some(2);
        let admin = Admin::new(world, dice.u64());
        retry(|| admin.call(START_MIGRATION, request.clone())).await?;
        let client =
            tokio::spawn(run_client(Admin::new(world, dice.u64()), writes, upsetter, upset));
        Ok(Self { admin, source: Admin::new(&source, dice.u64()), is_versioned, upset, client })
    }

    pub(crate) async fn check(self, recorder: &Recorder) {
        match self.finish().await {
            Ok(()) => recorder.took_effect(Part::Work(Work::Migrate), 1),
            Err(error) => recorder.find("O1", format!("migration: {error:#}")),
        }
    }

    async fn finish(self) -> Result<()> {
        let Self { admin, source, is_versioned, upset, client } = self;
        // The source refuses signatures from a wrong clock.
        (0..admin.world.count()).for_each(|index| admin.world.hardware(index).skew.set_ms(0));
        let writes = client.await??;
        let versions = Contents::of_bucket(&source, &root_key(), BUCKET).await?;
        let lost_key = upset.and_then(Upset::lost_key);
        for phase in [Phase::Switched, Phase::Finished] {
            retry_for(PHASE_TIMEOUT, || advance(&admin, phase, lost_key.is_some())).await?;
        }
        source.world.kill(0).await;
        let findings = retry(|| admin.call(GET_MIGRATION, Empty {})).await?.findings;
        let is_exact =
            findings.iter().filter(|it| it.blocking).map(|it| it.subject.as_str()).eq(lost_key);
        ensure!(is_exact, "the report should block on {lost_key:?} only: {findings:?}");
        if let Some(upset) = upset {
            upset.check(&admin).await?;
        }
        writes.check().await?;
        if is_versioned {
            versions.check_kept_in(&Contents::of_bucket(&admin, &root_key(), BUCKET).await?)?;
        }
        writes.check_writable().await
    }
}

/// Runs until the faults are over, and returns the model of the migrated bucket.
async fn run_client(
    admin: Admin,
    at_source: Writes,
    source: Admin,
    upset: Option<Upset>,
) -> Result<Writes> {
    let writer = at_source.start();
    tokio::time::sleep(admin.dice.millis(1_000, 10_000)).await;
    if let Some(upset) = upset {
        upset.apply(&source).await?;
        // Either a copy pass or the switch notices the change.
        tokio::time::sleep(admin.dice.millis(0, 3_000)).await;
    }
    writer.stop().await;
    let writes = at_source.moved_to(Side::new(&admin.world, BUCKET));
    let mut writer = None;
    while !admin.world.is_safety_over() {
        if writer.is_some() {
            writes.probe().await?;
        } else if advance(&admin, Phase::Switched, false).await.is_ok() {
            writer = Some(writes.start());
        }
        tokio::time::sleep(admin.dice.millis(20, 400)).await;
    }
    if let Some(writer) = writer {
        writer.stop().await;
    }
    Ok(writes)
}

/// Succeeds if the migration is in `phase`, and otherwise requests its next phase.
async fn advance(admin: &Admin, phase: Phase, accept: bool) -> Result<()> {
    let mut status = admin.call(GET_MIGRATION, Empty {}).await?;
    if status.phase == Phase::Copying {
        status = admin.call(SWITCH_MIGRATION, Empty {}).await?;
    } else if (status.phase, phase) == (Phase::Switched, Phase::Finished) {
        let mut request = EndMigration::default();
        request.accept = accept;
        admin.call(FINISH_MIGRATION, request).await?;
    }
    ensure!(status.phase == phase, "it is not {phase}: {status:?}");
    Ok(())
}
