//! Cluster time, which governs expiry so that no single node's clock does.
//!
//! Once a minute the root leader reads the clocks of the metadata nodes, and advances the root's
//! time towards their median. Each step is between half and twice the elapsed time. A wrong
//! minority of clocks therefore has no effect, and if most clocks jump, cluster time converges on
//! them at half or double speed while operators are warned.
//!
//! Cluster time never goes back or stops, even if the cluster was bootstrapped with clocks years
//! ahead, because nothing would expire meanwhile. Every metadata node polls it and stamps it on the
//! entries of the ranges that it leads.

use crate::worker::leading::Leading;
use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_client::{Client, Failure};
use ashlar_host::{Host, Monotonic, Readiness};
use ashlar_types::{Node, Role};
use futures::future::join_all;
use std::time::Duration;

/// The interval at which a node polls the root's time.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// The same until a time is known. A new cluster cannot complete uploads before then.
const LOOK_EVERY_AT_START: Duration = Duration::from_millis(250);
/// The interval at which the root leader advances the time.
const ADVANCE_EVERY: Duration = Duration::from_secs(60);
/// How many clocks a node asks first, and by how much they may differ from their median.
const CLOCK_SAMPLE: usize = 7;
const CLOCK_SPREAD_MAX: Duration = Duration::from_secs(1);
/// The longest interval between two steps of cluster time while the root has a leader.
pub(crate) const STEP_MAX: Duration = ADVANCE_EVERY.saturating_add(LOOK_EVERY);
/// A larger difference between cluster time and the median clock is logged as a warning.
const HOUR_MS: u64 = 3600 * 1000;
const MINUTE_MS: u64 = 60 * 1000;
/// A gateway rejects signed requests if its clock differs this much from the client's.
const REFUSED_MINUTES: u64 = 15;

/// Polls cluster time on every metadata node, and advances it on the root leader.
pub(crate) struct Timekeeper {
    pub(crate) host: Host,
    pub(crate) client: Client,
    pub(crate) leading: Leading,
    pub(crate) readiness: Readiness,
}

#[derive(Default)]
pub(crate) struct TimeState {
    /// When this node last advanced the time as the root leader.
    advanced: Option<Monotonic>,
    is_known: bool,
    /// The last step of cluster time that was compared with the clocks.
    compared_ms: u64,
}

impl Worker for Timekeeper {
    type State = TimeState;
    const NAME: &'static str = "cluster time";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(LOOK_EVERY).starting_now()
    }

    async fn step(&mut self, state: &mut Self::State, _: Step) -> anyhow::Result<Next> {
        match self.look(state).await {
            Ok(found) => state.is_known |= found,
            Err(failure) if state.is_known => return Err(failure.into()),
            Err(failure) => tracing::debug!(%failure, "cluster time is not available yet"),
        }
        Ok(if state.is_known { Next::Regular } else { Next::After(LOOK_EVERY_AT_START) })
    }
}

impl Timekeeper {
    /// Runs one poll, and returns whether the cluster has a time yet.
    async fn look(&self, state: &mut TimeState) -> Result<bool, Failure> {
        let TimeState { advanced, compared_ms, .. } = state;
        let mut known_ms = self.client.cluster_time().await?;
        let now = self.host.clock.now();
        if !self.leading.root() {
            if advanced.take().is_some() {
                // Reset the gauges: the new root leader reports them now.
                report_skew(known_ms, known_ms);
            }
        } else if known_ms == 0 || advanced.is_some_and(|since| now - since >= ADVANCE_EVERY) {
            let gone = advanced.map_or(Duration::ZERO, |since| now - since);
            if let Some(clock_ms) = median(&clocks(&self.client, known_ms).await?) {
                let now_ms = next_time(known_ms, gone, clock_ms);
                report_skew(clock_ms, now_ms);
                self.client.advance_time(now_ms).await?;
                known_ms = known_ms.max(now_ms);
                *advanced = Some(now);
            }
        } else {
            advanced.get_or_insert(now);
        }
        if known_ms > 0 {
            self.leading.meta.note_time(known_ms);
            self.readiness.remark("clock", remark(self.host.clock.wall_ms(), known_ms));
        }
        if known_ms > *compared_ms
            && let Some(clock_ms) = note_majority_clock(&self.client, known_ms).await?
        {
            self.leading.meta.note_time(time_when_heard(known_ms, clock_ms));
            *compared_ms = known_ms;
        }
        Ok(known_ms > 0)
    }
}

