//! The requests of an audit to one disk, with fallbacks for releases that keep no census.

use super::protocol::{AuditId, CensusReply, CensusRequest, CensusStep, Peers, Token};
use ashlar_client::AuditCall;
use ashlar_node::ShardId;
use ashlar_types::{ClusterMap, DiskAnswer, DiskId, DiskQuery, Epoch, NodeId, PgId, ShardCell};
use std::collections::BTreeSet;

/// Disks that read their whole index at the same time.
pub(super) const INDEX_SCANS_MAX: usize = 256;
pub(super) const BUSY: &str = "two other audits are running; wait for one to finish";
const UNEXPECTED: &str = "the disk is unavailable, or its node restarted";

#[derive(Clone, Copy)]
pub(super) struct RemoteDisk<'a> {
    pub(super) peers: &'a Peers,
    pub(super) map: &'a ClusterMap,
    pub(super) audit: AuditId,
    pub(super) disk: DiskId,
}

pub(super) enum Opened {
    Census(Token),
    /// The disk responds, but its node runs an older release.
    Unsupported,
    Busy,
}

/// The shards of a request that are not intact.
pub(super) struct Checked {
    pub(super) token: Option<Token>,
    pub(super) absent: BTreeSet<ShardId>,
    pub(super) damaged: Vec<ShardId>,
}

impl RemoteDisk<'_> {
    /// Waits until the disk has a complete census.
    pub(super) async fn open(self) -> Result<Opened, String> {
        loop {
            match self.census(CensusStep::Open).await? {
                Some(CensusReply::NotOpen) => {}
                Some(CensusReply::Open(token)) => return Ok(Opened::Census(token)),
                Some(CensusReply::Busy) => return Ok(Opened::Busy),
                Some(_) => return Err(UNEXPECTED.to_owned()),
                None => return self.holds(PgId(0), Vec::new()).await.map(|_| Opened::Unsupported),
            }
        }
    }

    /// Marks and checks referenced shards.
    pub(super) async fn check(self, shards: &[(PgId, ShardId)]) -> Result<Checked, String> {
        let mark = || self.census(CensusStep::Mark(shards.iter().map(|shard| shard.1).collect()));
        let mut reply = mark().await?;
        if matches!(reply, Some(CensusReply::NotOpen)) {
            if matches!(self.open().await?, Opened::Busy) {
                return Err(BUSY.to_owned());
            }
            reply = mark().await?;
        }
        match reply {
            Some(CensusReply::Marked { token, absent, damaged }) => {
                Ok(Checked { token: Some(token), absent: absent.into_iter().collect(), damaged })
            }
            Some(_) => Err(UNEXPECTED.to_owned()),
            None => self.check_without_census(shards).await,
        }
    }

    async fn check_without_census(self, shards: &[(PgId, ShardId)]) -> Result<Checked, String> {
        let cells =
            shards.iter().map(|&(pg, (extent, slot))| ShardCell::of(pg, slot, extent, 0)).collect();
        let query = DiskQuery::Shards { disk: self.disk, shift: 0, cells };
        let DiskAnswer::Shards(held) = self.query(&query).await? else {
            return Err(UNEXPECTED.to_owned());
        };
        let absent = shards.iter().map(|shard| shard.1).collect();
        let mut checked = Checked { token: None, absent, damaged: Vec::new() };
        for shard in held {
            let id = (shard.extent, shard.slot);
            checked.absent.remove(&id);
            checked.damaged.extend(shard.damaged.then_some(id));
        }
        Ok(checked)
    }

    /// Those of the `damaged` shards that the disk confirms to be corrupt.
    pub(super) async fn corrupt(self, damaged: Vec<ShardId>) -> Vec<ShardId> {
        if damaged.is_empty() {
            return damaged;
        }
        match self.census(CensusStep::Corrupt(damaged)).await {
            Ok(Some(CensusReply::Corrupt(shards))) => shards,
            _ => Vec::new(),
        }
    }

    /// Whether the disk may have returned with shards that a rebuild skipped.
    pub(super) async fn is_salvaging(self) -> bool {
        match self.census(CensusStep::Salvaging).await {
            Ok(reply) => matches!(reply, Some(CensusReply::Salvaging(true))),
            // Older releases reject the request, but no disk returns while one of them is in the cluster.
            Err(_) => {
                let versions = self.peers.client.apply_versions().await;
                !versions.is_ok_and(|it| it.root < ashlar_types::INCIDENT_VERSIONS.root)
            }
        }
    }

    /// Whether the disk holds each shard now. `None`: its node has another epoch of the group.
    pub(super) async fn holds(
        self,
        pg: PgId,
        shards: Vec<ShardId>,
    ) -> Result<Option<Vec<bool>>, String> {
        let pg_epoch = self.map.groups.get(&pg).map_or(Epoch(0), |group| group.epoch);
        let count = shards.len();
        match self.query(&DiskQuery::Holds { disk: self.disk, pg, pg_epoch, shards }).await? {
            DiskAnswer::Holds(holds) if holds.len() == count => Ok(Some(holds)),
            DiskAnswer::OtherEpoch => Ok(None),
            _ => Err(UNEXPECTED.to_owned()),
        }
    }

    pub(super) async fn census(self, step: CensusStep) -> Result<Option<CensusReply>, String> {
        let request = CensusRequest { audit: self.audit, disk: self.disk, step };
        self.peers.call(self.map, self.node()?, AuditCall::Census, &request).await
    }

    async fn query(self, query: &DiskQuery) -> Result<DiskAnswer, String> {
        self.peers.client.ask_disk(self.map, self.node()?, query).await
    }

    fn node(self) -> Result<NodeId, String> {
        let known = self.map.disks.get(&self.disk).ok_or("the disk is not in the cluster map")?;
        Ok(known.node)
    }
}
