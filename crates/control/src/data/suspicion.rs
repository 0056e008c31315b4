//! Decides which disks are suspect.
//!
//! A disk becomes suspect when its node has reported write or read failures for a timeout. Its
//! shards are still read, and are moved to other disks. It returns to service after its node has
//! reported it healthy for the same time.

use ashlar_host::Monotonic;
use ashlar_placement::{is_one_domain, scattered_failures};
use ashlar_types::{ClusterMap, Disk, DiskId, DiskState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// For each disk, whether its node reports it as working, and since when.
#[derive(Debug, Default)]
pub(crate) struct Writes(BTreeMap<DiskId, (bool, Monotonic)>);

/// A proposed change of a disk's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StateChange {
    pub(crate) disk: DiskId,
    /// The expected current state. An operator may change it before the command is applied.
    pub(crate) from: DiskState,
    pub(crate) to: DiskState,
    /// When the root leader first received the current, uninterrupted report.
    pub(crate) since: Monotonic,
}

impl StateChange {
    /// Logs and counts a committed change.
    pub(crate) fn log_change(&self, map: &ClusterMap, now: Monotonic, wall_ms: u64) {
        let Self { disk, to, since, .. } = *self;
        let state = format!("{to:?}").to_lowercase();
        metrics::counter!("ashlar_disks_judged_total", "state" => state.clone()).increment(1);
        let node = map.node_of(disk);
        let (node, name) = (node.map(|node| node.id), node.map_or("", |node| node.name.as_str()));
        let for_ms = u64::try_from((now - since).as_millis()).unwrap_or(u64::MAX);
        let since_ms = wall_ms.saturating_sub(for_ms);
        let why = match to == DiskState::Suspect {
            true => "the node reports read or write failures",
            false => "the node reports that the disk has recovered",
        };
        let node = node.unwrap_or_default();
        tracing::warn!(%disk, %node, name, state, why, since_ms, for_ms, "disk health changed");
    }
}

impl Writes {
    /// Records the current reports (`None` for no report), and returns the state changes that are
    /// due.
    ///
    /// Disks become suspect only if all suspects are in one failure domain, or are few and
    /// scattered. A wider failure is unlikely to be caused by the disks.
    pub(crate) fn due(
        &mut self,
        map: &ClusterMap,
        said: &dyn Fn(DiskId) -> Option<bool>,
        now: Monotonic,
        timeout: Duration,
    ) -> Vec<StateChange> {
        self.note(map, said, now);
        let has_long = |disk: &Disk, is: bool| {
            let (takes, since) = self.0.get(&disk.id)?;
            (*takes == is && now - *since >= timeout).then_some((disk.id, *since))
        };
        let of = |state| map.disks.values().filter(move |disk| disk.state == state);
        let well = of(DiskState::Suspect).filter_map(|disk| has_long(disk, true));
        let bad: Vec<_> = of(DiskState::Healthy).filter_map(|disk| has_long(disk, false)).collect();
        let judged = |from, to| move |(disk, since)| StateChange { disk, from, to, since };
        let mut due: Vec<_> = well.map(judged(DiskState::Suspect, DiskState::Healthy)).collect();
        let suspects: BTreeSet<DiskId> = of(DiskState::Suspect)
            .map(|disk| disk.id)
            .chain(bad.iter().map(|(disk, _)| *disk))
            .collect();
        let are_scattered = || {
            let scattered = scattered_failures(map, &suspects);
            bad.iter().all(|(disk, _)| scattered.contains(disk))
        };
        if !bad.is_empty() && (is_one_domain(map, &suspects) || are_scattered()) {
            due.extend(bad.into_iter().map(judged(DiskState::Healthy, DiskState::Suspect)));
        }
        due
    }

