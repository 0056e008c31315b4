//! Disks that are not what they were: gone, wiped, an older image, a copy of another one (`docs/guarantees.md`).
//!
//! A machine is taken out of the world while what it has is wrong, so that nobody else starts it then. What the cluster must
//! do with such a disk or node is to notice it, and to refuse it or take it as new; meanwhile clients go on.

use super::{Nemesis, SPARE_BYTES, leave_room};
use crate::invariants::r10;
use crate::losses::{self, Lost};
use crate::machines::Machine;
use ashlar_host::{Disk as _, DiskImage, SimDisk};
use ashlar_types::{ClusterMap, DiskId, NodeId};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// How long a node may take to be ready before something is done to it that wants that.
const READY_PATIENCE: Duration = Duration::from_secs(10);
/// How long a wrong disk or node stands there, unless it is noticed before.
const WRONG_MAX: Duration = Duration::from_secs(8);
const LOOK_EVERY: Duration = Duration::from_millis(100);

impl Nemesis {
    /// One disk of the machine that suffers is lost: its directory is gone, or empty. Then an operator replaces it.
    pub(super) async fn lose_disk(&self) {
        let index = self.options.sufferer();
        let served = self.world.look(index, Machine::served_disks).unwrap_or_default();
        let Some((dir, disk)) = self.pick_of(&served) else { return };
        let Some(node) = self.node(index) else { return };
        let strike = self.recorder.strike("lose-disk", format!("{} {disk}", Self::name(index)));
        let at = self.recorder.now_us();
        let Some(mut machine) = self.world.take(index) else {
            return self.recorder.missed(strike, "somebody works on the machine");
        };
        machine.kill().await;
        // nothing can move there now: what the map says of this machine stays so
        let is_spare = self.world.lost().is_none() && self.others_suffice(index, node).await;
        let place = is_spare.then(|| self.lose(&mut machine, &dir, served.len() == 1)).flatten();
        let lost = place.map(|place| Lost { disk, place });
        let is_lost = lost.is_some();
        if is_lost {
            self.world.set_lost(lost);
        }
        self.world.start_held(index, &mut machine).await;
        self.world.give_back(index, machine);
        if !is_lost {
            return self.recorder.missed(strike, "others would not make up for it now");
        }
        let replaced = self.replace_lost().await;
        self.recorder.healed(strike, at, &format!("its directory is empty; {replaced}"));
    }

    /// The machine that suffers is off, an operator declares its disks dead, and it returns intact.
    pub(super) async fn dead_disks(&self) {
        let index = self.options.sufferer();
        let served = self.world.look(index, Machine::served_disks).unwrap_or_default();
        let Some(node) = self.node(index).filter(|_| !served.is_empty()) else { return };
        let Some(mut machine) = self.world.take(index) else { return };
        let strike = self.recorder.strike("dead-disks", Self::name(index));
        let at = self.recorder.now_us();
        machine.kill().await;
        let disks = served.into_iter().map(|(_, disk)| disk).collect();
        let asked = (index + 1) % self.world.count();
        let are_dead = self.others_suffice(index, node).await
            && losses::declare_dead(&self.world, asked, disks).await;
        self.rest(0, 8_000).await;
        self.world.start_held(index, &mut machine).await;
        self.world.give_back(index, machine);
        if !are_dead {
            return self.recorder.missed(strike, "the disks could not be declared dead");
        }
        self.rest(0, 8_000).await;
        self.recorder.healed(strike, at, "the dead disks are back");
    }

    /// Gives the directory that a new disk may have. Where it was the only disk the node cannot start without another one: then
    /// its configuration has to name it, and a place that never had a disk, because the node would miss that one there.
    fn lose(&self, machine: &mut Machine, dir: &Path, is_only_one: bool) -> Option<PathBuf> {
        let place = machine.make_place().ok()?;
        let disk = machine.host.disk();
        disk.put_image(dir, &DiskImage::default());
        if self.dice.percent(50) {
            disk.remove_dir_all(dir).ok()?;
        } else if !is_only_one && self.dice.percent(50) {
            // the new one is mounted in the same place
            return Some(dir.to_owned());
        }
        if is_only_one {
            machine.add_to_config(&place);
        }
        Some(place)
    }

    /// Whether no group has more than one shard on a machine: only then all others have what it loses.
    async fn others_suffice(&self, index: usize, node: NodeId) -> bool {
        let others = (0..self.world.count()).filter(|&other| other != index);
        for (client, life) in others.filter_map(|other| self.asked(other)) {
            let asking = life.spawn(async move { client.map_now().await.ok() });
            if let Ok(Ok(Some(map))) = tokio::time::timeout(READY_PATIENCE, asking).await {
                return map.groups.values().all(|group| {
                    let all = group.homes.iter().copied().chain(group.moving.map(|(_, to)| to));
                    all.filter(|disk| is_of(&map, *disk, node)).count() <= 1
                });
            }
        }
        false
    }

