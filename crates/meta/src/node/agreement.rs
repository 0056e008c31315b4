//! Detects diverged replicas by comparing state hashes at the same log index (R4).
//!
//! Each replica remembers the hashes after its newest entries, and after every 1,024th for longer.
//! Replicas therefore almost always share an index, even if one lags, without proposing anything.
//! Each replica requests the voters' hashes at a few indexes and evaluates only itself:
//!
//! | Result | Action |
//! |---|---|
//! | A majority has this replica's hash | None |
//! | A majority has another hash | The replica transfers leadership, goes offline and is resynced |
//! | Hashes differ without a majority | The leader rejects writes until there is one |
//!
//! A replica copied from another does not count towards a majority until all voters have agreed
//! once. Otherwise a diverged leader could create its own majority. See `docs/adr/0022`.

use super::inner::Inner;
use crate::codec::Witness;
use crate::group::{Group, NotDone};
use crate::membership::members::{is_alone, is_joint, members};
use crate::network::Peers;
use crate::replica::machine::State;
use crate::storage::snapshot::SnapshotError;
use ashlar_types::{Agreement, RangeId, ReplicaReport, bug};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The timeout for a peer's hashes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Verdict {
    /// Too few voters share an index.
    Unknown,
    /// All voters, or (`all` is false) a majority of them, have this replica's hash there.
    Agrees { index: u64, all: bool },
    /// A majority has this replica's hash, and `nodes` have diverged.
    Others { index: u64, nodes: Vec<u64> },
    /// A majority has another hash there.
    Differs { index: u64 },
    /// At least two differ there, and none of the hashes is a majority's.
    Divided { index: u64 },
}

impl Verdict {
    fn told(&self) -> Agreement {
        match self {
            Self::Unknown => Agreement::Unknown,
            Self::Agrees { all: true, .. } => Agreement::All,
            Self::Agrees { all: false, .. } => Agreement::Majority,
            Self::Others { .. } => Agreement::OthersDiffer,
            Self::Differs { .. } => Agreement::Differs,
            Self::Divided { .. } => Agreement::Divided,
        }
    }
}

/// The reported state hashes, by index and then by node.
type Said = BTreeMap<u64, BTreeMap<u64, u128>>;

/// The voters' responses.
struct Heard {
    voters: BTreeSet<u64>,
    /// The voters with copied state, which do not count towards a majority.
    copies: BTreeSet<u64>,
    said: Said,
}

impl Heard {
    /// Returns the newest verdict that identifies a diverged replica, since lagging voters share
    /// only older indexes. Failing that, returns the newest known one. `own` may be a learner.
    fn verdict(&self, own: u64) -> Verdict {
        let at =
            |(&index, hashes): (&u64, &BTreeMap<u64, u128>)| self.verdict_at(own, index, hashes);
        let verdicts: Vec<Verdict> = self.said.iter().rev().map(at).collect();
        let names_who = |verdict: &&Verdict| {
            matches!(verdict, Verdict::Others { .. } | Verdict::Differs { .. })
        };
        let says_something = |verdict: &&Verdict| **verdict != Verdict::Unknown;
        let first = verdicts.iter().find(names_who);
        let first = first.or_else(|| verdicts.iter().find(says_something));
        first.cloned().unwrap_or(Verdict::Unknown)
    }

