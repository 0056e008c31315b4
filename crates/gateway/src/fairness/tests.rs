//! Under paused time the task queue has no delay, so these tests report one themselves.

use super::ticket::{CURRENT, Ticket};
use super::*;
use crate::admission::Admission;
use ashlar_host::Host;
use ashlar_s3::access::Scheduler as _;

const TARGET: Duration = Duration::from_micros(300);

fn fairness(memory_units: [usize; 2]) -> Arc<Fairness> {
    let fairness = Arc::new(Fairness::new(&Host::real(), Arc::default(), 64, memory_units));
    fairness.set_target(TARGET);
    fairness
}

async fn request(
    fairness: &Arc<Fairness>,
    account: &str,
    is_anonymous: bool,
) -> Option<Arc<Ticket>> {
    let ticket = Ticket::new(fairness);
    ticket.enter(account, is_anonymous).await.ok().map(|()| ticket)
}

#[tokio::test(start_paused = true)]
async fn an_account_leaves_connections_to_others_and_its_visitors_leave_some_to_it() {
    let (fairness, mut held) = (fairness([0; 2]), Vec::new());
    for (is_anonymous, count) in [(true, 56), (false, 60)] {
        for _ in 0..64 {
            held.extend(request(&fairness, "a", is_anonymous).await);
        }
        assert_eq!(held.len(), count);
    }
    assert!(request(&fairness, "b", false).await.is_some());
    held.pop();
    assert!(request(&fairness, "a", false).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn the_feed_readers_of_an_account_are_limited_until_one_ends() {
    let fairness = Arc::new(Fairness::new(&Host::real(), Arc::default(), 512, [0; 2]));
    let reader = async |account| {
        let ticket = request(&fairness, account, false).await.unwrap();
        let twice = || ticket::admit_feed_reader() && ticket::admit_feed_reader();
        CURRENT.sync_scope(Arc::clone(&ticket), twice).then_some(ticket)
    };
    let mut held = Vec::new();
    while let Some(ticket) = reader("a").await {
        held.push(ticket);
    }
    assert_eq!(held.len(), FEED_READERS_MAX);
    assert!(reader("b").await.is_some());
    held.pop();
    assert!(reader("a").await.is_some());
}

#[tokio::test(start_paused = true)]
async fn an_account_and_strangers_together_leave_memory_to_others() {
    let admission = Admission::new(&Host::real(), 128 << 20);
    let (fairness, mut held) = (fairness(admission.shares()), Vec::new());
    let (a, b) = (
        request(&fairness, "a", false).await.unwrap(),
        request(&fairness, "b", false).await.unwrap(),
    );
    for (ticket, mib) in [(a, 120), (Ticket::new(&fairness), 124), (b, 128)] {
        while let Ok(permit) = CURRENT.scope(Arc::clone(&ticket), admission.admit(1 << 20)).await {
            held.push(permit);
        }
        assert_eq!(held.len(), mib);
    }
}

#[tokio::test(start_paused = true)]
async fn a_heavy_account_waits_only_under_congestion_and_for_a_lighter_one() {
    let (fairness, mut held) = (fairness([0; 2]), Vec::new());
    for _ in 0..8 {
        held.extend(request(&fairness, "heavy", false).await);
    }
    let heavy = Arc::clone(&fairness.state().accounts["heavy"].0);
    let report = |delay| {
        for _ in 0..300 {
            fairness.adjust_window(&heavy, delay);
        }
    };
    let waits = async |account| {
        let started = fairness.clock.now();
        request(&fairness, account, false).await.unwrap();
        fairness.clock.now() > started
    };
    report(2 * TARGET);
    assert!(!waits("heavy").await, "it is alone");
    assert!(!waits("light").await);
    assert!(waits("heavy").await);
    report(TARGET);
    assert!(!waits("heavy").await, "the congestion has ended");
    report(2 * TARGET);
    let (waited, ()) =
        tokio::join!(waits("heavy"), async { held.iter().for_each(|one| one.end_turn()) });
    assert!(!waited, "its other requests now wait for their clients");
    fairness.clock.sleep(2 * PERIOD).await;
    assert_eq!(fairness.lighter_load(&heavy), None);
    assert_eq!(fairness.state().accounts.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_few_streams_give_way_to_many_short_requests() {
    let (fairness, mut held) = (fairness([0; 2]), Vec::new());
    let accounts = [("streams", 4, 10), ("short", 8, 1), ("single", 1, 1)];
    for (account, requests, turns) in accounts {
        for _ in 0..requests {
            let one = request(&fairness, account, false).await.unwrap();
            for _ in 0..turns {
                drop(CURRENT.scope(Arc::clone(&one), ticket::take_turn()).await);
            }
            held.push(one);
        }
    }
    let accounts = accounts.map(|(id, ..)| Arc::clone(&fairness.state().accounts[id].0));
    assert_eq!(
        accounts.each_ref().map(|one| fairness.lighter_load(one).is_some()),
        [true, false, false]
    );
    drop(held);
    assert_eq!(accounts.map(|one| one.load.load(Ordering::Relaxed)), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn refusals_wait_only_under_congestion_and_for_an_account() {
    let fairness = fairness([0; 2]);
    let wait = async |delay: Duration| {
        let mut refusals: Vec<_> = (0..300)
            .map(|_| Box::pin(futures::future::maybe_done(fairness.delay_refusal())))
            .collect();
        for refusal in &mut refusals {
            let _started = futures::FutureExt::now_or_never(refusal);
        }
        tokio::time::advance(delay).await;
        let started = fairness.clock.now();
        futures::future::join_all(refusals).await;
        fairness.clock.now() - started
    };
    assert_eq!(wait(PAUSE_MIN).await, Duration::ZERO, "no account is active");
    let _active = request(&fairness, "a", false).await;
    assert_eq!(wait(Duration::ZERO).await, Duration::ZERO, "there is no congestion");
    let waited = wait(PAUSE_MIN).await;
    assert!((REFUSAL_WAIT_MAX..REFUSAL_WAIT_MAX + STALL).contains(&waited), "{waited:?}");
}
