//! Stores replicas, and passes changes of the replication setting to the linker.

use super::buckets::point;
use super::{Store, unexpected};
use crate::cluster::Cluster;
use crate::failure::translate;
use crate::fairness::ticket;
use crate::replication::Linker;
use ashlar_s3::storage::{ReplicaData, ReplicaRequest};
use ashlar_s3::{Failure, S3Error};
use ashlar_types::replication::{
    Bookmark, Location, ReplicaChange, ReplicaContent, ReplicaVersion, Replicate, Replication,
    ReplicationAnswer, ReplicationQuery,
};
use ashlar_types::{
    Applied, Bucket, BucketName, BucketSetting, RangeAnswer, RangeOp, RangeQuery, SettingChange,
};

impl<C: Cluster> Store<C> {
    pub(super) fn linker(&self) -> Result<&dyn Linker, Failure> {
        let linker = self.linker.get().map(|linker| &**linker);
        linker.ok_or_else(|| S3Error::not_implemented("replication on this gateway").into())
    }

    pub(super) async fn write_replication(
        &self,
        bucket: &Bucket,
        change: SettingChange,
    ) -> Result<(), Failure> {
        // A slow destination must not delay other requests.
        ticket::end_turn();
        match change {
            SettingChange::Put(BucketSetting::Replication(wanted)) => {
                self.linker()?.set_rules(bucket, *wanted).await
            }
            _ if self.linker.get().is_none() => Ok(()),
            _ => self.linker()?.set_rules(bucket, Replication::default()).await,
        }
    }

    pub(super) async fn write_replica(&self, request: ReplicaRequest<'_>) -> Result<bool, Failure> {
        let ReplicaRequest { place, source, resync_ms, mut change, data, .. } = request;
        let bucket = self.bucket_seen(&place.bucket).await?;
        let (mut staged, mut _reserved) = (None, None);
        if let ReplicaChange::Version(version, content) = &mut change {
            let location = match data {
                Some(ReplicaData::Body(body)) => {
                    let class =
                        ashlar_types::BucketId::of_class(version.attributes.storage_class());
                    let stored = Box::pin(self.stage_in_class(&bucket, class, *body, 1)).await;
                    // The other replicas of the request may be waiting for a turn.
                    ticket::end_turn();
                    Some(Location::Plain(staged.insert(stored?).content.clone()))
                }
                Some(ReplicaData::Parts(upload, parts)) => Some(Location::Parts(upload, parts)),
                None => None,
            };
            if staged.is_none() && (location.is_some() || version.object.is_none()) {
                _reserved = self.reserve(&bucket, [0, 1]).await?;
            }
            *content =
                location.map(|location| ReplicaContent { object: self.object_id(), location });
        }
        let (at, bucket_epoch) = (point(&bucket, &place.key), bucket.row.epoch);
        let op = Replicate { at: at.clone(), bucket_epoch, source, resync_ms, change };
        let op = self.attributed(RangeOp::Replicate(Box::new(op)));
        let _turn = ticket::take_turn().await;
        let applied = match staged {
            Some(staged) => staged.commit(at, op).await,
            None => self.cluster.execute(None, &at, op).await,
        };
        Ok(applied.map_err(translate)? != Applied::ContentNeeded)
    }

    pub(super) async fn read_replicas(
        &self,
        name: &BucketName,
        from: Bookmark,
    ) -> Result<(Vec<(Vec<u8>, ReplicaVersion)>, Option<Bookmark>), Failure> {
        let query = self.query(name, &from.key, |bucket, _| {
            RangeQuery::Replication(ReplicationQuery::Versions(bucket.row.bucket, from.clone()))
        });
        match query.await?.1 {
            RangeAnswer::Replication(ReplicationAnswer::Versions(page, next)) => Ok((page, next)),
            _ => Err(unexpected("a list of replicated versions")),
        }
    }
}