    fn verdict_at(&self, own: u64, index: u64, hashes: &BTreeMap<u64, u128>) -> Verdict {
        let Some(mine) = hashes.get(&own) else { return Verdict::Unknown };
        let voters = || self.voters.iter().filter_map(|voter| Some((voter, hashes.get(voter)?)));
        let differ: Vec<u64> =
            voters().filter(|(_, hash)| *hash != mine).map(|(voter, _)| *voter).collect();
        let all = voters().count() == self.voters.len();
        if all && differ.is_empty() {
            return Verdict::Agrees { index, all };
        }
        let witnesses = voters().filter(|(voter, _)| !self.copies.contains(voter));
        match majority(witnesses.map(|(_, hash)| *hash), self.voters.len()) {
            Some(hash) if hash != *mine => Verdict::Differs { index },
            Some(_) if differ.is_empty() => Verdict::Agrees { index, all },
            Some(_) => Verdict::Others { index, nodes: differ },
            None if differ.is_empty() => Verdict::Unknown,
            // A learner that differs from all voters does not show that they are divided.
            None if voters().any(|(_, hash)| hash == mine) => Verdict::Divided { index },
            None => Verdict::Unknown,
        }
    }

    /// Whether a majority agrees without this node, so that its replica can safely go offline.
    fn others_agree(&self, own: u64) -> bool {
        self.said.values().any(|hashes| {
            let others = self.voters.iter().filter(|&&voter| voter != own);
            let hashes = others.filter_map(|voter| hashes.get(voter).copied());
            majority(hashes, self.voters.len()).is_some()
        })
    }
}

/// The hash that more than half of `voters` have.
fn majority(hashes: impl Iterator<Item = u128>, voters: usize) -> Option<u128> {
    let mut votes: BTreeMap<u128, usize> = BTreeMap::new();
    hashes.for_each(|hash| *votes.entry(hash).or_default() += 1);
    votes.into_iter().find(|(_, count)| count * 2 > voters).map(|(hash, _)| hash)
}

/// Periodically compares the replicas that have changed, until the node stops.
pub(crate) async fn run(node: Weak<Inner>, every: Duration) {
    loop {
        let Some(inner) = node.upgrade() else { return };
        let clock = inner.host.clock.clone();
        drop(inner);
        clock.tick(every).await;
        let Some(inner) = node.upgrade() else { return };
        if inner.has_ended() {
            return;
        }
        tokio::select! {
            biased;
            () = inner.until_stopping() => return,
            () = compare_all(&inner) => {}
        }
    }
}

/// Includes the replica in the next comparison if it has changed or is in doubt.
pub(super) fn schedule(inner: &Inner, group: &Group) {
    if is_due(group) {
        inner.uncompared.lock().insert(group.range);
    }
}

fn is_due(group: &Group) -> bool {
    let state = &group.state;
    let last = state.hash().map(|mark| mark.0);
    let is_new = last.is_some() && last != *group.agreed.lock();
    let is_doubted = state.is_copy() || state.has_mismatch() || state.is_doubted();
    is_new || group.disputed().is_some() || is_doubted
}

async fn compare_all(inner: &Arc<Inner>) {
    inner.awake_groups().iter().for_each(|group| schedule(inner, group));
    let ranges = std::mem::take(&mut *inner.uncompared.lock());
    let comparisons = ranges.into_iter().map(|range| async move {
        let Some(group) = inner.group(range).filter(|group| is_due(group)) else { return };
        let agreed = compare(inner, &group).await;
        *group.agreed.lock() = agreed;
        schedule(inner, &group);
    });
    join_all(comparisons).await;
}

/// Compares one replica and acts on the verdict. Returns its last index if all voters agree there.
async fn compare(inner: &Arc<Inner>, group: &Arc<Group>) -> Option<u64> {
    if group.state.is_doubted() {
        let state = group.state.clone();
        inner.host.tasks.run_blocking(move || state.settle_doubt()).await;
    }
    if is_alone(group, inner.node) {
        rebuild_alone(inner, &group.state).await;
    }
    let heard = hear(inner, group).await?;
    if group.state.has_mismatch() && heard.others_agree(inner.node.0) {
        let why = "the replica's rows do not match its state hash";
        inner.resync_diverged(group, why);
        return None;
    }
    if group.state.has_mismatch() {
        // Its snapshots would be rejected, so another leader must supply new replicas.
        inner.hand_over(group).await;
    }
    act(inner, group, &heard.verdict(inner.node.0))
}