/// Measures the median clock, by which the node corrects the dates of its writes.
async fn note_majority_clock(client: &Client, known_ms: u64) -> Result<Option<u64>, Failure> {
    let measure = async {
        match sampled_clock(client, known_ms).await {
            Some(clock_ms) => Ok(Some((clock_ms, clock_ms))),
            None => clocks(client, known_ms).await.map(|all| median(&all).zip(upper_bound(&all))),
        }
    };
    client.compare_clock(Box::pin(measure)).await
}

/// Saves every node of a large cluster from asking every other. `None` if the cluster is small or the sample is inconclusive.
async fn sampled_clock(client: &Client, known_ms: u64) -> Option<u64> {
    let (map, own) = (client.map(), client.local_node().0);
    let mut nodes: Vec<&Node> = map.nodes.values().filter(|node| counts(node, known_ms)).collect();
    if nodes.len() <= CLOCK_SAMPLE {
        return None;
    }
    nodes.sort_by_key(|node| node.id < own);
    nodes.truncate(CLOCK_SAMPLE);
    agreed(&join_all(nodes.into_iter().map(|node| client.clock_of(node))).await, known_ms)
}

/// The median, if the clocks agree with each other and with cluster time, which follows the majority of all clocks.
fn agreed(sample: &[Option<u64>], known_ms: u64) -> Option<u64> {
    let median_ms = median(sample)?;
    let is_close = |clock_ms: &u64| clock_ms.abs_diff(median_ms) <= millis(CLOCK_SPREAD_MAX);
    let is_current = median_ms.abs_diff(known_ms) <= millis(STEP_MAX);
    (is_current && sample.iter().flatten().all(is_close)).then_some(median_ms)
}

/// A node hears of a step up to one poll late. It makes up for the delay only as far as most clocks confirm it.
fn time_when_heard(step_ms: u64, clock_ms: u64) -> u64 {
    clock_ms.clamp(step_ms, step_ms.saturating_add(millis(LOOK_EVERY)))
}

/// Cluster time between two of its steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeNow {
    /// The time set by the last step, or 0 in a new cluster.
    last_step_ms: u64,
    /// The latest time that a step could set now.
    pub(crate) now_ms: u64,
    /// The median clock.
    clock_ms: u64,
    /// Whether `clock_ms` was measured, and not estimated.
    is_measured: bool,
}

impl TimeNow {
    /// Reads the root's time and the clocks of all metadata nodes.
    pub async fn ask(client: &Client) -> Result<Self, Failure> {
        let last_step_ms = client.cluster_time().await?;
        Ok(Self::of(last_step_ms, median(&clocks(client, last_step_ms).await?)))
    }

    /// Like [`Self::ask`], but accepts a sample that agrees with cluster time. A sample may be a minority, so no object may
    /// expire by it.
    pub(crate) async fn sample(client: &Client) -> Result<Self, Failure> {
        let last_step_ms = client.cluster_time().await?;
        if let Some(clock_ms) = Box::pin(sampled_clock(client, last_step_ms)).await {
            return Ok(Self::of(last_step_ms, Some(clock_ms)));
        }
        Ok(Self::of(last_step_ms, median(&clocks(client, last_step_ms).await?)))
    }

    /// Without a median `clock_ms`, assumes that a whole step has elapsed, unless the cluster has
    /// no time.
    pub(crate) fn of(last_step_ms: u64, clock_ms: Option<u64>) -> Self {
        let latest =
            || if last_step_ms == 0 { 0 } else { last_step_ms.saturating_add(millis(STEP_MAX)) };
        let is_measured = clock_ms.is_some();
        let clock_ms = clock_ms.unwrap_or_else(latest);
        Self {
            last_step_ms,
            now_ms: next_time(last_step_ms, STEP_MAX, clock_ms),
            clock_ms,
            is_measured,
        }
    }

