//! A resent command that meets a full quota still gets a definite outcome (C7).

use crate::fake::{BUCKET, FakeCluster, Trick};
use crate::{content_of, execute, write};
use ashlar_client::Failure;
use ashlar_types::{Applied, BucketQuota, Outcome, Refusal};

const FULL: Refusal = Refusal::NoRoom { growth: 100_000, lacking: 100_000 };

/// The result of a PUT whose first send meets `first`, and what the range would answer to a late send.
async fn resend_into_full_quota(first: Trick) -> (Result<Applied, Failure>, Outcome) {
    let cluster = FakeCluster::start_in_memory().await;
    let quota = BucketQuota { limit: Some(0), ..BucketQuota::none(BUCKET) };
    cluster.with(|shared| shared.quota = Some(quota));
    let (content, ticket) = write(&cluster, &content_of(100_000)).await.unwrap();
    cluster.trick([first, Trick::Refuses(FULL)]);
    let result = execute(&cluster, Some(ticket), content).await;
    assert_eq!(cluster.callers(), [(1, 1); 4], "two sends, the cancellation and a last send");
    assert_eq!(cluster.abandoned(1).await.len(), 1);
    (result, cluster.with(|shared| shared.applied.pop_first().unwrap().1))
}

#[tokio::test(start_paused = true)]
async fn c7_a_resent_command_is_refused_once_its_first_send_can_no_longer_be_applied() {
    let (result, late) = resend_into_full_quota(Trick::Hangs).await;
    assert!(matches!(result, Err(Failure::Refused(Refusal::NoRoom { .. }))), "{result:?}");
    assert_eq!(late, Outcome::Refused(Refusal::Abandoned));
}

#[tokio::test(start_paused = true)]
async fn c7_a_resent_command_succeeds_if_its_first_send_is_applied_before_the_cancellation() {
    let (result, _) = resend_into_full_quota(Trick::LosesAnswer).await;
    assert!(matches!(result, Ok(Applied::Written { .. })), "{result:?}");
}