    /// For a while an older image of a disk is in its place. A boot in between is known to the cluster, so that it can tell.
    pub(super) async fn old_disk(&self) {
        let index = self.options.sufferer();
        let served = self.world.look(index, Machine::served_disks).unwrap_or_default();
        let Some((dir, disk)) = self.pick_of(&served) else { return };
        let Some(old) = self.image(index, &dir).await else { return };
        let name = format!("{} {disk}", Self::name(index));
        self.mistake("old-disk", index, name, &dir, old, is_out).await;
    }

    /// For a while a copy of another machine's disk is in its place.
    pub(super) async fn foreign_disk(&self) {
        let index = self.options.sufferer();
        let others: Vec<usize> = (0..self.world.count()).filter(|&other| other != index).collect();
        let other = self.dice.pick(&others);
        let served = |index| self.world.look(index, Machine::served_disks).unwrap_or_default();
        let (own, foreign) = (served(index), served(other));
        let (Some((dir, _)), Some((from, copied))) = (self.pick_of(&own), self.pick_of(&foreign))
        else {
            return;
        };
        let copy = self.world.hardware(other).disk.image(&from);
        let name = format!("{} has a copy of {copied}", Self::name(index));
        self.mistake("foreign-disk", index, name, &dir, copy, is_out).await;
    }

    /// For a while a whole machine is an older image of itself. Nothing else strikes meanwhile.
    pub(super) async fn old_node(&self) {
        let index = self.options.sufferer();
        if !self.all_get_ready().await {
            return;
        }
        let Some(old) = self.image(index, Path::new("/")).await else { return };
        if !self.all_get_ready().await {
            return;
        }
        let name = Self::name(index);
        self.mistake("old-node", index, name, Path::new("/"), old, is_refused).await;
    }

    /// For a while a whole machine is there twice: an older image of it runs beside it. Nothing else strikes meanwhile.
    pub(super) async fn clone_node(&self) {
        let index = self.options.sufferer();
        if !self.all_get_ready().await {
            return;
        }
        let Some(old) = self.image(index, Path::new("/")).await else { return };
        if !self.all_get_ready().await {
            return;
        }
        let seed = self.dice.u64();
        let copy = |machine: &Machine| machine.copy(self.world.fabric(), &old, seed);
        let Some(mut copy) = self.world.look(index, copy) else { return };
        let strike = self.recorder.strike("clone-node", Self::name(index));
        let at = self.recorder.now_us();
        let came = self.stand(index, &mut copy, "clone-node", Path::new("/"), is_refused).await;
        copy.kill().await;
        // a peer that had heard of the copy first takes the machine itself for one: its next start is newer than both
        self.world.kill(index).await;
        self.world.start(index).await;
        self.recorder.healed(strike, at, &came);
    }

    /// Two disks of a machine have changed places when it comes back: each is served as what it is, wherever it is mounted.
    pub(super) async fn swap_disks(&self, index: usize) {
        let served = self.world.look(index, Machine::served_disks).unwrap_or_default();
        let [(first, _), (second, _), ..] = &served[..] else { return };
        let Some(mut machine) = self.world.take(index) else { return };
        let strike = self.recorder.strike("swap-disks", Self::name(index));
        let at = self.recorder.now_us();
        machine.kill().await;
        let disk = machine.host.disk();
        let (of_first, of_second) = (disk.image(first), disk.image(second));
        disk.put_image(first, &of_second);
        disk.put_image(second, &of_first);
        self.world.start_held(index, &mut machine).await;
        self.world.give_back(index, machine);
        self.rest(500, 5_000).await;
        self.recorder.healed(strike, at, "each is where the other was");
    }

    /// The metadata of the machine that suffers is gone when it comes back: the others fill it again.
    pub(super) async fn wipe_meta(&self) {
        let index = self.options.sufferer();
        let Some(mut machine) = self.world.take(index) else { return };
        let strike = self.recorder.strike("wipe-meta", Self::name(index));
        let at = self.recorder.now_us();
        machine.kill().await;
        let (disk, dir) = (machine.host.disk(), machine.meta_dir());
        let files = disk.image(&dir).files();
        disk.put_image(&dir, &DiskImage::default());
        self.world.start_held(index, &mut machine).await;
        self.world.give_back(index, machine);
        if files == 0 {
            return self.recorder.missed(strike, "it has no metadata");
        }
        self.rest(500, 5_000).await;
        self.recorder.healed(strike, at, &format!("{files} files are gone"));
    }

    /// What is below a directory of a machine now. Then it is started anew, and works for a while: what comes back later is
    /// older than what the cluster knows. `None`: it was not ready again in time, or without a disk that is in the image. Of
    /// one that was lost just then the cluster has heard nothing newer.
    async fn image(&self, index: usize, below: &Path) -> Option<DiskImage> {
        let mut machine = self.world.take(index)?;
        let disk = machine.served_disks().into_iter().find(|(dir, _)| dir == below);
        machine.kill().await;
        let image = machine.host.disk().image(below);
        self.world.start_held(index, &mut machine).await;
        self.world.give_back(index, machine);
        let is_ready = self.gets_ready(index).await;
        let served = self.world.look(index, Machine::served_disks).unwrap_or_default();
        let is_newer = is_ready && disk.is_none_or(|disk| served.contains(&disk));
        self.rest(500, 3_000).await;
        is_newer.then_some(image)
    }

