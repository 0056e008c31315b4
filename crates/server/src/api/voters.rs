//! Tells clusters from earlier releases how to make their metadata as fault tolerant as their data.

use crate::api::services::Services;
use ashlar_api::status::{Health, Problem};
use ashlar_client::Failure;
use ashlar_placement::{VOTERS_DEFAULT, VoterCounts};
use ashlar_types::{ClusterMap, ReplicaDirectory};

/// A note that does not affect the health. There is none if the operator has chosen a count.
pub(super) async fn note(
    services: &Services,
    map: &ClusterMap,
    directory: Option<&ReplicaDirectory>,
) -> Result<Option<Problem>, Failure> {
    let Some(directory) = directory.filter(|_| services.config.meta.replicas == 0) else {
        return Ok(None);
    };
    let wanted = VoterCounts::of(map, &directory.drained).wanted;
    let has_fewer =
        directory.ranges.iter().any(|one| !one.has_ended() && one.range.voters.len() < wanted);
    if wanted == VOTERS_DEFAULT || !has_fewer || services.client.voters_follow_profile().await? {
        return Ok(None);
    }
    Ok(Some(Problem {
        severity: Health::Healthy,
        summary: "the metadata tolerates fewer node failures than the data".to_owned(),
        remedy: format!(
            "set meta.replicas = {wanted} on all metadata nodes, and restart them one at a time"
        ),
    }))
}