/// Repairs the only replica of a range by rebuilding the store from the previous snapshot and the
/// log. If those are wrong too, the replica continues with its current rows.
async fn rebuild_alone(inner: &Inner, state: &Arc<State>) {
    if !state.keeps_older_snapshot() || !state.has_mismatch() {
        return;
    }
    let verifying = state.clone();
    let verified = inner.host.tasks.run_blocking(move || verifying.verify_snapshot()).await;
    // A read error may be temporary, and the snapshot may hold the only correct rows.
    if let Err(error @ SnapshotError::Disk(..)) = &verified {
        tracing::warn!(range = %state.range, %error, "cannot verify the snapshot; will retry");
        return;
    }
    let why = "the replica's rows do not match its state hash";
    if !(verified.is_ok() && state.has_right_snapshot() && inner.rebuild_map(state, why)) {
        state.accept_mismatch();
    }
}

/// Collects the voters' hashes. Returns `None` if the membership is changing or changed meanwhile.
async fn hear(inner: &Inner, group: &Group) -> Option<Heard> {
    let before = members(&group.raft);
    if is_joint(&before) {
        return None;
    }
    let voters: BTreeSet<u64> = before.membership().voter_ids().collect();
    let heard = gather(inner, group, voters).await;
    let is_same = before.log_id() == members(&group.raft).log_id();
    is_same.then_some(heard)
}

/// Scans every row of a replica and compares it with the others. If the rows do not match the state
/// hash and the others form a majority, the replica is resynced: a row changed outside the log, and
/// later entries may have depended on it.
pub(crate) async fn verify(
    inner: &Arc<Inner>,
    group: &Arc<Group>,
) -> Result<ReplicaReport, NotDone> {
    let busy = |reason: String| NotDone::Busy { retry_after_ms: 1000, reason };
    let state = group.state.clone();
    let counted = inner.host.tasks.run_blocking(move || state.recount()).await;
    let counted = counted.map_err(|error| busy(error.to_string()))?;
    let (applied, found) =
        counted.ok_or_else(|| busy("the replica is installing a snapshot".to_owned()))?;
    let heard = hear(inner, group).await;
    let own = inner.node.0;
    let verdict = heard.as_ref().map_or(Verdict::Unknown, |heard| heard.verdict(own));
    let has_mismatch = found.told != found.counted;
    if has_mismatch && is_alone(group, inner.node) {
        // The next comparison has the store rebuilt.
        group.state.note_mismatch();
    }
    let begins_anew = if has_mismatch && heard.is_some_and(|heard| heard.others_agree(own)) {
        let why = format!("the replica's rows do not match its state hash at entry {applied}");
        inner.resync_diverged(group, &why);
        true
    } else {
        act(inner, group, &verdict);
        matches!(verdict, Verdict::Differs { .. })
    };
    Ok(ReplicaReport {
        applied,
        apply_version: group.state.apply_version(),
        rows: found.rows,
        hash: found.told,
        counted: found.counted,
        usage: found.usage,
        agreement: verdict.told(),
        begins_anew,
    })
}

async fn gather(inner: &Inner, group: &Group, voters: BTreeSet<u64>) -> Heard {
    let own = group.state.samples();
    let indices: Vec<u64> = own.iter().map(|mark| mark.0).collect();
    let peers = Peers::new(inner.sender.clone(), group.range);
    let others = voters.iter().filter(|&&voter| voter != inner.node.0);
    let asked = others.map(|&voter| {
        let (peer, indices) = (peers.peer(voter), indices.clone());
        async move { (voter, peer.ask_hashes(indices, RESPONSE_TIMEOUT).await) }
    });
    let mut answers = join_all(asked).await;
    // Read the local hashes last, because a snapshot may have replaced the state in the meantime.
    let (marks, is_copy) = (group.state.hashes_at(&indices), group.state.is_copy());
    answers.push((inner.node.0, Ok(Witness { marks, is_copy })));
    tally(group.range, voters, &indices, answers)
}