    /// Whether a time is available. A new cluster waits for the clocks of most initial members.
    pub fn is_known(self) -> bool {
        self.now_ms > 0
    }

    /// The time to compare with dates that gateways assigned from their own clocks: the earlier of
    /// the last step and the median clock. 0 if too few clocks answered, so that no date has
    /// passed.
    pub(crate) fn for_dates(self) -> u64 {
        if self.is_measured { self.last_step_ms.min(self.clock_ms) } else { 0 }
    }

    /// The time by which lifecycle rules are due: no later than cluster time or most clocks.
    /// `None` if too few clocks answered, because cluster time alone can be years ahead.
    pub fn for_expiry(self) -> Option<u64> {
        self.is_measured.then(|| self.now_ms.min(self.clock_ms))
    }

    /// `None` if too few clocks answered.
    pub(super) fn median_clock_ms(self) -> Option<u64> {
        self.is_measured.then_some(self.clock_ms)
    }

    /// The expected cluster time after `span`, allowing for its convergence on the clocks.
    pub fn after(self, span: Duration) -> u64 {
        next_time(self.now_ms, span, self.clock_ms.saturating_add(millis(span)))
    }

    /// The duration, counted from the root's last step, that ends `span` from now.
    pub(crate) fn counted_from_step(self, span: Duration) -> Duration {
        Duration::from_millis(self.after(span).saturating_sub(self.last_step_ms))
    }
}

/// The clocks of the metadata nodes, with `None` for each that does not respond.
async fn clocks(client: &Client, known_ms: u64) -> Result<Vec<Option<u64>>, Failure> {
    let map = client.confirmed_map().await?;
    let counted = map.nodes.values().filter(|node| counts(node, known_ms));
    Ok(join_all(counted.map(|node| client.clock_of(node))).await)
}

/// Whether a node's clock counts. A node that joined but never ran (`node join`) does not, except
/// before the first step: otherwise the first initial member to start would set the time alone.
fn counts(node: &Node, known_ms: u64) -> bool {
    node.roles.contains(&Role::Meta) && (node.incarnation > 0 || known_ms == 0)
}

/// The lower median of the clocks. `None` unless a majority responded.
fn median(clocks: &[Option<u64>]) -> Option<u64> {
    let mut answered: Vec<u64> = clocks.iter().copied().flatten().collect();
    answered.sort_unstable();
    let is_most = answered.len() * 2 > clocks.len();
    answered.get(answered.len().saturating_sub(1) / 2).copied().filter(|_| is_most)
}

/// The earliest time that a majority of all clocks has not passed. Unlike the median, a slow minority cannot lower it while
/// other nodes are down.
fn upper_bound(clocks: &[Option<u64>]) -> Option<u64> {
    let mut answered: Vec<u64> = clocks.iter().copied().flatten().collect();
    answered.sort_unstable();
    answered.get(clocks.len() / 2).copied()
}

/// The next cluster time, `gone` after `known_ms`. A new cluster adopts the median clock.
fn next_time(known_ms: u64, gone: Duration, clock_ms: u64) -> u64 {
    if known_ms == 0 {
        return clock_ms;
    }
    let gone_ms = millis(gone);
    let latest_ms = known_ms.saturating_add(gone_ms.saturating_mul(2));
    clock_ms.clamp(known_ms.saturating_add(gone_ms / 2), latest_ms)
}

pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

fn report_skew(clock_ms: u64, time_ms: u64) {
    let seconds = |span_ms: u64| u32::try_from(span_ms / 1000).unwrap_or(u32::MAX);
    let behind = seconds(clock_ms.saturating_sub(time_ms));
    let ahead = seconds(time_ms.saturating_sub(clock_ms));
    metrics::gauge!("ashlar_cluster_time_behind_seconds").set(behind);
    metrics::gauge!("ashlar_cluster_time_ahead_seconds").set(ahead);
    if clock_ms.abs_diff(time_ms) > HOUR_MS {
        tracing::warn!(
            behind_seconds = behind,
            ahead_seconds = ahead,
            "cluster time differs from most node clocks and is converging at double or half speed; check time synchronisation"
        );
    }
}

