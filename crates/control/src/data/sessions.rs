//! Ends unused gateway sessions. The audit can delete orphans only from sessions that have ended.
//!
//! The worker reads the open sessions from the root, then requests from each gateway the sessions
//! it uses. A session that its gateway omits will never be used: either the reply that opened it
//! was lost, or it belongs to an earlier process. (A restart also ends earlier sessions
//! automatically.) A gateway that is unreachable for a whole lease is presumed dead.
//!
//! A wrong decision is safe. Every range fences ended sessions, and a live gateway opens a new one.

use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_client::{Client, Failure, SessionsInUse};
use ashlar_host::{Host, Monotonic};
use ashlar_types::{ClusterMap, LivingSession, NodeId};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The interval between checks.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// The root leader's worker that ends unused sessions.
pub(crate) struct SessionEnds {
    pub(crate) host: Host,
    pub(crate) client: Client,
    /// The lease: a gateway that is unreachable for this long is presumed dead.
    pub(crate) silent_max: Duration,
}

impl Worker for SessionEnds {
    type State = BTreeMap<NodeId, Monotonic>;
    const NAME: &'static str = "expire sessions";
    const SCOPE: Scope = Scope::RootLeader;

    fn schedule(&self) -> Schedule {
        Schedule::every(LOOK_EVERY.min(self.silent_max))
    }

    async fn step(&mut self, silent: &mut Self::State, _: Step) -> anyhow::Result<Next> {
        let gateways = look(&self.client).await?;
        let dead = dead(silent, &gateways, self.host.clock.now(), self.silent_max);
        end(&self.client, &gateways, &dead).await;
        Ok(Next::Regular)
    }
}

/// Updates `silent`, and returns the gateways that have been unreachable for `silent_max`.
fn dead(
    silent: &mut BTreeMap<NodeId, Monotonic>,
    gateways: &[Gateway],
    now: Monotonic,
    silent_max: Duration,
) -> BTreeSet<NodeId> {
    let quiet = gateways.iter().filter(|gateway| gateway.answer.is_none());
    let quiet: BTreeSet<NodeId> = quiet.map(|gateway| gateway.node).collect();
    silent.retain(|node, _| quiet.contains(node));
    for &node in &quiet {
        silent.entry(node).or_insert(now);
    }
    let over = |&(_, &since): &(&NodeId, &Monotonic)| now - since >= silent_max;
    silent.iter().filter(over).map(|(&node, _)| node).collect()
}

/// Ends the sessions that are certainly unused, without waiting for leases. Runs before an audit.
pub(crate) async fn end_unused(client: &Client) -> Result<(), Failure> {
    let gateways = look(client).await?;
    end(client, &gateways, &BTreeSet::new()).await;
    Ok(())
}

/// A node with open sessions.
struct Gateway {
    node: NodeId,
    sessions: Vec<LivingSession>,
    /// The sessions that it reports. `None` if it did not respond.
    answer: Option<SessionsInUse>,
    /// Whether the node is in the cluster map.
    member: bool,
}

async fn look(client: &Client) -> Result<Vec<Gateway>, Failure> {
    // List the sessions before querying gateways, so that a newer session waits for the next check.
    let living = client.living_sessions().await?;
    let map = client.confirmed_map().await?;
    let mut by_node: BTreeMap<NodeId, Vec<LivingSession>> = BTreeMap::new();
    for session in living.sessions {
        by_node.entry(session.node).or_default().push(session);
    }
    let asked = by_node.into_iter().map(|(node, sessions)| ask(client, &map, node, sessions));
    Ok(join_all(asked).await)
}

async fn ask(
    client: &Client,
    map: &ClusterMap,
    node: NodeId,
    sessions: Vec<LivingSession>,
) -> Gateway {
    let Some(member) = map.nodes.get(&node) else {
        return Gateway { node, sessions, answer: None, member: false };
    };
    let answer = client.sessions_of(&member.address).await;
    if let Err(reason) = &answer {
        tracing::debug!(%node, reason, "gateway did not report its sessions");
    }
    Gateway { node, sessions, answer: answer.ok(), member: true }
}

async fn end(client: &Client, gateways: &[Gateway], dead: &BTreeSet<NodeId>) {
    for gateway in gateways {
        for session in &gateway.sessions {
            if !is_over(gateway, session, dead.contains(&gateway.node)) {
                continue;
            }
            match client.end_session(session.id).await {
                Ok(()) => {
                    metrics::counter!("ashlar_sessions_ended_total").increment(1);
                    tracing::info!(session = %session.id, node = %gateway.node, "closed an unused session");
                }
                Err(failure) => {
                    tracing::debug!(session = %session.id, %failure, "cannot close session");
                }
            }
        }
    }
}

/// Whether a session appears to be unused. `dead` means that the gateway's lease has expired.
fn is_over(gateway: &Gateway, session: &LivingSession, dead: bool) -> bool {
    match &gateway.answer {
        None => dead || !gateway.member,
        Some(answer) if answer.incarnation != session.incarnation => {
            answer.incarnation > session.incarnation
        }
        Some(answer) => !answer.opening && !answer.sessions.contains(&session.id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::SessionId;

    const SESSION: LivingSession =
        LivingSession { id: SessionId(5), node: NodeId(1), incarnation: 2 };

    fn gateway(answer: Option<SessionsInUse>) -> Gateway {
        Gateway { node: NodeId(1), sessions: vec![SESSION], answer, member: true }
    }

    fn answer(incarnation: u64, sessions: &[u64], opening: bool) -> Option<SessionsInUse> {
        let sessions = sessions.iter().copied().map(SessionId).collect();
        Some(SessionsInUse { incarnation, sessions, opening })
    }

    #[test]
    fn a_session_is_over_when_its_gateway_does_not_name_it() {
        assert!(!is_over(&gateway(answer(2, &[4, 5], false)), &SESSION, false), "in use");
        assert!(is_over(&gateway(answer(2, &[6], false)), &SESSION, false), "never heard of");
        assert!(!is_over(&gateway(answer(2, &[], true)), &SESSION, false), "may be this one");
        assert!(is_over(&gateway(answer(3, &[], true)), &SESSION, false), "an earlier life");
        assert!(!is_over(&gateway(answer(1, &[], false)), &SESSION, false), "an old image answers");
    }

    #[test]
    fn a_silent_gateway_is_waited_for() {
        assert!(!is_over(&gateway(None), &SESSION, false));
        assert!(is_over(&gateway(None), &SESSION, true));
        let gone = Gateway { member: false, ..gateway(None) };
        assert!(is_over(&gone, &SESSION, false), "no member any more");
    }

    #[test]
    fn a_lease_runs_from_the_first_silence_and_ends_with_an_answer() {
        let (mut silent, lease) = (BTreeMap::new(), Duration::from_secs(10));
        let mut dead_at = |seconds: u64, answer: Option<SessionsInUse>| {
            let now = Monotonic::default() + Duration::from_secs(seconds);
            !dead(&mut silent, &[gateway(answer)], now, lease).is_empty()
        };
        assert!(!dead_at(1, None));
        assert!(!dead_at(10, None));
        assert!(!dead_at(10, answer(2, &[], false)), "it lives");
        assert!(!dead_at(11, None));
        assert!(!dead_at(20, None), "the lease began anew");
        assert!(dead_at(21, None));
    }
}
