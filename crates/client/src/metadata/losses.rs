//! Records and reads the losses that an operator has accepted.

use crate::{Client, Failure};
use ashlar_types::{ExtentId, INCIDENT_VERSIONS, RootAnswer, RootOp, RootQuery};
use std::collections::BTreeSet;

const EXTENTS_PER_MESSAGE: usize = 4096;

impl Client {
    /// Accepts the loss of `extents`. A failure may leave some of them accepted. Idempotent.
    pub async fn accept_losses(&self, extents: &[ExtentId]) -> Result<(), Failure> {
        for chunk in extents.chunks(EXTENTS_PER_MESSAGE) {
            self.await_versions(INCIDENT_VERSIONS).await?;
            self.root(RootOp::AcceptLosses(chunk.to_vec())).await?;
        }
        Ok(())
    }

    /// Those of `extents` whose loss was accepted.
    pub async fn accepted_losses(
        &self,
        extents: &[ExtentId],
    ) -> Result<BTreeSet<ExtentId>, Failure> {
        let mut accepted = BTreeSet::new();
        if extents.is_empty() || !self.0.uses_versions(INCIDENT_VERSIONS).await? {
            return Ok(accepted);
        }
        for chunk in extents.chunks(EXTENTS_PER_MESSAGE) {
            match self.root_query(RootQuery::AcceptedLosses(chunk.to_vec())).await? {
                RootAnswer::AcceptedLosses(found) => accepted.extend(found),
                _ => return Err(Failure::other_answer("a query for accepted losses")),
            }
        }
        Ok(accepted)
    }
}
