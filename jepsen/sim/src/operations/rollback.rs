//! Destroys the metadata, and brings it back with `ashlar recover` or from a backup (`docs/operate/backup.md`).

use super::Operator;
use super::admin::{retry, unless_status};
use super::holds::{Backup, Generation, State};
use crate::machines::Machine;
use anyhow::{Context as _, Result, bail, ensure};
use ashlar::backup::restore_to;
use ashlar_api::Empty;
use ashlar_api::access::CONFIRM_RESTORE;
use ashlar_host::{CutStyle, Disk, DiskImage, SimDisk};
use ashlar_server::recover::{self, Action, Plan, Request};
use ashlar_types::{ClusterMap, Epoch, Role, RootAnswer, decode};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// A recovery from the archive may lose the writes of this interval.
const LOSS_MAX: Duration = Duration::from_secs(10);
const EXCHANGE: &str = "/exchange";
const BACKUP: &str = "/backup";

impl Operator {
    pub(super) async fn recover(&mut self) -> Result<bool> {
        let ended = self.outage(self.dice.pick(&[0, 0, 0, 1, 2])).await?;
        Box::pin(self.recover_from(ended)).await
    }

    async fn recover_from(&mut self, ended: Generation) -> Result<bool> {
        let is_lossless = self.recover_in_turn(None).await?;
        let mut state = ended.state.clone();
        if is_lossless {
            state.writes = self.writes.possible(Instant::now());
        }
        self.resume(ended, state, is_lossless).await
    }

    /// Repeats an earlier recovery with `--from-generation`.
    pub(super) async fn redo(&mut self) -> Result<bool> {
        let from = self.holds.generations[self.dice.index(self.holds.generations.len())].clone();
        let ended = self.outage(self.dice.pick(&[0, usize::MAX])).await?;
        if let Err(error) = self.recover_in_turn(Some(from.number)).await {
            // The command may refuse to orphan a held backup. It then advises a plain recovery, which must work.
            let refusal = format!("{error:#}");
            let names_backup = self.holds.backups.iter().any(|it| refusal.contains(&it.hold));
            if !(names_backup && refusal.contains("needs its own cluster map")) {
                return Err(error);
            }
            return Box::pin(self.recover_from(ended)).await.map(|_| false);
        }
        let resumed = self.resume(ended, from.state, false).await;
        resumed.with_context(|| format!("from generation {}", from.number))
    }

    pub(super) async fn restore(&mut self) -> Result<bool> {
        let backup = self.holds.backups[self.dice.index(self.holds.backups.len())].clone();
        let ended = self.outage(0).await?;
        let index = self.dice.pick(&self.world.with_role(Role::Meta));
        self.restore_on(index, &backup, None).await?;
        self.access.restore(&backup.access);
        self.start_nodes().await?;
        let confirm =
            || async { unless_status(409, self.admin.call(CONFIRM_RESTORE, Empty {}).await) };
        if retry(confirm).await?.is_some() {
            return self.check_rollback(ended, backup.state, false).await;
        }
        // The node lost power before it had saved the last cluster map. The refusal advises a restore with `--map`.
        tokio::time::sleep(LOSS_MAX).await;
        self.cut_all().await;
        self.destroy_metadata(0)?;
        let map = self.newer_map(index, ended.number)?;
        let map = map.context("the confirmation is refused, although the newest map was used")?;
        self.restore_on(index, &backup, Some(&map)).await?;
        let next = Generation { number: ended.number + 1, state: backup.state.clone() };
        self.holds.generations.push(ended);
        self.resume(next, backup.state, false).await
    }

    async fn restore_on(&self, index: usize, backup: &Backup, map: Option<&[u8]>) -> Result<()> {
        let machine = self.world.take(index).context("the machine is in use")?;
        let (dir, map_file) = (Path::new(BACKUP), Path::new(BACKUP).join("cluster-map"));
        machine.host.disk().put_image(dir, &backup.files);
        let (host, life) = machine.host.boot();
        if let Some(map) = map {
            host.disk.replace(&map_file, map)?;
        }
        let map_file = map.map(|_| map_file.as_path());
        let restored = Box::pin(restore_to(&host, dir, machine.config(), map_file)).await;
        machine.host.cut_power(&life, CutStyle::DropAll).await;
        self.world.give_back(index, machine);
        restored.map(drop)
    }

    /// The newest copy of a generation's cluster map, if this node has only older ones.
    fn newer_map(&self, index: usize, generation: u64) -> Result<Option<Vec<u8>>> {
        let copies = |index| map_copies(&self.world.hardware(index).disk, generation);
        let own = copies(index)?.into_keys().max();
        let mut all = BTreeMap::new();
        for other in self.world.members() {
            all.extend(copies(other)?);
        }
        Ok(all.pop_last().filter(|(epoch, _)| Some(*epoch) > own).map(|(_, bytes)| bytes))
    }

    /// Cuts the power of all nodes during writes, and deletes the metadata of all but `survivors` of them.
    async fn outage(&mut self, survivors: usize) -> Result<Generation> {
        let number = ClusterMap::restorations_at(retry(|| self.admin.map()).await?.epoch);
        let (writer, duration) = match self.dice.percent(35) {
            true => (self.writes.start_inline(), 2 * LOSS_MAX),
            false => (self.writes.start(), LOSS_MAX),
        };
        // The earlier steps are then outside the interval that may be lost.
        tokio::time::sleep(duration + self.dice.millis(0, 4_000)).await;
        if self.dice.percent(50) {
            self.access.change(&self.admin, &self.dice).await?;
        }
        let since = Instant::now() - LOSS_MAX;
        self.cut_all().await;
        writer.stop().await;
        self.destroy_metadata(survivors)?;
        let state = State { contents: self.contents.clone(), writes: self.writes.possible(since) };
        Ok(Generation { number, state })
    }