    fn note(&mut self, map: &ClusterMap, said: &dyn Fn(DiskId) -> Option<bool>, now: Monotonic) {
        self.0.retain(|disk, _| map.disks.contains_key(disk) && said(*disk).is_some());
        for &disk in map.disks.keys() {
            let Some(takes) = said(disk) else { continue };
            let noted = self.0.entry(disk).or_insert((takes, now));
            if noted.0 != takes {
                *noted = (takes, now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{put_group, set, two_disk_nodes};
    use ashlar_types::Profile;
    use parking_lot::Mutex;
    use std::io::Write;
    use std::sync::Arc;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Three nodes of two disks each, each node a zone.
    fn cluster() -> ClusterMap {
        two_disk_nodes(&["1", "2", "3"])
    }

    fn at(seconds: u64) -> Monotonic {
        Monotonic(Duration::from_secs(seconds))
    }

    /// The disks that are due for a change if only the `bad` ones reject writes.
    fn due(writes: &mut Writes, map: &ClusterMap, bad: &[u128], seconds: u64) -> Vec<u128> {
        let said = |disk: DiskId| Some(!bad.contains(&disk.0));
        let due = writes.due(map, &said, at(seconds), TIMEOUT);
        let from = |judged: &StateChange| map.disks[&judged.disk].state;
        assert!(due.iter().all(|judged| judged.from == from(judged) && judged.to != judged.from));
        due.into_iter().map(|judged| judged.disk.0).collect()
    }

    const NONE: [u128; 0] = [];

    #[test]
    fn a_disk_is_suspect_after_a_while_and_well_after_a_while() {
        let (mut map, mut writes) = (cluster(), Writes::default());
        assert_eq!(due(&mut writes, &map, &[10], 0), NONE);
        assert_eq!(due(&mut writes, &map, &[10], 9), NONE);
        assert_eq!(due(&mut writes, &map, &[], 10), NONE, "for a moment it took one");
        assert_eq!(due(&mut writes, &map, &[10], 11), NONE, "it begins anew");
        assert_eq!(due(&mut writes, &map, &[10], 21), [10]);
        set(&mut map, 10, DiskState::Suspect);
        assert_eq!(due(&mut writes, &map, &[10], 22), NONE);
        assert_eq!(due(&mut writes, &map, &[], 30), NONE);
        assert_eq!(due(&mut writes, &map, &[], 40), [10]);
    }

    #[test]
    fn of_a_silent_node_nothing_is_known() {
        let (map, mut writes) = (cluster(), Writes::default());
        assert_eq!(due(&mut writes, &map, &[10], 0), NONE);
        assert_eq!(writes.due(&map, &|_| None, at(5), TIMEOUT), []);
        assert_eq!(due(&mut writes, &map, &[10], 10), NONE, "its time begins anew");
        assert_eq!(due(&mut writes, &map, &[10], 20), [10]);
    }

    #[test]
    fn what_fails_in_two_zones_at_once_is_not_the_disks() {
        let (mut map, mut writes) = (cluster(), Writes::default());
        assert_eq!(due(&mut writes, &map, &[10, 20], 0), NONE);
        assert_eq!(due(&mut writes, &map, &[10, 20], 60), NONE);
        assert_eq!(due(&mut writes, &map, &[10], 61), [10]);
        set(&mut map, 30, DiskState::Suspect);
        put_group(&mut map, Profile::RS_1_1, &[20, 30]);
        assert_eq!(due(&mut writes, &map, &[10, 30], 80), NONE, "one is suspect elsewhere");
    }

    #[test]
    fn up_to_a_quarter_of_the_disks_become_suspect_across_zones() {
        let (map, mut writes) = (two_disk_nodes(&["1", "2", "3", "4"]), Writes::default());
        assert_eq!(due(&mut writes, &map, &[10, 20, 30], 0), NONE);
        assert_eq!(due(&mut writes, &map, &[10, 20, 30], 10), NONE);
        assert_eq!(due(&mut writes, &map, &[10, 20], 11), [10, 20]);
    }

    /// L1: otherwise a failing disk in another zone would keep its slots, and cause degraded
    /// writes.
    #[test]
    fn l1_a_suspect_disk_that_was_emptied_keeps_no_other_from_being_suspect() {
        let (mut map, mut writes) = (cluster(), Writes::default());
        set(&mut map, 30, DiskState::Suspect);
        put_group(&mut map, Profile::RS_1_1, &[10, 20]);
        assert_eq!(due(&mut writes, &map, &[10, 30], 0), NONE);
        assert_eq!(due(&mut writes, &map, &[10, 30], 10), [10]);
    }

    #[test]
    fn what_an_operator_drains_is_left_to_him() {
        let (mut map, mut writes) = (cluster(), Writes::default());
        set(&mut map, 10, DiskState::Draining);
        assert_eq!(due(&mut writes, &map, &[10], 0), NONE);
        assert_eq!(due(&mut writes, &map, &[10], 60), NONE);
    }

    #[test]
    fn a_change_is_told_with_its_disk_its_node_its_reason_and_since_when() {
        let (map, mut writes) = (cluster(), Writes::default());
        let said = |disk: DiskId| Some(disk.0 != 20);
        assert_eq!(writes.due(&map, &said, at(100), TIMEOUT), []);
        let due = writes.due(&map, &said, at(112), TIMEOUT);
        assert_eq!(due.iter().map(|judged| judged.since).collect::<Vec<_>>(), [at(100)]);

        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        let log = Log::default();
        let subscriber =
            tracing_subscriber::fmt().with_writer(log.clone()).with_ansi(false).finish();
        tracing::subscriber::with_default(subscriber, || {
            metrics::with_local_recorder(&recorder, || due[0].log_change(&map, at(112), 1_000_000));
        });
        let line = log.text();
        let disk = format!("disk={}", DiskId(20));
        let facts =
            [&disk, "node=node-2", "name=\"2\"", "state=\"suspect\"", "read or write failures"];
        for fact in facts.into_iter().chain(["since_ms=988000", "for_ms=12000"]) {
            assert!(line.contains(fact), "{fact} is not in {line}");
        }
        let page = recorder.handle().render();
        assert!(page.contains("ashlar_disks_judged_total{state=\"suspect\"} 1"), "{page}");
    }

    /// Captures log output.
    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl Log {
        fn text(&self) -> String {
            let bytes = self.0.lock();
            String::from_utf8_lossy(&bytes).into_owned()
        }
    }

    impl Write for Log {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    impl tracing_subscriber::fmt::MakeWriter<'_> for Log {
        type Writer = Self;

        fn make_writer(&self) -> Self {
            self.clone()
        }
    }
}
