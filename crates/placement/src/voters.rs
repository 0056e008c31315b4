//! How many voters a range needs to tolerate as many node failures as the data.

use ashlar_types::{ClusterMap, NodeId, Profile, Role, VOTERS_MAX};

/// The number of voters unless the configuration or the profile asks for another.
pub const VOTERS_DEFAULT: usize = 3;

/// The voters that match `profile` when its shards are spread over `data_nodes`.
pub fn voters_for(profile: Profile, data_nodes: usize) -> usize {
    let shards_per_node = usize::from(profile.width()).div_ceil(data_nodes.max(1));
    let failures = usize::from(profile.parity) / shards_per_node.max(1);
    (2 * failures + 1).clamp(VOTERS_DEFAULT, VOTERS_MAX)
}

/// The voter counts of a cluster that follows its default profile. Both are odd and at least [`VOTERS_DEFAULT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct VoterCounts {
    /// Ranges grow to this count.
    pub wanted: usize,
    /// Ranges shrink to this count, because no more metadata nodes remain. Offline nodes count as remaining.
    pub possible: usize,
}

impl VoterCounts {
    /// The counts when the `drained` nodes hold no replicas.
    pub fn of(map: &ClusterMap, drained: &[NodeId]) -> Self {
        let with = |role: Role| map.nodes.values().filter(move |node| node.roles.contains(&role));
        let remaining = with(Role::Meta).filter(|node| !drained.contains(&node.id)).count();
        let possible = (remaining.saturating_sub(1) | 1).max(VOTERS_DEFAULT);
        let wanted =
            map.wide.map_or(VOTERS_DEFAULT, |wide| voters_for(wide, with(Role::Data).count()));
        Self { wanted: wanted.min(possible), possible }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicas::tests::{begun, ids, nodes, range};
    use crate::{ReplicaNodeState, plan_fewer_voters};

    #[test]
    fn voters_tolerate_as_many_node_failures_as_the_profile() {
        assert_eq!([1, 5, 6, 100].map(|nodes| voters_for(Profile::RS_4_2, nodes)), [3, 3, 5, 5]);
        assert_eq!(voters_for(Profile::RS_2_1, 100), 3);
        assert_eq!([8, 16].map(|nodes| voters_for(Profile { data: 12, parity: 4 }, nodes)), [5, 7]);
    }

    #[test]
    fn a_drained_voter_without_a_replacement_leaves_an_odd_number() {
        let mut nodes = nodes(&["a", "b", "c", "a", "b"]);
        nodes.get_mut(&NodeId(4)).expect("known").state = ReplicaNodeState::Drained;
        let ranges = [range(1, &[1, 2, 3, 4, 5]), range(2, &[1, 2, 3])];
        assert_eq!(
            begun(&plan_fewer_voters(&nodes, &ranges, 3, &ids(&[4]))),
            [(1, ids(&[4, 2]), vec![])]
        );
        assert_eq!(plan_fewer_voters(&nodes, &ranges, 5, &ids(&[4])), []);
        assert_eq!(plan_fewer_voters(&nodes, &ranges, 3, &[]), []);
    }
}
