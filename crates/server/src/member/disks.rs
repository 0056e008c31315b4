//! What a node says of its disks: which are out or suspect, under `/health/ready`; and it keeps which disk was in which
//! directory, so that a disk that is not mounted at the next start is missed instead of being made anew in its mount point;
//! and how far each disk has come, so that an older image of it is refused then (R10).

use crate::config::layout::absolute;
use crate::member::duties::Duties;
use crate::periodic::unless_stopping;
use ashlar_node::{DiskCondition, DiskReport, DisksReached};
use ashlar_types::{DiskId, DiskState};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A disk that is written to has its superblock written so often.
const ADVANCE_EVERY: Duration = Duration::from_secs(60);
/// Why a disk is out that is no part of the cluster any more.
const STRUCK_OFF: &str = "the disk was removed from the cluster: detach it, and delete its directory from the configuration";

impl Duties {
    /// Looks at the disks, and tells of each change.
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

    /// Closes each disk that was struck off, so that it can be pulled out, and opens it no more by itself.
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

    /// Keeps how far the disks have come.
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

/// What is wrong with the disks, in one line; `None`: nothing.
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
