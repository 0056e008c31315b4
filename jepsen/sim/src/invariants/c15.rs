//! C15: linked buckets converge once they reach each other, no acknowledged version is lost, and no deleted version returns.
//!
//! The run's bucket has a mirror from the start, and gets a one-way destination during the faults. Another pair of buckets
//! replicates both ways while both sites write.

mod archive;
mod copies;
pub(crate) mod setup;
pub(crate) mod state;
pub(super) mod writer;

use super::c14::eventually;
use super::o4;
use crate::client::BUCKET;
use crate::models::other_buckets;
use crate::options::{Dice, Feature, Options, Part, Work};
use crate::record::Recorder;
use crate::second_site::SecondSite;
use crate::world::World;
use anyhow::{Context as _, Result};
use state::{Side, Versions};
use std::time::Duration;
use tokio::task::JoinHandle;
use writer::Writes;

const ID: &str = "C15";
/// Longer than any request between the sites can be delayed.
const LATE_REQUESTS: Duration = Duration::from_secs(60);

/// The replicated buckets of a run.
pub(crate) struct Links {
    site: SecondSite,
    one_way: [Side; 2],
    /// `None` if objects have parts that are too small for S3.
    mirror: Option<[Side; 2]>,
    two_way: [Side; 2],
    copies: Vec<[Side; 2]>,
    archive: JoinHandle<Option<String>>,
    late_link: JoinHandle<Option<()>>,
    writers: Vec<JoinHandle<Writes>>,
}

impl Links {
    /// Starts the second site, its faults and the writers.
    pub(crate) async fn start(first: &World, options: &Options) -> Result<Self> {
        let mut site = SecondSite::start(first, 0, options).await?;
        if options.has(Feature::Encryption) {
            o4::create_named_key(&site.world).await?;
        }
        let (second, is_versioned) = (&site.world, options.has(Feature::Versioning));
        let source = Side::new(first, BUCKET);
        let one_way = [source.clone(), setup::create(second, "copy", is_versioned).await?];
        let mirror = [source, setup::create(second, "mirror", false).await?];
        // Each site splits the bucket that has the name of the run's.
        let two_way = [
            setup::create(
                first,
                if options.work.contains(&Work::Failover) { "linked" } else { "shared" },
                is_versioned,
            )
            .await?,
            setup::create(second, BUCKET, is_versioned).await?,
        ];
        let [near, far] = &two_way;
        for (from, to) in [(near, far), (far, near)] {
            setup::add_target(&from.world, &to.world).await.context("cannot add a target")?;
            setup::link(from, to).await.context("cannot add a two-way rule")?;
        }
        let mirror = (!options.work.contains(&Work::Uploads)).then_some(mirror);
        if let Some([from, to]) = &mirror {
            setup::mirror(from, to, true).await.context("cannot add a mirror")?;
        }
        let mut copies = Vec::new();
        for bucket in other_buckets(options) {
            copies.push(copies::link(first, second, bucket).await?);
        }
        let archived = archive::link(first, second).await?;
        let archive = tokio::spawn(archive::run(archived, options.clone()));
        site.start_faults(first);
        let ([from, to], delay) = (one_way.clone(), Dice::new(options.seed).millis(0, 10_000));
        let late_link = tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            setup::link(&from, &to).await
        });
        let writers = (0..4).map(|number| {
            let side = two_way[number % 2].clone();
            tokio::spawn(writer::write(side, number as u64, options.clone()))
        });
        Ok(Self {
            writers: writers.collect(),
            site,
            one_way,
            mirror,
            two_way,
            copies,
            archive,
            late_link,
        })
    }

    /// Waits until replication no longer holds back the lifecycle rules.
    pub(crate) async fn await_expiring(
        &mut self,
        recorder: &Recorder,
        options: &Options,
    ) -> Result<()> {
        self.site.heal(&self.one_way[0].world).await?;
        if options.work.contains(&Work::Failover) {
            // A paired site expires versions without regard to this site's destinations.
            tokio::time::sleep(LATE_REQUESTS).await;
            return Ok(());
        }
        for sides in &self.copies {
            copies::await_expiring(sides, recorder).await;
        }
        Ok(())
    }

    /// Compares the buckets after the faults are over.
    pub(crate) async fn check(mut self, recorder: &Recorder) -> Result<()> {
        self.site.heal(&self.one_way[0].world).await?;
        if self.late_link.await?.is_none() {
            recorder.find(ID, "cannot add a rule".to_owned());
        }
        if let Some(key) = self.archive.await? {
            recorder.find(ID, format!("a mirror without deletes has lost {key}"));
        }
        let writes = futures::future::try_join_all(self.writers).await?;
        tokio::time::sleep(LATE_REQUESTS).await;
        let copied = converged("one-way", &self.one_way, Side::versions, recorder).await;
        recorder.took_effect(Part::Work(Work::Replicate), copied.map_or(0, |all| all.len()));
        for sides in &self.copies {
            copies::check(sides, recorder).await;
        }
        if let Some(mirror) = &self.mirror {
            converged("mirror", mirror, Side::current_objects, recorder).await;
        }
        if let Some(versions) = converged("two-way", &self.two_way, Side::versions, recorder).await
            && let Some(problem) = writer::problem(&writes, &versions)
        {
            recorder.find(ID, problem);
        }
        self.site.stop(recorder).await
    }
}

/// Waits until nothing is queued and both sides list the same, and compares the content. Returns the listing.
pub(super) async fn converged(
    name: &str,
    sides: &[Side; 2],
    list: impl AsyncFn(&Side) -> Option<Versions>,
    recorder: &Recorder,
) -> Option<Versions> {
    let [from, to] = sides;
    let compare = || async {
        let backlogs = [from.backlog().await, to.backlog().await];
        let (own, other) = list(from).await.zip(list(to).await).ok_or("no listing")?;
        if let Some(difference) = state::difference(&own, &other) {
            return Err(format!("{difference}; backlogs: {backlogs:?}"));
        }
        if backlogs.iter().any(|backlog| backlog.as_ref().is_none_or(|it| !it.is_empty())) {
            return Err(format!("the backlogs are {backlogs:?}"));
        }
        Ok(own)
    };
    let Some(versions) = eventually(|| async { compare().await.ok() }).await else {
        let problem = compare().await.err().unwrap_or_default();
        recorder.find(ID, format!("the {name} buckets do not converge: {problem}"));
        return None;
    };
    recorder.note(&format!("the {name} buckets have {} versions", versions.len()));
    for ((key, _), version) in versions.iter().filter(|(_, version)| version.object.is_some()) {
        let own = eventually(|| from.read(key, version.name)).await;
        if own.is_none() || own != eventually(|| to.read(key, version.name)).await {
            recorder.find(ID, format!("the {name} buckets differ in the content of {key}"));
            break;
        }
    }
    Some(versions)
}
