use super::*;
use ashlar_host::Host;
use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use tokio::time::advance;

fn meters(limits: AccountLimits) -> Meters {
    Meters::new(
        Host::real().clock,
        move |id| if id == "a" { limits } else { AccountLimits::default() },
    )
}

fn get(meters: &Meters, account: &str) -> Option<Arc<RequestMeter>> {
    let record =
        RequestRecord { bucket_account: Some(account.to_owned()), ..RequestRecord::default() };
    let (meter, mut extensions) = (RequestMeter::new(Method::GET), Extensions::new());
    extensions.insert(Arc::clone(&meter));
    meters.admit(&record, &extensions).ok().map(|()| meter)
}

fn admitted(meters: &Meters, account: &str, attempts: usize) -> usize {
    (0..attempts).filter_map(|_| get(meters, account)).count()
}

#[tokio::test(start_paused = true)]
async fn the_request_limit_applies_to_one_account_and_ignores_refunded_requests() {
    let meters =
        meters(AccountLimits { requests_per_second: Some(10), ..AccountLimits::default() });
    (0..50).for_each(|_| get(&meters, "a").unwrap().refund());
    assert_eq!([admitted(&meters, "a", 50), admitted(&meters, "b", 50)], [10, 50]);
    advance(Duration::from_millis(500)).await;
    assert_eq!(admitted(&meters, "a", 50), 5);
    assert_eq!(
        meters.take_usage()[0].1,
        DailyUsage { reads: 15, throttled: 85, ..DailyUsage::default() }
    );
    assert_eq!(meters.take_usage(), []);
}

#[tokio::test(start_paused = true)]
async fn gateways_share_a_limit_by_demand() {
    let limits = AccountLimits { requests_per_second: Some(100), ..AccountLimits::default() };
    let gateways = [(meters(limits), 600), (meters(limits), 200)];
    for (meters, attempts) in &gateways {
        admitted(meters, "a", *attempts);
        assert_eq!(meters.take_demand(), [("a".to_owned(), [*attempts as u64, 0, 0])]);
        meters.set_shares(2, &[("a".to_owned(), [800, 0, 0])].into());
    }
    advance(Duration::from_secs(1)).await;
    assert_eq!(gateways.map(|(meters, attempts)| admitted(&meters, "a", attempts)), [74, 25]);
}

#[tokio::test(start_paused = true)]
async fn a_long_download_is_slowed_and_a_backlog_refuses_the_next() {
    let meters =
        meters(AccountLimits { download_bytes_per_second: Some(1000), ..AccountLimits::default() });
    let frames = (0..22).map(|_| Ok::<_, ()>(Frame::data(Bytes::from(vec![0; 500]))));
    let (body, began) = (StreamBody::new(futures::stream::iter(frames)), meters.clock.now());
    MeteredBody::new(body, get(&meters, "a"), Rate::Download).collect().await.unwrap();
    assert_eq!((meters.clock.now() - began).as_secs(), 10, "in virtual time");
    let body = Full::new(Bytes::from(vec![0; 1500]));
    MeteredBody::new(body, get(&meters, "a"), Rate::Download).collect().await.unwrap();
    assert!(get(&meters, "a").is_none());
    assert_eq!(meters.take_usage()[0].1.downloaded_bytes, 12_500);
}
