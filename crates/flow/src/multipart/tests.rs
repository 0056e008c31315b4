//! The order of the steps and the end of the upload, in virtual time.

use super::Recovery::{self, Restart, Resume};
use super::Step::{self, Abandoned, Done};
use ashlar_host::Host;
use parking_lot::Mutex;
use std::time::Duration;

type Outcome<T> = Result<Step<T, &'static str>, &'static str>;

/// Copies three parts, two at a time. Part 0 takes the longest, and part 1 ends with `second`.
/// Returns the result and the steps that ran to their end.
async fn run(
    recovery: Recovery,
    second: fn() -> Outcome<usize>,
    completion: Outcome<()>,
    abort: Result<(), &'static str>,
) -> (Outcome<()>, String) {
    let (host, log) = (&Host::real(), &Mutex::new(Vec::new()));
    let copy_part = |index: usize| async move {
        host.clock.sleep(Duration::from_secs(if index == 0 { 10 } else { 1 })).await;
        log.lock().push(index.to_string());
        if index == 1 { second() } else { Ok(Done(index)) }
    };
    let complete = |parts: Vec<usize>| async move {
        log.lock().push(format!("complete{parts:?}"));
        completion
    };
    let abort = || async move {
        log.lock().push("abort".to_owned());
        abort
    };
    let result = super::copy(recovery, 3, 2, copy_part, complete, abort).await;
    (result, log.lock().join(" "))
}

#[tokio::test(start_paused = true)]
async fn parts_are_completed_in_order_unless_the_destination_tracks_them() {
    for (recovery, log) in
        [(Restart, "1 0 2 complete[0, 1, 2]"), (Resume, "1 2 0 complete[1, 2, 0]")]
    {
        let ended = run(recovery, || Ok(Done(1)), Ok(Done(())), Ok(())).await;
        assert_eq!(ended, (Ok(Done(())), log.to_owned()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_part_aborts_the_upload_unless_it_can_be_resumed() {
    for (recovery, log) in [(Restart, "1 0 abort"), (Resume, "1")] {
        let ended = run(recovery, || Err("part"), Ok(Done(())), Err("abort")).await;
        assert_eq!(ended, (Err("part"), log.to_owned()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_completion_aborts_the_upload_unless_it_can_be_resumed() {
    for (recovery, is_aborted) in [(Restart, true), (Resume, false)] {
        let (result, log) = run(recovery, || Ok(Done(1)), Err("complete"), Ok(())).await;
        assert_eq!((result, log.ends_with("abort")), (Err("complete"), is_aborted));
    }
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_upload_is_always_aborted() {
    for recovery in [Restart, Resume] {
        let (result, log) = run(recovery, || Ok(Abandoned("gone")), Ok(Done(())), Ok(())).await;
        assert_eq!(result, Ok(Abandoned("gone")));
        assert!(log.ends_with("abort") && !log.contains("complete"), "{log}");

        let (result, log) = run(recovery, || Ok(Done(1)), Ok(Abandoned("damaged")), Ok(())).await;
        assert_eq!((result, log.ends_with("] abort")), (Ok(Abandoned("damaged")), true));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_abort_is_reported_only_for_a_resumable_upload() {
    for (recovery, expected) in [(Restart, Ok(Abandoned("gone"))), (Resume, Err("abort"))] {
        let (result, _) = run(recovery, || Ok(Abandoned("gone")), Ok(Done(())), Err("abort")).await;
        assert_eq!(result, expected);
    }
}
