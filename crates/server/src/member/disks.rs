//! Reports failed and suspect disks under `/health/ready`, and records two facts for the next
//! start. The directory of each disk keeps an unmounted disk's mount point from being formatted as
//! a new disk. The write position of each disk lets the node refuse an older image of it (R10).

use crate::config::layout::absolute;
use crate::member::duties::Duties;
use crate::periodic::unless_stopping;
use ashlar_node::{DiskCondition, DiskReport, DisksReached};
use ashlar_types::{DiskId, DiskState};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often the superblock of a disk that is being written to is updated.
const ADVANCE_EVERY: Duration = Duration::from_secs(60);
/// The reason reported for a disk that was removed from the cluster.
const STRUCK_OFF: &str = "the disk was removed from the cluster: detach it, and delete its directory from the configuration";

impl Duties {
    /// Watches the disks, and reports each change.
    pub(crate) async fn tell_of_disks(self) {
        let Some(data) = self.data.clone() else { return };
        let mut reports = data.follow_disks();
        let telling = async {
            loop {
                let now = reports.borrow_and_update().clone();
                self.readiness.remark("disks", remark(&now));
                if reports.changed().await.is_err() {
                    return;
                }
            }
        };
        futures::future::join(data.watch_disks(), telling).await;
    }

    /// Closes each removed disk so that it can be detached. It is not reopened automatically.
    pub(crate) async fn let_go_of_disks(self) {
        let Some(data) = self.data.clone() else { return };
        let mut released = BTreeSet::new();
        while self.waits(LOOK_EVERY).await {
            let map = self.client.map();
            let is_gone = |disk: &DiskId| {
                map.disks.get(disk).is_some_and(|disk| disk.state == DiskState::Removed)
            };
            for DiskReport { dir, disk, condition } in data.disk_reports() {
                let Some(disk) = disk.filter(is_gone) else { continue };
                if condition == DiskCondition::Opening || !released.insert(disk) {
                    continue;
                }
                let path = absolute(&dir);
                self.save("the added disks", move |dir| dir.set_added_disk(&path, false)).await;
                unless_stopping(&self.host, data.put_out(disk, STRUCK_OFF)).await;
            }
        }
    }

    /// Records the write position of each disk.
    pub(crate) async fn keep_disks_reached(self) {
        let Some(data) = self.data.clone() else { return };
        let mut reached = DisksReached::new(self.dir.disks_reached());
        while self.waits(ADVANCE_EVERY).await {
            if unless_stopping(&self.host, data.advance_disks(&mut reached)).await == Some(true) {
                let due = reached.due().clone();
                self.save("disk progress markers", move |dir| dir.set_disks_reached(&due)).await;
            }
        }
    }

    /// Records which disk is in which directory.
    pub(crate) async fn record_disks(self) {
        let Some(data) = &self.data else { return };
        let mut reports = data.follow_disks();
        reports.mark_changed();
        // A change from just before the shutdown is still saved.
        while matches!(reports.has_changed(), Ok(true))
            || matches!(unless_stopping(&self.host, reports.changed()).await, Some(Ok(())))
        {
            let entry = |report: &DiskReport| Some((absolute(&report.dir), report.disk?));
            let known: BTreeMap<PathBuf, DiskId> =
                reports.borrow_and_update().iter().filter_map(entry).collect();
            let saving = self.save("the list of disks", move |dir| {
                if dir.known_disks()? == known { Ok(()) } else { dir.set_known_disks(&known) }
            });
            saving.await;
        }
    }
}

/// The disks' problems in one line, if there are any.
fn remark(reports: &[DiskReport]) -> Option<String> {
    let bad = |report: &DiskReport| {
        let (dir, condition) = (report.dir.display(), &report.condition);
        condition.reason().map(|why| format!("{dir} is {}: {why}", condition.word()))
    };
    let bad: Vec<String> = reports.iter().filter_map(bad).collect();
    (!bad.is_empty()).then(|| bad.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_bad_is_remarked() {
        let report = |dir: &str, condition| DiskReport { dir: dir.into(), disk: None, condition };
        let good = [report("/a", DiskCondition::Serving), report("/b", DiskCondition::Opening)];
        assert_eq!(remark(&good), None);
        let bad = [
            report("/a", DiskCondition::Out("it is gone".to_owned())),
            report("/b", DiskCondition::Serving),
            report("/c", DiskCondition::Suspect("a sync failed".to_owned())),
        ];
        let told = "/a is out: it is gone; /c is suspect: a sync failed";
        assert_eq!(remark(&bad).as_deref(), Some(told));
    }
}
