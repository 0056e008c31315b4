//! O3: the states to which the cluster has promised to return, and the holds that keep their data.

use super::Operator;
use super::access::Access;
use super::admin::{retry, retry_for, unless_status};
use super::contents::Contents;
use super::writes::Possible;
use anyhow::{Context as _, Result, ensure};
use ashlar::backup;
use ashlar_api::Empty;
use ashlar_api::holds::{ADD_HOLD, AddHold, LIST_HOLDS, RELEASE_HOLDS, ReleaseHolds};
use ashlar_host::DiskImage;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

/// Two rounds of a collector that has backed off to a minute.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(130);
const AUDIT_INTERVAL: Duration = Duration::from_secs(5);
/// The prefix of the holds that `--keep-deleted` adds.
const UNNAMED: &str = "backup-";

#[derive(Default)]
pub(super) struct Holds {
    pub(super) backups: Vec<Backup>,
    /// The restore generations from which a recovery can be redone.
    pub(super) generations: Vec<Generation>,
    released: BTreeSet<String>,
}

/// The data that a rollback must yield.
#[derive(Clone)]
pub(super) struct State {
    pub(super) contents: Contents,
    pub(super) writes: Possible,
}

#[derive(Clone)]
pub(super) struct Backup {
    pub(super) hold: String,
    pub(super) files: DiskImage,
    pub(super) state: State,
    pub(super) access: Access,
}

#[derive(Clone)]
pub(super) struct Generation {
    pub(super) number: u64,
    pub(super) state: State,
}

impl Generation {
    fn hold(&self) -> String {
        format!("recovery-{}", self.number + 1)
    }
}

impl Operator {
    /// Saves a backup with `--hold` or `--keep-deleted`.
    pub(super) async fn save(&mut self) -> Result<bool> {
        let name = self.dice.percent(60).then(|| format!("step-{}", self.steps));
        if let Some(name) = &name {
            let mut request = AddHold::default();
            request.name.clone_from(name);
            let add =
                || async { unless_status(409, self.admin.call(ADD_HOLD, request.clone()).await) };
            retry(add).await?;
        }
        let (files, writes) = retry(|| self.save_once(name.is_none())).await?;
        let hold = match name {
            Some(name) => name,
            None => {
                let replaced = self.holds.backups.extract_if(.., |it| it.hold.starts_with(UNNAMED));
                self.holds.released.extend(replaced.map(|backup| backup.hold));
                let mut listed = self.listed_holds().await?.into_iter();
                listed.find(|name| name.starts_with(UNNAMED)).context("the backup has no hold")?
            }
        };
        let state = State { contents: self.contents.clone(), writes };
        self.holds.backups.push(Backup { hold, files, state, access: self.access.clone() });
        Ok(true)
    }

    /// Releases the holds of all recoveries, or that of one backup.
    pub(super) async fn release(&mut self) -> Result<bool> {
        let Holds { backups, generations, .. } = &mut self.holds;
        let names = if !generations.is_empty() && self.dice.percent(60) {
            generations.drain(..).map(|generation| generation.hold()).collect()
        } else if backups.len() > 1 {
            vec![backups.remove(self.dice.index(backups.len())).hold]
        } else {
            return Ok(false);
        };
        self.release_holds(names).await.map(|()| true)
    }

    /// Without holds, the data that they kept must be freed, and nothing else.
    pub(super) async fn release_all(&mut self) -> Result<bool> {
        let names = self.listed_holds().await?;
        if names.is_empty() {
            return Ok(false);
        }
        self.holds = Holds::default();
        self.release_holds(names).await?;
        let collection = retry_for(COLLECTION_TIMEOUT, || async {
            tokio::time::sleep(AUDIT_INTERVAL).await;
            let report = self.audit().await?;
            let left = report.garbage + report.orphans;
            ensure!(left == 0, "{left} unreferenced extents remain");
            Ok(())
        });
        collection.await?;
        self.check_data().await.map(|()| true)
    }

    /// Compares the holds after a rollback. A recovery that lost nothing need not hold the generation that it `ended`.
    pub(super) async fn check_holds(&mut self, ended: Generation, is_lossless: bool) -> Result<()> {
        let listed = self.listed_holds().await?;
        if !is_lossless || listed.contains(&ended.hold()) {
            self.holds.generations.push(ended);
        }
        let backups = self.holds.backups.iter().map(|backup| backup.hold.clone());
        for name in backups.chain(self.holds.generations.iter().map(Generation::hold)) {
            ensure!(listed.contains(&name), "the hold {name} is missing from {listed:?}");
        }
        for name in listed {
            ensure!(!self.holds.released.contains(&name), "the released hold {name} has returned");
        }
        Ok(())
    }

    async fn save_once(&self, keeps_deleted: bool) -> Result<(DiskImage, Possible)> {
        let (began, world) = (Instant::now(), self.world.clone());
        let dir = PathBuf::from(format!("/backup-{}", self.recorder.now_us()));
        let files = self.admin.ask(move |it| async move {
            let saving = Box::pin(backup::save(&it.host, &it.member, &dir));
            match keeps_deleted {
                true => backup::keep_deleted(&it.member, saving).await?,
                false => saving.await?,
            };
            let files = world.hardware(it.index).disk.image(&dir);
            it.host.disk.remove_dir_all(&dir)?;
            Ok(files)
        });
        Ok((files.await?, self.writes.possible(began)))
    }

    async fn release_holds(&mut self, names: Vec<String>) -> Result<()> {
        let mut request = ReleaseHolds::default();
        request.names = names;
        let release =
            || async { unless_status(404, self.admin.call(RELEASE_HOLDS, request.clone()).await) };
        retry(release).await?;
        self.holds.released.extend(request.names);
        Ok(())
    }

    async fn listed_holds(&self) -> Result<Vec<String>> {
        let holds = retry(|| self.admin.call(LIST_HOLDS, Empty {})).await?;
        Ok(holds.into_iter().map(|hold| hold.name).collect())
    }
}