    async fn cut_all(&self) {
        let styles =
            [CutStyle::KeepAll, CutStyle::DropAll, CutStyle::Torn { seed: self.dice.u64() }];
        for index in self.world.members() {
            self.world.cut(index, self.dice.pick(&styles)).await;
        }
    }

    fn destroy_metadata(&self, survivors: usize) -> Result<()> {
        let mut intact = self.world.with_role(Role::Meta);
        while intact.len() > survivors {
            let index = intact.swap_remove(self.dice.index(intact.len()));
            self.world
                .look(index, Machine::destroy_metadata)
                .context("the machine is in use")??;
        }
        Ok(())
    }

    /// Carries an exchange directory to the machines that the command names. Returns whether it claims to have lost nothing.
    async fn recover_in_turn(&mut self, from_generation: Option<u64>) -> Result<bool> {
        let (mut waiting, mut exchange) = (self.world.members(), DiskImage::default());
        for _ in 0..=self.world.count() {
            let index = self.dice.pick(&waiting);
            let machine = self.world.take(index).context("the machine is in use")?;
            let plan = Box::pin(recover_on(&machine, from_generation, &mut exchange)).await;
            self.world.give_back(index, machine);
            let (plan, conflicts) =
                plan.with_context(|| format!("recover fails on node-{}", index + 1))?;
            match &plan.action {
                Action::Contribute(nodes) => {
                    waiting = nodes.iter().filter_map(|&node| self.world.index_of(node)).collect();
                    ensure!(!waiting.is_empty(), "recover waits for unknown nodes: {nodes:?}");
                }
                Action::Restore(_) => {
                    self.access.note_conflicts(&conflicts);
                    ensure!(!plan.lacks_hold(), "recover finds no hold for the generation");
                    return Ok(plan.salvage.as_ref().is_some_and(|it| it.is_lossless()));
                }
                other => bail!("recover on node-{} decides on {other:?}", index + 1),
            }
        }
        bail!("no machine finishes the recovery")
    }

    /// Starts the nodes, which must serve `state`.
    async fn resume(&mut self, ended: Generation, state: State, is_lossless: bool) -> Result<bool> {
        self.start_nodes().await?;
        retry(|| self.admin.call(CONFIRM_RESTORE, Empty {})).await?;
        self.check_rollback(ended, state, is_lossless).await
    }

    async fn start_nodes(&self) -> Result<()> {
        for index in self.world.with_role(Role::Data) {
            remove_node_records(&self.world.hardware(index).disk)?;
        }
        self.world.start_all().await;
        self.admin.await_ready().await
    }

    async fn check_rollback(
        &mut self,
        ended: Generation,
        state: State,
        is_lossless: bool,
    ) -> Result<bool> {
        self.access.check(&self.admin).await?;
        self.check_holds(ended, is_lossless).await?;
        let orphans = self.audit().await?.orphans;
        ensure!(is_lossless || orphans == 0, "the audit frees {orphans} extents that are held");
        self.writes.roll_back(&state.writes).await?;
        self.contents = state.contents;
        self.check_data().await.map(|()| true)
    }
}

/// A machine's readable copies of a generation's cluster map, by epoch (`docs/formats/backup.md`).
fn map_copies(disk: &(dyn Disk + 'static), generation: u64) -> Result<BTreeMap<Epoch, Vec<u8>>> {
    let read = |dir: PathBuf| {
        let bytes = disk.read(&dir.join(format!("cluster-map-{generation}"))).ok()?;
        let RootAnswer::WholeMap(Some(map)) = decode(bytes.get(4..)?).ok()? else { return None };
        Some((ClusterMap::from(*map).epoch, bytes))
    };
    Ok(disk.list(Path::new("/"))?.into_iter().filter_map(read).collect())
}

/// On a data node, `ashlar server` keeps the records that a recovery writes up to date. A simulated node does not, so the next
/// recovery would take outdated members and keys from them.
fn remove_node_records(disk: &SimDisk) -> Result<()> {
    for dir in disk.list(Path::new("/"))? {
        for record in ["ashlar.node-a", "ashlar.node-b"].map(|name| dir.join(name)) {
            if disk.exists(&record) {
                disk.remove_file(&record)?;
                disk.sync_dir(&dir)?;
            }
        }
    }
    Ok(())
}

/// Returns the plan that was carried out, and the conflicts that it reports.
async fn recover_on(
    machine: &Machine,
    from: Option<u64>,
    exchange: &mut DiskImage,
) -> Result<(Plan, BTreeSet<String>)> {
    let (disk, dir, mut request) = (machine.host.disk(), Path::new(EXCHANGE), Request::default());
    request.nodes.push(machine.config().clone());
    (request.exchange, request.from_generation) = (Some(dir.to_owned()), from);
    disk.put_image(dir, exchange);
    let (host, life) = machine.host.boot();
    let plan = recover::plan(&host, request).await?;
    let installed = plan.execute(&host).await?;
    *exchange = disk.image(dir);
    disk.put_image(dir, &DiskImage::default());
    machine.host.cut_power(&life, CutStyle::DropAll).await;
    Ok((plan, installed.map(|it| it.access_conflicts).unwrap_or_default()))
}
