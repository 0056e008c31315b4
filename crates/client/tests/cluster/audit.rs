//! The audit's reports to the ranges, and their responses.

use crate::fake::{BUCKET, FakeCluster};
use ashlar_client::LossAnswer;
use ashlar_types::*;

/// Only the shards of a freed extent may have been deleted legitimately.
#[tokio::test]
async fn an_extent_that_has_ended_meanwhile_is_told_from_one_that_is_lost() {
    let cluster = FakeCluster::start(&[]).await;
    let extent = Extent {
        id: ExtentId { session: SessionId(1), counter: 2 },
        pg: PgId(2),
        profile: Profile::RS_1_2,
        cell_bytes: 64,
        length: 64,
        missing: SlotSet::EMPTY,
        ownership: Ownership::Owned,
        crc64: 0,
    };
    let owner = ExtentOwner::Object { at: KeyPoint::new(BUCKET, *b"key"), object: ObjectId(1) };
    let lost = MarkLost { owner, extent, slots: [Slot(0)].into_iter().collect() };
    let answers = [
        (None, LossAnswer::Missing),
        (Some(Refusal::TooFewLeft), LossAnswer::TooFewLeft),
        (Some(Refusal::ExtentChanged), LossAnswer::Changed),
    ];
    for (refusal, answer) in answers {
        let refuses = refusal.map(|refusal| (RangeId(1), refusal));
        cluster.with(|shared| shared.refuse_duties = refuses.into_iter().collect());
        assert_eq!(cluster.client.mark_lost(lost.clone()).await.unwrap(), answer);
    }
}