/// Collects the hashes that the replicas reported for `indices`. One that did not respond abstains.
fn tally(
    range: RangeId,
    voters: BTreeSet<u64>,
    indices: &[u64],
    answers: Vec<(u64, Result<Witness, String>)>,
) -> Heard {
    let mut heard = Heard { voters, copies: BTreeSet::new(), said: Said::new() };
    let mut take = |node: u64, Witness { marks, is_copy }: Witness| {
        for (index, hash) in marks {
            heard.said.entry(index).or_default().insert(node, hash);
        }
        if is_copy {
            heard.copies.insert(node);
        }
    };
    for (voter, answer) in answers {
        match answer {
            Ok(witness) => take(voter, witness),
            Err(_) if bug!("late-hash-is-zero") => take(
                voter,
                Witness {
                    marks: indices.iter().map(|&index| (index, 0)).collect(),
                    is_copy: false,
                },
            ),
            Err(why) => {
                tracing::debug!(%range, voter, why, "no state hash to compare");
            }
        }
    }
    heard
}

fn act(inner: &Arc<Inner>, group: &Arc<Group>, verdict: &Verdict) -> Option<u64> {
    let range = group.range;
    if *verdict == Verdict::Unknown {
        return None;
    }
    let is_disputed = !matches!(verdict, Verdict::Agrees { .. });
    metrics::gauge!("ashlar_raft_state_disputed", "range" => range.0.to_string())
        .set(f64::from(u8::from(is_disputed)));
    match verdict {
        Verdict::Unknown => None,
        Verdict::Agrees { index, all } => {
            group.note_disputed(None);
            if *all && let Err(error) = group.state.end_copy(*index) {
                tracing::warn!(%range, %error, "cannot record that the replica was verified; will retry");
            }
            // Agreement at an older index leaves later entries unchecked.
            let is_last = group.state.hash().is_some_and(|last| last.0 == *index);
            (*all && is_last).then_some(*index)
        }
        Verdict::Others { index, nodes } => {
            tracing::error!(%range, index, ?nodes, "other replicas have diverged at this entry and will be resynced");
            group.note_disputed(None);
            None
        }
        Verdict::Differs { index } => {
            let why = format!("the replica differs from the majority of voters at entry {index}");
            inner.resync_diverged(group, &why);
            None
        }
        Verdict::Divided { index } => {
            let why = format!(
                "the replicas have different states at entry {index} and none has a majority: start the voters that are offline"
            );
            tracing::error!(%range, why, "the range rejects writes until a majority of its replicas agree");
            group.note_disputed(Some(why));
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds responses from (index, node, hash) triples.
    fn heard(voters: u64, copies: &[u64], marks: &[(u64, u64, u128)]) -> Heard {
        let mut said = Said::new();
        for &(index, node, hash) in marks {
            said.entry(index).or_default().insert(node, hash);
        }
        let copies = copies.iter().copied().collect();
        Heard { voters: (1..=voters).collect(), copies, said }
    }

    fn verdict(own: u64, voters: u64, marks: &[(u64, u64, u128)]) -> Verdict {
        heard(voters, &[], marks).verdict(own)
    }

    #[test]
    fn r4_a_majority_at_one_entry_judges_who_differs_from_it() {
        let (a, b) = (7, 8);
        let marks = [(10, 1, a), (10, 2, a), (10, 3, b)];
        assert_eq!(verdict(1, 3, &marks), Verdict::Others { index: 10, nodes: vec![3] });
        assert_eq!(verdict(3, 3, &marks), Verdict::Differs { index: 10 });
        assert_eq!(verdict(1, 3, &marks[..2]), Verdict::Agrees { index: 10, all: false });
        assert_eq!(verdict(1, 2, &marks[..2]), Verdict::Agrees { index: 10, all: true });
        assert_eq!(verdict(1, 3, &marks[1..]), Verdict::Unknown, "it has nothing there itself");
        let learner = [(10, 1, a), (10, 2, a), (10, 3, a), (10, 4, b)];
        assert_eq!(verdict(4, 3, &learner), Verdict::Differs { index: 10 });
        assert_eq!(verdict(1, 1, &[(10, 1, a)]), Verdict::Agrees { index: 10, all: true });
    }

    #[test]
    fn r4_two_that_differ_without_a_majority_are_divided_and_one_alone_says_nothing() {
        let (a, b, c) = (7, 8, 9);
        assert_eq!(verdict(1, 3, &[(10, 1, a), (10, 3, b)]), Verdict::Divided { index: 10 });
        assert_eq!(verdict(1, 2, &[(10, 1, a), (10, 2, b)]), Verdict::Divided { index: 10 });
        let three = [(10, 1, a), (10, 2, b), (10, 3, c)];
        assert_eq!(verdict(1, 3, &three), Verdict::Divided { index: 10 });
        assert_eq!(verdict(1, 3, &[(10, 1, a)]), Verdict::Unknown);
        let two_of_five = [(10, 1, a), (10, 2, a)];
        assert_eq!(verdict(1, 5, &two_of_five), Verdict::Unknown, "no majority yet");
        let learner = [(10, 1, a), (10, 4, b)];
        assert_eq!(verdict(4, 3, &learner), Verdict::Unknown, "one voter is no majority");
    }

    #[test]
    fn r4_who_lags_is_compared_at_an_older_entry_and_a_difference_there_counts() {
        let (a, b) = (7, 8);
        let marks = [(20, 1, a), (20, 2, a), (10, 1, a), (10, 2, a), (10, 3, b)];
        assert_eq!(verdict(1, 3, &marks), Verdict::Others { index: 10, nodes: vec![3] });
        let since = [(20, 1, a), (20, 2, a), (10, 1, a), (10, 3, b)];
        assert_eq!(verdict(1, 3, &since), Verdict::Agrees { index: 20, all: false });
        // The third voter was offline when the others diverged.
        let late = [(20, 1, a), (20, 2, b), (10, 1, a), (10, 2, b), (10, 3, b)];
        assert_eq!(verdict(1, 3, &late), Verdict::Differs { index: 10 });
        assert_eq!(verdict(3, 3, &late), Verdict::Others { index: 10, nodes: vec![1] });
    }

    #[test]
    fn r4_a_copy_is_no_witness_for_what_it_was_copied_from_until_all_agree() {
        let (a, b) = (7, 8);
        let copied = heard(3, &[3], &[(10, 1, a), (10, 2, b), (10, 3, a)]);
        for own in 1..=3 {
            assert_eq!(copied.verdict(own), Verdict::Divided { index: 10 }, "{own}");
        }
        let all = heard(3, &[3], &[(10, 1, a), (10, 2, a), (10, 3, a)]);
        assert_eq!(all.verdict(3), Verdict::Agrees { index: 10, all: true });
        let wrong = heard(3, &[3], &[(10, 1, a), (10, 2, a), (10, 3, b)]);
        assert_eq!(wrong.verdict(3), Verdict::Differs { index: 10 });
        let one_away = heard(3, &[3], &[(10, 1, a), (10, 3, a)]);
        assert_eq!(one_away.verdict(1), Verdict::Unknown);
        assert!(one_away.others_agree(2), "enough to do without it");
        assert!(!one_away.others_agree(1));
    }

    #[test]
    fn r4_voters_that_time_out_cannot_outvote_a_replica() {
        let own = Witness { marks: vec![(5, 42)], is_copy: false };
        let answers = vec![(1, Ok(own)), (2, Err("timeout".into())), (3, Err("timeout".into()))];
        assert_eq!(
            tally(RangeId(1), (1..=3).collect(), &[5], answers).verdict(1),
            Verdict::Unknown
        );
    }
}
