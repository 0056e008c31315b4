//! Operator commands that move or drain range replicas, and remove nodes.
//!
//! A move is complete when the directory lists the new voters and the range has no move in
//! progress. Repeating a completed command changes nothing (C7).

use ashlar_client::{Client, Failure};
use ashlar_types::{NodeId, RangeId, RangeReplicas, ReplicaMove, RootOp, RootRefusal, Versioned};
use serde::{Deserialize, Serialize};

/// An operator's request to change replicas or membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeReplicas {
    /// Adds a replica on `to` and removes the one on `from`. Either may be omitted.
    Move {
        /// The range.
        range: RangeId,
        /// The node that gives up its replica.
        from: Option<NodeId>,
        /// The node that receives a replica.
        to: Option<NodeId>,
    },
    /// Cancels whichever move the range has. Earlier releases send this.
    Cancel(RangeId),
    /// Starts or stops moving all replicas off a node.
    Drain {
        /// The node.
        node: NodeId,
        /// Whether it is to be emptied.
        drain: bool,
    },
    /// Removes a node permanently.
    RemoveNode(NodeId),
    /// Cancels exactly this move, and none that began later.
    CancelMove(ReplicaMove),
}

impl Versioned for ChangeReplicas {
    const NAME: &'static str = "change replicas";
    const VERSION: u8 = 1;
}

/// Sends the request to the root, which validates it.
pub async fn change_replicas(client: &Client, asked: &ChangeReplicas) -> Result<(), Failure> {
    match *asked {
        ChangeReplicas::CancelMove(ref step) => {
            match is_given_up(&find(client, step.range).await?, step) {
                true => Ok(()),
                false => client.root(RootOp::CancelReplicaMove(step.clone())).await.map(|_| ()),
            }
        }
        ChangeReplicas::Move { range, from, to } => {
            let known = find(client, range).await?;
            let (from, to) = (from.into_iter().collect(), to.into_iter().collect());
            let step = ReplicaMove { range, from, to };
            if is_done(&known, &step) {
                return Ok(());
            }
            client.begin_replica_move(known.range.voters, step).await
        }
        ChangeReplicas::Cancel(range) => match find(client, range).await?.moving {
            Some(step) => client.root(RootOp::CancelReplicaMove(step)).await.map(|_| ()),
            None => Ok(()),
        },
        ChangeReplicas::Drain { node, drain } => {
            client.root(RootOp::DrainReplicas { node, drain }).await.map(|_| ())
        }
        ChangeReplicas::RemoveNode(node) => {
            // Left to the root, this check would pass if a move to the node were cancelled after the wait below.
            let ranges = client.replicas_now().await?.ranges;
            if let Some(one) = ranges.iter().find(|one| one.names(node)) {
                let what = format!("a replica of {}", one.range.id);
                return Err(Failure::Root(RootRefusal::NodeInUse { node, what }));
            }
            client.await_no_unlisted_voter(node).await?;
            client.root(RootOp::RemoveNode(node)).await?;
            client.want_map();
            Ok(())
        }
    }
}

async fn find(client: &Client, range: RangeId) -> Result<RangeReplicas, Failure> {
    let known = client.replicas_now().await?.ranges.into_iter();
    let found = known.into_iter().find(|one| one.range.id == range);
    found.ok_or(Failure::Root(RootRefusal::NoSuchRange))
}

/// Whether the move has ended without completing. The root decides all other cases.
fn is_given_up(known: &RangeReplicas, step: &ReplicaMove) -> bool {
    known.moving.is_none() && !is_done(known, step)
}

/// Whether the range has the voters that `step` intends, and no move in progress.
pub fn is_done(known: &RangeReplicas, step: &ReplicaMove) -> bool {
    let voters = &known.range.voters;
    known.moving.is_none()
        && step.to.iter().all(|to| voters.contains(to))
        && !step.from.iter().any(|from| voters.contains(from))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{Epoch, Interval, KeyPoint, RangeDescriptor};

    fn moved(from: u64, to: u64) -> ReplicaMove {
        ReplicaMove { range: RangeId(3), from: vec![NodeId(from)], to: vec![NodeId(to)] }
    }

    /// A retry after a lost reply must not cancel a move that began meanwhile.
    #[test]
    fn c7_a_move_that_was_given_up_is_so_when_it_is_said_again_and_another_one_goes_on() {
        let known = |voters: &[u64], moving| {
            let interval = Interval { start: KeyPoint::least(), end: None };
            let voters = voters.iter().copied().map(NodeId).collect();
            let range = RangeDescriptor { id: RangeId(3), epoch: Epoch(1), interval, voters };
            RangeReplicas { range, moving }
        };
        let step = moved(1, 4);
        assert!(is_given_up(&known(&[1, 2, 3], None), &step), "said twice");
        for judged_by_the_root in [
            known(&[1, 2, 3], Some(step.clone())),
            known(&[1, 2, 3], Some(moved(2, 5))),
            known(&[2, 3, 4], None),
        ] {
            assert!(!is_given_up(&judged_by_the_root, &step), "{judged_by_the_root:?}");
        }
    }
}
