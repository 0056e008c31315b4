//! Faults that change a disk's identity or contents: it is lost, wiped, swapped, or replaced by an
//! old image or a copy of another disk (`docs/guarantees.md`).
//!
//! The fault holds the machine exclusively while its state is wrong, so that no other fault starts
//! it. The cluster must detect such a disk or node and either refuse it or treat it as new, while
//! clients continue.

use super::{Nemesis, SPARE_BYTES, set_free_space};
use crate::invariants::r10;
use crate::losses::{self, Lost};
use crate::machines::Machine;
use ashlar_host::{Disk as _, DiskImage, SimDisk};
use ashlar_types::{ClusterMap, DiskId, NodeId};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// How long to wait for a node to become ready, for faults that require it.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a wrong disk or node stays in place unless it is detected earlier.
const WRONG_MAX: Duration = Duration::from_secs(8);
const LOOK_EVERY: Duration = Duration::from_millis(100);

impl Nemesis {
    /// Removes or empties one disk of the run's victim machine. An operator then replaces the disk.
    pub(super) async fn lose_disk(&self) {
        let index = self.options.victim();
        let served = self.world.look(index, Machine::served_disks).unwrap_or_default();
        let Some((dir, disk)) = self.pick_of(&served) else { return };
        let Some(node) = self.node(index) else { return };
        let strike = self.recorder.strike("lose-disk", format!("{} {disk}", Self::name(index)));
        let at = self.recorder.now_us();
        let Some(mut machine) = self.world.take(index) else {
            return self.recorder.missed(strike, "somebody works on the machine");
        };
        machine.kill().await;
        // No slot can move to a dead node, so this check stays valid.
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

    /// Switches the victim machine off, declares its disks dead, and restarts it intact.
    pub(super) async fn dead_disks(&self) {
        let index = self.options.victim();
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

    /// Destroys a disk, and returns the directory for its replacement.
    ///
    /// A node cannot start without a disk, so the replacement of its only one is added to its
    /// configuration. That needs a fresh directory, because the node would expect the old disk in
    /// the old one.
    fn lose(&self, machine: &mut Machine, dir: &Path, is_only_one: bool) -> Option<PathBuf> {
        let place = machine.make_place().ok()?;
        let disk = machine.host.disk();
        disk.put_image(dir, &DiskImage::default());
        if self.dice.percent(50) {
            disk.remove_dir_all(dir).ok()?;
        } else if !is_only_one && self.dice.percent(50) {
            // The replacement is mounted in the same place.
            return Some(dir.to_owned());
        }
        if is_only_one {
            machine.add_to_config(&place);
        }
        Some(place)
    }

    /// Whether no group has more than one shard on `node`, so that the others can rebuild all it
    /// loses.
    async fn others_suffice(&self, index: usize, node: NodeId) -> bool {
        let others = (0..self.world.count()).filter(|&other| other != index);
        for (client, life) in others.filter_map(|other| self.asked(other)) {
            let asking = life.spawn(async move { client.map_now().await.ok() });
            if let Ok(Ok(Some(map))) = tokio::time::timeout(READY_TIMEOUT, asking).await {
                return map.groups.values().all(|group| {
                    let all = group.homes.iter().copied().chain(group.moving.map(|(_, to)| to));
                    all.filter(|disk| is_of(&map, *disk, node)).count() <= 1
                });
            }
        }
        false
    }

    /// Temporarily replaces a disk by an old image. The cluster has registered a later boot, and so
    /// can detect it.
    pub(super) async fn old_disk(&self) {
        let index = self.options.victim();
        let served = self.world.look(index, Machine::served_disks).unwrap_or_default();
        let Some((dir, disk)) = self.pick_of(&served) else { return };
        let Some(old) = self.image(index, &dir).await else { return };
        let name = format!("{} {disk}", Self::name(index));
        self.mistake("old-disk", index, name, &dir, old, is_out).await;
    }

    /// Temporarily replaces a disk by a copy of another machine's disk.
    pub(super) async fn foreign_disk(&self) {
        let index = self.options.victim();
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

    /// Temporarily replaces a whole machine by an old image. No other fault runs meanwhile.
    pub(super) async fn old_node(&self) {
        let index = self.options.victim();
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

    /// Temporarily runs an old image of a machine beside the original. No other fault runs
    /// meanwhile.
    pub(super) async fn clone_node(&self) {
        let index = self.options.victim();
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
        // A peer that saw the clone first may refuse the original. A restart makes it newer than
        // both.
        self.world.kill(index).await;
        self.world.start(index).await;
        self.recorder.healed(strike, at, &came);
    }

    /// Swaps the mount points of two disks during a restart. Each must keep its identity.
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

    /// Wipes the victim machine's metadata during a restart. Its peers must resync it.
    pub(super) async fn wipe_meta(&self) {
        let index = self.options.victim();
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

    /// Takes an image of a directory, then restarts the node and lets it run so that the image
    /// becomes outdated. `None` if the node is not ready in time or no longer serves the imaged
    /// disk, because the cluster may then know of nothing newer.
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

    /// Replaces a directory by a wrong image until the node detects it or time runs out, then
    /// restores the directory. `notices` recognises the detection.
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

    /// Starts a machine with a wrong image, and waits until that is detected or time runs out.
    /// Returns a description of the outcome.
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

    /// Whether all nodes report that they are ready within the timeout.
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
            if began.elapsed() > READY_TIMEOUT || self.world.is_safety_over() {
                return false;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        true
    }
}

/// Installs an image without using up the machine's last free space, which a node needs to start.
/// Simulated directories share one capacity, whereas a real replacement disk would bring its own.
fn exchange(disk: &SimDisk, below: &Path, image: &DiskImage) {
    let free_bytes = || disk.usage(below).map_or(0, |usage| usage.free_bytes);
    let left = free_bytes().min(SPARE_BYTES);
    disk.put_image(below, image);
    if free_bytes() < left {
        set_free_space(disk, left);
    }
}

fn is_of(map: &ClusterMap, disk: DiskId, node: NodeId) -> bool {
    map.disks.get(&disk).is_some_and(|disk| disk.node == node)
}

/// Whether the running node does not serve the disk in `dir`.
fn is_out(machine: &Machine, dir: &Path) -> bool {
    machine.node().is_some() && !machine.served_disks().iter().any(|(served, _)| served == dir)
}

/// Whether the node reports that the cluster refuses it.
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
        set_free_space(&full, 4096);
        let size = roomy.usage(dir).expect("known").total_bytes;
        exchange(&full, dir, &larger);
        exchange(&roomy, dir, &larger);
        assert_eq!(full.usage(dir).expect("known").free_bytes, 4096);
        assert_eq!(roomy.usage(dir).expect("known").total_bytes, size, "it gets no bound by that");
    }
}