    /// Puts what is wrong below a directory, until that is noticed or for a while; then puts back what was there. `notices`
    /// says how the running node shows that it has noticed.
    async fn mistake(
        &self,
        name: &str,
        index: usize,
        target: String,
        below: &Path,
        wrong: DiskImage,
        notices: fn(&Machine, &Path) -> bool,
    ) {
        let Some(mut machine) = self.world.take(index) else { return };
        let strike = self.recorder.strike(name, target);
        let at = self.recorder.now_us();
        machine.kill().await;
        let right = machine.host.disk().image(below);
        exchange(machine.host.disk(), below, &wrong);
        let came = self.stand(index, &mut machine, name, below, notices).await;
        self.rest(0, 2_000).await;
        machine.kill().await;
        exchange(machine.host.disk(), below, &right);
        self.world.start_held(index, &mut machine).await;
        self.world.give_back(index, machine);
        self.recorder.healed(strike, at, &came);
    }

    /// Starts a machine that has something wrong, and lets it stand until that is noticed, or for a while. What came of it.
    async fn stand(
        &self,
        index: usize,
        machine: &mut Machine,
        name: &str,
        below: &Path,
        notices: fn(&Machine, &Path) -> bool,
    ) -> String {
        if let Err(why) = self.world.try_start(index, machine).await {
            return format!("it does not start{why}");
        }
        let began = Instant::now();
        while began.elapsed() < WRONG_MAX && !self.world.is_safety_over() {
            tokio::time::sleep(LOOK_EVERY).await;
            if notices(machine, below) {
                return "it was noticed".to_owned();
            }
            if r10::is_broken(&self.recorder, machine, name) {
                break;
            }
        }
        "nobody could tell in time".to_owned()
    }

    fn pick_of<T: Clone>(&self, from: &[T]) -> Option<T> {
        let at = self.dice.index(from.len().max(1));
        from.get(at).cloned()
    }

    async fn gets_ready(&self, index: usize) -> bool {
        let is_ready =
            |machine: &Machine| machine.node().is_some_and(|node| node.not_ready().is_empty());
        self.until(|| self.world.look(index, is_ready) == Some(true)).await
    }

    /// Whether all nodes say within a while that they are ready.
    async fn all_get_ready(&self) -> bool {
        for index in (0..self.world.count()).filter(|&index| !self.world.has_left(index)) {
            if !self.gets_ready(index).await {
                return false;
            }
        }
        true
    }

    async fn until(&self, is_so: impl Fn() -> bool) -> bool {
        let began = Instant::now();
        while !is_so() {
            if began.elapsed() > READY_PATIENCE || self.world.is_safety_over() {
                return false;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        true
    }
}

/// Puts an image in the place of another one. All directories of a simulated machine share their room, but a disk that is
/// plugged in brings its own: a larger one does not take what a full machine has left, without which no node starts.
fn exchange(disk: &SimDisk, below: &Path, image: &DiskImage) {
    let free_bytes = || disk.usage(below).map_or(0, |usage| usage.free_bytes);
    let left = free_bytes().min(SPARE_BYTES);
    disk.put_image(below, image);
    if free_bytes() < left {
        leave_room(disk, left);
    }
}

fn is_of(map: &ClusterMap, disk: DiskId, node: NodeId) -> bool {
    map.disks.get(&disk).is_some_and(|disk| disk.node == node)
}

/// Whether the node says that it does not serve the disk of a directory.
fn is_out(machine: &Machine, dir: &Path) -> bool {
    machine.node().is_some() && !machine.served_disks().iter().any(|(served, _)| served == dir)
}

/// Whether the node says that the others refuse it.
fn is_refused(machine: &Machine, _: &Path) -> bool {
    let reasons = machine.node().map(|node| node.not_ready().join("; ")).unwrap_or_default();
    ["old image", "the cluster refuses this node"].iter().any(|why| reasons.contains(why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::Disk;

    fn with_a_file(dir: &Path, bytes: u64) -> SimDisk {
        let disk = SimDisk::new();
        disk.create_dir_all(dir).expect("made");
        let content = vec![1; usize::try_from(bytes).expect("small")];
        (&disk as &dyn Disk).replace(&dir.join("file"), &content).expect("written");
        disk
    }

    #[test]
    fn a_larger_image_takes_nothing_of_what_a_full_machine_has_left() {
        let dir = Path::new("/disk-1");
        let larger = with_a_file(dir, 1 << 20).image(dir);
        let (full, roomy) = (with_a_file(dir, 10), with_a_file(dir, 10));
        leave_room(&full, 4096);
        let size = roomy.usage(dir).expect("known").total_bytes;
        exchange(&full, dir, &larger);
        exchange(&roomy, dir, &larger);
        assert_eq!(full.usage(dir).expect("known").free_bytes, 4096);
        assert_eq!(roomy.usage(dir).expect("known").total_bytes, size, "it gets no bound by that");
    }
}
