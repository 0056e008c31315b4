//! When the blocks of all disks were last verified: how much is to be made of the shards that an audit has counted.
//!
//! An audit asks the disks what they have, and they answer from their indexes. That it can still be read too is known from the
//! scrub, and as old as its last whole pass.

use crate::cli::output::format::span;
use ashlar::operator::Overview;
use ashlar::operator::views::status_of;
use serde::Serialize;

/// What the disks say of it now, all together.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub(crate) struct Verified {
    /// Each block was written, or read and verified, no longer ago than this. `None`: it is known of no disk.
    age_ms: Option<u64>,
    /// The disk of which that is longest ago.
    oldest: Option<String>,
    /// Disks of which it is known.
    known: usize,
    /// The others.
    unknown: Vec<String>,
    /// Those of the others of which nothing is heard: their node does not answer, or does not serve them. Of the rest no whole pass
    /// has ended yet of which it is known when it began.
    silent: Vec<String>,
    /// Why no disk could be asked. `None`: they were.
    not_asked: Option<String>,
}

impl Verified {
    /// Of all disks whose shards count.
    pub(crate) fn of(overview: &Overview) -> Self {
        let mut verified = Self::default();
        for disk in overview.map.disks.values().filter(|disk| disk.state.is_read()) {
            let id = disk.id.to_string();
            let answer = overview.answer_of(disk.node);
            let status = answer.and_then(|answer| status_of(answer, disk.id));
            let served = status.filter(|status| !status.out);
            if served.is_none() {
                verified.silent.push(id.clone());
            }
            let Some(age_ms) = served.and_then(|status| status.verified_age_ms) else {
                verified.unknown.push(id);
                continue;
            };
            verified.known += 1;
            if verified.age_ms.is_none_or(|oldest_ms| age_ms > oldest_ms) {
                verified.age_ms = Some(age_ms);
                verified.oldest = Some(id);
            }
        }
        verified
    }

    /// Of none, because nobody could say which there are.
    pub(crate) fn not_asked(error: &anyhow::Error) -> Self {
        Self { not_asked: Some(format!("{error:#}")), ..Self::default() }
    }

    /// The same for people.
    pub(crate) fn sentence(&self) -> String {
        if let Some(why) = &self.not_asked {
            return format!(
                "scrub: cannot query the disks ({why}); try again, or check /health/ready on the nodes"
            );
        }
        let Some((age_ms, oldest)) = self.age_ms.zip(self.oldest.as_ref()) else {
            return format!("scrub: no disk is known to be fully verified: {}", self.lacking());
        };
        let age = span(age_ms.div_ceil(1000));
        let known = format!(
            "scrub: all blocks were written or verified within the last {age} (oldest: disk {oldest})"
        );
        match self.unknown.is_empty() {
            true => known,
            false => format!("{known}, except that {}", self.lacking()),
        }
    }

    /// Of how many disks it is not known, and why.
    fn lacking(&self) -> String {
        let disks = self.known + self.unknown.len();
        let (silent, young) = (self.silent.len(), self.unknown.len() - self.silent.len());
        let mut causes = Vec::new();
        if young > 0 {
            causes.push(format!("{young} of {disks} disks have not completed a scrub"));
        }
        if silent > 0 {
            causes.push(format!("{silent} of {disks} disks do not respond (see `ashlar disk ls`)"));
        }
        match causes.is_empty() {
            true => "there are no disks".to_owned(),
            false => format!("{}; use --json to list them", causes.join(", and ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{ClusterMap, Disk, DiskId, DiskState, NodeId};
    use ashlar_wire::proto::{DiskStatus, PingReply};

    const DAY_MS: u64 = 24 * 3600 * 1000;

    /// Disks of one node, and what it says of each.
    fn overview(disks: &[(DiskState, Option<u64>)]) -> Overview {
        let (mut map, mut answer) = (ClusterMap::default(), PingReply::default());
        for (id, &(state, verified_age_ms)) in (1..).map(DiskId).zip(disks) {
            let node = NodeId(0);
            map.disks.insert(id, Disk { id, node, capacity_bytes: 1, incarnation: 1, state });
            let disk = id.0.to_be_bytes().to_vec().into();
            answer.disks.push(DiskStatus { disk, verified_age_ms, ..DiskStatus::default() });
        }
        Overview { map, nodes: vec![answer] }
    }

    #[test]
    fn the_disk_that_was_verified_longest_ago_speaks_for_all() {
        let disks = [
            (DiskState::Healthy, Some(DAY_MS)),
            (DiskState::Draining, Some(9 * DAY_MS)),
            (DiskState::Healthy, Some(2 * DAY_MS)),
            (DiskState::Dead, None),
        ];
        let verified = Verified::of(&overview(&disks));
        let expected = format!(
            "scrub: all blocks were written or verified within the last 9 days (oldest: disk {})",
            DiskId(2)
        );
        assert_eq!(verified.sentence(), expected);
    }

    #[test]
    fn a_disk_without_a_whole_pass_is_not_called_verified() {
        let (known, unknown) = ((DiskState::Healthy, Some(5)), (DiskState::Healthy, None));
        let said = |disks: &[_]| Verified::of(&overview(disks)).sentence();
        let some = said(&[known, unknown, known]);
        assert!(
            some.contains("within the last 1 s") && some.contains("1 of 3 disks have not"),
            "{some}"
        );
        assert!(said(&[unknown]).contains("no disk is known"));
    }

    #[test]
    fn disks_that_say_nothing_are_told_from_those_without_a_whole_pass() {
        let disks = [(DiskState::Healthy, Some(5)), (DiskState::Healthy, None)];
        let mut away = overview(&disks);
        away.nodes[0].disks[0].out = true;
        let one = Verified::of(&away);
        assert_eq!((one.silent.len(), one.unknown.len(), one.age_ms), (1, 2, None));
        let said = one.sentence();
        assert!(said.contains("1 of 2 disks have not") && said.contains("1 of 2 disks do not"));
        away.nodes.clear();
        let said = Verified::of(&away).sentence();
        assert!(
            said.contains("2 of 2 disks do not respond") && !said.contains("completed"),
            "{said}"
        );

        let root = anyhow::anyhow!("no leader").context("the member at a");
        let nobody = Verified::not_asked(&root);
        let said = nobody.sentence();
        assert!(said.contains("cannot query the disks (the member at a: no leader)"), "{said}");
        assert!(!said.contains("completed"), "{said}");
        assert_eq!(
            serde_json::to_value(&nobody).unwrap()["not_asked"],
            "the member at a: no leader"
        );
    }
}
