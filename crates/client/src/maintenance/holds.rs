//! Reads and changes holds, which keep freed data on the disks for a backup or a recovery. For
//! apply versions without named holds, it uses the earlier commands.

use crate::{Client, Failure};
use ashlar_types::holds::{Hold, HoldKind, HoldOp, Holds};
use ashlar_types::{INCIDENT_VERSIONS, KeptFrom, RootAnswer, RootOp, RootQuery};

impl Client {
    /// The current holds. Read them after selecting the data to free: a later backup cannot reference that data.
    pub async fn holds(&self) -> Result<Holds, Failure> {
        if !self.has_named_holds().await? {
            return Ok(Holds::from_legacy(self.spared().await?, &self.kept_garbage().await?));
        }
        match self.root_query(RootQuery::Holds).await? {
            RootAnswer::Holds(holds) => Ok(holds),
            _ => Err(Failure::other_answer("the holds")),
        }
    }

    /// Holds the data that is freed from now on. If the hold has no name, pass the result to [`Self::keep_garbage`] when the
    /// backup is complete.
    pub async fn add_hold(&self, name: Option<String>) -> Result<Vec<KeptFrom>, Failure> {
        if name.is_some() {
            self.await_versions(INCIDENT_VERSIONS).await?;
        }
        let now = self.freed_so_far().await?;
        if self.has_named_holds().await? {
            let (freed_after, now_ms) = (now.clone(), self.0.host.clock.wall_ms());
            self.root(RootOp::Hold(HoldOp::Add { name, freed_after, now_ms })).await?;
        } else if self.kept_garbage().await?.is_empty() {
            self.keep_garbage(now.clone()).await?;
        }
        Ok(now)
    }

    /// Releases these holds and no others.
    pub async fn release_holds(&self, holds: &[Hold]) -> Result<(), Failure> {
        if holds.is_empty() {
            return Ok(());
        }
        if !self.has_named_holds().await? {
            if holds.iter().all(|hold| hold.kind == HoldKind::Backup) {
                return self.keep_garbage(Vec::new()).await;
            }
            if Box::pin(self.holds()).await?.all() == holds {
                return self.end_sparing().await;
            }
            // Earlier versions cannot release a recovery's hold and keep a backup's.
            self.await_versions(INCIDENT_VERSIONS).await?;
        }
        let ids = holds.iter().map(|hold| hold.id).collect();
        self.root(RootOp::Hold(HoldOp::Release(ids))).await.map(drop)
    }

    async fn has_named_holds(&self) -> Result<bool, Failure> {
        Ok(self.has_seen_versions(INCIDENT_VERSIONS)
            || self.apply_versions().await?.root >= INCIDENT_VERSIONS.root)
    }
}