/// A readiness warning if this node's clock is far from cluster time. Only a comparison with other
/// nodes shows which of the two is wrong.
fn remark(clock_ms: u64, time_ms: u64) -> Option<String> {
    let minutes = clock_ms.abs_diff(time_ms) / MINUTE_MS;
    let side = if clock_ms > time_ms { "ahead of" } else { "behind" };
    let distance =
        if minutes < 120 { format!("{minutes} min") } else { format!("{} h", minutes / 60) };
    (minutes >= REFUSED_MINUTES).then(|| {
        format!("{distance} {side} cluster time: check this node's clock. If it is right, as after a long outage, cluster time converges by itself. A gateway with a wrong clock rejects all signed requests")
    })
}

/// Reports clock skew on a gateway that runs no [`Timekeeper`]: signatures are checked against the local clock.
pub(crate) struct ClockCheck {
    pub(crate) host: Host,
    pub(crate) client: Client,
    pub(crate) readiness: Readiness,
}

impl Worker for ClockCheck {
    type State = ();
    const NAME: &'static str = "check clock";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(ADVANCE_EVERY).starting_now()
    }

    async fn step(&mut self, (): &mut Self::State, _: Step) -> anyhow::Result<Next> {
        let known_ms = self.client.cluster_time().await?;
        if known_ms > 0 {
            self.readiness.remark("clock", remark(self.host.clock.wall_ms(), known_ms));
        }
        note_majority_clock(&self.client, known_ms).await?;
        Ok(Next::Regular)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::NodeId;

    #[test]
    fn one_slow_clock_does_not_limit_the_others() {
        assert_eq!(upper_bound(&[Some(1), Some(50), None]), Some(50));
        assert_eq!(upper_bound(&[Some(99), Some(50), Some(50)]), Some(50));
        assert_eq!(upper_bound(&[Some(1), None, None]), None);
    }

    #[test]
    fn the_delay_of_a_poll_is_made_up_only_as_far_as_most_clocks_have_come() {
        assert_eq!(time_when_heard(HOUR_MS, HOUR_MS + 7000), HOUR_MS + 7000);
        assert_eq!(time_when_heard(HOUR_MS, 9 * HOUR_MS), HOUR_MS + 10_000);
        assert_eq!(time_when_heard(HOUR_MS, 1), HOUR_MS);
    }

    #[test]
    fn nothing_expires_by_cluster_time_alone() {
        assert_eq!(TimeNow::of(9 * HOUR_MS, Some(HOUR_MS)).for_expiry(), Some(HOUR_MS));
        assert_eq!(TimeNow::of(9 * HOUR_MS, None).for_expiry(), None);
    }

    #[test]
    fn one_wrong_clock_of_three_counts_for_nothing() {
        let year = 365 * 24 * 3600 * 1000;
        assert_eq!(median(&[Some(100), Some(100 + year), Some(101)]), Some(101));
        assert_eq!(median(&[Some(100), Some(100 + year), None]), Some(100));
        assert_eq!(median(&[Some(100 + year), None, None]), None);
        assert_eq!(median(&[Some(7)]), Some(7));
        assert_eq!(median(&[]), None);
    }

    #[test]
    fn l1_time_goes_on_where_machines_have_joined_that_never_ran() {
        let node = |incarnation| Node {
            id: NodeId(1),
            name: String::new(),
            zone: String::new(),
            address: String::new(),
            roles: vec![Role::Meta],
            incarnation,
        };
        assert!(counts(&node(1), 5) && !counts(&node(0), 5));
        assert!(counts(&node(0), 0), "a founder that is about to");
        assert!(!counts(&Node { roles: vec![Role::Data], ..node(1) }, 5));
    }

    #[test]
    fn what_is_to_last_for_a_while_is_not_ended_by_the_next_step_of_cluster_time() {
        let half_a_minute = Duration::from_secs(30);
        let ends = |clock_ms| {
            let time = TimeNow::of(1_000_000, clock_ms);
            1_000_000 + millis(time.counted_from_step(half_a_minute))
        };
        // the next step, five seconds from now, sets the time to 1,060,000
        assert_eq!(ends(Some(1_055_000)), 1_085_000);
        assert_eq!(ends(Some(900_000)), 1_050_000, "it says no more than 1,035,000 then");
        assert_eq!(ends(Some(99_000_000)), 1_200_000, "and no more than 1,140,000 then");
        assert_eq!(ends(None), 1_100_000);
        let forever = TimeNow::of(0, Some(7)).counted_from_step(Duration::MAX);
        assert_eq!(forever, Duration::from_millis(u64::MAX));
        assert!(TimeNow::of(0, Some(7)).is_known() && !TimeNow::of(0, None).is_known());
    }

    /// L1: a two-hour pause must neither last a year if cluster time is a year ahead, nor end after
    /// one hour if it is behind.
    #[test]
    fn l1_two_hours_last_two_hours_however_far_cluster_time_is_from_the_clocks() {
        let year_ms = 365 * 24 * HOUR_MS;
        let (last_step_ms, minute) = (50 * year_ms, Duration::from_secs(60));
        for clock_ms in [last_step_ms - year_ms, last_step_ms, last_step_ms + year_ms] {
            let end_ms = TimeNow::of(last_step_ms, Some(clock_ms)).after(Duration::from_secs(7200));
            let mut time_ms = last_step_ms;
            let lasts = (1..=1000_u64).find(|&minutes| {
                time_ms = next_time(time_ms, minute, clock_ms + minutes * 60_000);
                time_ms >= end_ms
            });
            assert!(lasts.is_some_and(|minutes| (120..=122).contains(&minutes)), "{lasts:?}");
        }
    }

    /// D2: otherwise a new upload and its parts would appear to be a year old.
    #[test]
    fn d2_what_gateways_have_dated_is_no_older_for_a_cluster_time_that_is_ahead() {
        assert_eq!(TimeNow::of(9_000_000, Some(1_000_000)).for_dates(), 1_000_000);
        assert_eq!(TimeNow::of(1_000_000, Some(9_000_000)).for_dates(), 1_000_000);
        assert_eq!(TimeNow::of(1_000_000, None).for_dates(), 0, "most clocks are silent");
        assert_eq!(TimeNow::of(0, Some(9_000_000)).for_dates(), 0, "there is none yet");
    }

    #[test]
    fn a_node_says_how_far_its_clock_is_from_cluster_time() {
        let told = |clock_ms| remark(clock_ms, 100 * HOUR_MS).unwrap_or_default();
        assert!(told(103 * HOUR_MS).starts_with("3 h ahead of cluster time"));
        assert!(told(10 * HOUR_MS).starts_with("90 h behind cluster time"));
        let drifted = told(100 * HOUR_MS + 16 * MINUTE_MS);
        assert!(
            drifted.starts_with("16 min ahead of cluster time"),
            "signatures are refused: {drifted}"
        );
        assert_eq!(told(100 * HOUR_MS + 70_000), "", "it is advanced each minute");
    }

    #[test]
    fn cluster_time_never_goes_back_nor_faster_than_at_double_speed_nor_stands_still() {
        let minute = Duration::from_secs(60);
        assert_eq!(next_time(0, Duration::ZERO, 5_000_000), 5_000_000);
        assert_eq!(next_time(1_000_000, minute, 1_060_000), 1_060_000);
        assert_eq!(next_time(1_000_000, minute, 9_000_000), 1_120_000);
        assert_eq!(next_time(1_000_000, minute, 900_000), 1_030_000);
        assert_eq!(next_time(1_000_000, Duration::ZERO, 900_000), 1_000_000);
    }

    #[test]
    fn a_sample_counts_only_if_its_clocks_agree_with_each_other_and_with_cluster_time() {
        let sample = [Some(900_000), Some(900_010), None];
        assert_eq!(agreed(&sample, 895_000), Some(900_000));
        assert_eq!(agreed(&sample, 100_000), None);
        assert_eq!(agreed(&[Some(900_000), Some(900_010), Some(905_000)], 895_000), None);
        assert_eq!(agreed(&[Some(900_000), None, None], 895_000), None);
    }
}
