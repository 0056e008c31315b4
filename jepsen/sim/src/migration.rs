//! The races and failures of a migration, each forced on a simulated cluster.

mod fixture;
mod source;

use ashlar_flow::engine::{EngineError, FindingKind, Limiter, Pass};
use ashlar_flow::source::SourceError;
use ashlar_s3::storage::GetRequest;
use ashlar_types::lock::{LockCheck, LockMode, Retention};
use ashlar_types::migration::Phase;
use ashlar_types::{Attribute, AttributeKind, KeyPoint, Span, Tags, Versioning};
use fixture::simulate;
use source::Fault;
use std::time::Duration;

#[test]
fn a_late_import_does_not_revive_a_deleted_key() {
    simulate(Versioning::Off, async |it| {
        it.old().put("key", &["old"]);
        it.enter(Phase::Switched).await;
        it.interrupt(it.pass(Pass::Settle), it.delete("key")).await.unwrap();
        assert!(it.is_absent("key").await);
    });
}

#[test]
fn a_late_import_is_refused_after_the_marks_are_removed() {
    simulate(Versioning::Off, async |it| {
        it.old().put("key", &["old"]);
        it.enter(Phase::Switched).await;
        let finish = async {
            it.put("key", "new").await.unwrap();
            it.enter(Phase::Ended).await;
        };
        let result = it.interrupt(it.pass(Pass::Settle), finish).await;
        assert_eq!(it.get("key").await.unwrap(), "new");
        assert!(matches!(result, Err(EngineError::Phase)), "{result:?}");
    });
}

#[test]
fn an_object_that_changes_during_its_transfer_is_read_again() {
    simulate(Versioning::Off, async |it| {
        it.old().put("key", &["old", "old"]);
        let overwrite = async {
            it.old().put("key", &["new", "new"]);
        };
        assert_eq!(it.interrupt(it.pass(Pass::Copy), overwrite).await.unwrap(), []);
        assert_eq!(it.get("key").await.unwrap(), "newnew");
    });
}

#[test]
fn a_version_that_is_superseded_during_its_transfer_keeps_its_content() {
    simulate(Versioning::On, async |it| {
        it.old().put("key", &["old"]);
        let overwrite = async {
            it.old().put("key", &["new"]);
        };
        assert_eq!(it.interrupt(it.pass(Pass::Copy), overwrite).await.unwrap(), []);
        assert_eq!(it.get("key").await.unwrap(), "old");
        it.enter(Phase::Switched).await;
        assert_eq!(it.get("key").await.unwrap(), "new");
        it.assert_same_versions().await;
    });
}

#[test]
fn only_a_404_means_that_a_key_is_absent() {
    simulate(Versioning::Off, async |it| {
        it.old().put("a/copied", &["one"]);
        it.pass(Pass::Copy).await.unwrap();
        it.old().current("a/copied").is_unlisted = true;
        it.old().put("a/new", &["two"]).is_unlisted = true;
        it.pass(Pass::Copy).await.unwrap();
        assert_eq!(it.get("a/copied").await.unwrap(), "one");
        it.enter(Phase::Switched).await;
        for error in [SourceError::NoSuchBucket, SourceError::Throttled("SlowDown".into())] {
            it.old().current("a/new").error = Some(error);
            assert!(it.get("a/new").await.unwrap_err().to_string().contains("cannot be read"));
        }
        it.old().current("a/new").error = None;
        assert_eq!(it.get("a/new").await.unwrap(), "two");
        assert!(it.is_absent("/a/new").await);
        let alias = KeyPoint::new(it.bucket.row.bucket, "/a/new");
        assert_eq!(it.client.migration_key(&alias).await.unwrap().1.mark.revision, 0);
        it.put("/a/new", "own").await.unwrap();
    });
}

#[test]
fn settling_rereads_tags_and_applies_locks() {
    simulate(Versioning::On, async |it| {
        let retention = Retention { mode: LockMode::Compliance, until_ms: 1 << 50 };
        let attributes = async || it.storage.inspect(&it.place("key"), None).await.unwrap().0;
        it.old().put("key", &["text"]).retention = Some(retention);
        it.pass(Pass::Copy).await.unwrap();
        assert!(!attributes().await.is_locked(LockCheck::default()));
        let tags = Tags::from([("added".into(), "later".into())]);
        it.old().current("key").tags = tags.clone();
        it.enter(Phase::Switched).await;
        it.old().denies_locks = true;
        assert!(matches!(
            it.pass(Pass::Settle).await,
            Err(EngineError::Key(_, SourceError::Denied(_)))
        ));
        it.old().denies_locks = false;
        let settled = attributes().await;
        assert_eq!(settled.get(AttributeKind::Tags), Some(&Attribute::Tags(tags)));
        assert_eq!(settled.active_retention(LockCheck::default()), Some(retention));
    });
}

#[test]
fn passes_transfer_only_the_differences_of_long_histories() {
    simulate(Versioning::On, async |it| {
        for key in ["a", "b", "c"].repeat(6) {
            it.old().put(key, &["text"]);
            it.old().put(key, &[]);
        }
        it.pass(Pass::Copy).await.unwrap();
        it.assert_same_versions().await;
        assert!(it.put("a", "early").await.unwrap_err().to_string().contains("migrate switch"));
        it.old().keys.get_mut("a").unwrap().drain(3..5);
        it.old().keys.remove("b");
        it.old().put("c", &["more"]);
        it.pass(Pass::Copy).await.unwrap();
        it.assert_same_versions().await;
        it.old().keys.get_mut("c").unwrap().remove(0);
        it.enter(Phase::Switched).await;
        it.assert_same_versions().await;
        assert_eq!(it.old().gets, 19);
    });
}

#[test]
fn a_listing_after_the_switch_shows_the_changes_in_both_stores() {
    simulate(Versioning::Off, async |it| {
        for key in ["a", "b", "c", "d", "gone/1", "gone/2", "gone/3", "kept/1", "x"] {
            it.old().put(key, &["text"]);
        }
        it.pass(Pass::Copy).await.unwrap();
        it.old().keys.retain(|key, _| !key.starts_with("gone/") && key != "x");
        for key in ["e", "new/1", "new/2", "z"] {
            it.old().put(key, &["text"]);
        }
        it.enter(Phase::Switched).await;
        for key in ["a", "b", "c", "new/1"] {
            it.delete(key).await;
        }
        it.put("own", "text").await.unwrap();
        assert_eq!(it.list().await, ["d", "e", "kept/", "new/", "own", "z"]);
    });
}

#[test]
fn damaged_transfers_are_never_committed() {
    simulate(Versioning::Off, async |it| {
        it.old().put("key", &["text"]);
        it.old().faults.extend([Fault::Truncate; 4]);
        assert!(matches!(
            it.pass(Pass::Copy).await,
            Err(EngineError::Key(_, SourceError::Truncated(_)))
        ));
        it.old().faults.extend([0, 1, 2].map(Fault::Flip));
        assert!(matches!(it.pass(Pass::Copy).await, Err(EngineError::Damaged(_))));
        assert!(it.is_absent("key").await);
        it.enter(Phase::Switched).await;
        it.old().faults.extend([Fault::Flip(0); 2]);
        assert_eq!(it.pass(Pass::Settle).await.unwrap(), [("key".into(), FindingKind::Unresolved)]);
        it.old().current("key").entry.etag = "opaque".into();
        it.old().faults.push_back(Fault::Flip(0));
        assert_eq!(it.pass(Pass::Settle).await.unwrap(), [("key".into(), FindingKind::Altered)]);
        assert_eq!(it.get("key").await.unwrap(), "text");
    });
}

#[test]
fn only_the_failed_part_is_repeated_and_the_rate_holds() {
    simulate(Versioning::Off, async |it| {
        let parts = ["a".repeat(30_000), "b".repeat(20_000), "c".into()];
        it.old().put("key", &parts.each_ref().map(String::as_str));
        it.old().faults.push_back(Fault::Truncate);
        let (limiter, start) = (Limiter::new(&it.host, Some(10_000), None), it.host.clock.now());
        it.engine.run_page(&it.bucket.name, Pass::Copy, "", &limiter).await.unwrap();
        assert!(it.host.clock.now() - start > Duration::from_secs(4));
        assert_eq!(it.old().gets, 4);
        assert_eq!(it.get("key").await.unwrap(), parts.concat());
        let (second, _) =
            it.storage.get(GetRequest::new(&it.place("key"), None, Span::Part(2))).await.unwrap();
        assert_eq!((second.from, second.to), (30_000, 50_000));
    });
}

#[test]
fn a_slow_copy_continues_after_its_request_has_timed_out() {
    simulate(Versioning::Off, async |it| {
        it.old().put("key", &["text"]);
        it.enter(Phase::Switched).await;
        it.old().faults.push_back(Fault::Hold);
        for _ in 0..2 {
            assert!(it.get("key").await.unwrap_err().to_string().contains("still being copied"));
        }
        it.source.released.notify_one();
        assert_eq!(it.get("key").await.unwrap(), "text");
        assert_eq!(it.old().gets, 1);
    });
}

#[test]
fn the_finishing_check_reports_unreadable_versions_and_late_writes() {
    simulate(Versioning::On, async |it| {
        it.old().put("secret", &["text"]).error = Some(needs_customer_key());
        for key in ["deleted", "same", "secret", "written"] {
            it.old().put(key, &["text"]);
        }
        it.pass(Pass::Copy).await.unwrap();
        it.enter(Phase::Switched).await;
        let unresolved = || ("secret".to_owned(), FindingKind::Unresolved);
        assert_eq!(it.pass(Pass::Settle).await.unwrap(), [unresolved()]);
        assert_eq!(it.old().gets, 4);
        let switched_ms = it.old().now_ms;
        it.put("same", "changed here").await.unwrap();
        it.old().keys.remove("deleted");
        it.old().put("new", &["late"]);
        it.old().put("written", &["late"]);
        let late = |key: &str| (key.to_owned(), FindingKind::SourceWritten);
        let findings = it.pass(Pass::Verify { switched_ms }).await.unwrap();
        assert_eq!(findings, [late("deleted"), late("new"), unresolved(), late("written")]);
    });
}

#[test]
fn an_uncopyable_current_version_hides_the_overwritten_one() {
    for versioning in [Versioning::Off, Versioning::On] {
        simulate(versioning, async |it| {
            let keys = ["corrupt", "encrypted", "lost", "unlisted"];
            for key in keys {
                it.old().put(key, &["old"]);
            }
            it.pass(Pass::Copy).await.unwrap();
            it.old().put("corrupt", &["new"]).parts = vec!["bad".into()];
            it.old().put("encrypted", &["new"]).error = Some(needs_customer_key());
            it.old().put("lost", &["new"]).error = Some(SourceError::NotFound);
            it.old().current("unlisted").is_unlisted = true;
            it.old().put("unlisted", &["new"]).is_unlisted = true;
            it.old().current("unlisted").error = Some(needs_customer_key());
            it.enter(Phase::Switched).await;
            for pass in [Pass::Settle, Pass::Verify { switched_ms: u64::MAX }] {
                let unresolved = keys.map(|key| (key.to_owned(), FindingKind::Unresolved));
                let mut findings = it.pass(pass).await.unwrap();
                findings.retain(|finding| finding.1 != FindingKind::Altered);
                assert_eq!(findings, unresolved);
            }
            it.enter(Phase::Ended).await;
            for key in keys {
                assert!(it.is_absent(key).await, "{key}");
                let at = KeyPoint::new(it.bucket.row.bucket, key);
                let versions = it.client.migration_key(&at).await.unwrap().1.versions;
                assert_eq!(versions.len(), if versioning == Versioning::On { 2 } else { 0 });
            }
        });
    }
}

#[test]
fn a_placeholder_is_removed_once_its_version_is_copied_or_deleted() {
    simulate(Versioning::On, async |it| {
        for key in ["deleted", "readable"] {
            it.old().put(key, &["old"]);
            it.old().put(key, &["new"]).error = Some(needs_customer_key());
            it.pass(Pass::Copy).await.unwrap();
            assert!(it.is_absent(key).await);
        }
        it.enter(Phase::Switched).await;
        it.old().keys.get_mut("deleted").unwrap().pop();
        it.old().current("readable").error = None;
        assert_eq!(it.pass(Pass::Settle).await.unwrap(), []);
        it.assert_same_versions().await;
    });
}

#[test]
fn a_read_that_races_the_end_keeps_the_versions_after_a_corrupt_one() {
    simulate(Versioning::On, async |it| {
        for key in ["corrupt", "repaired"] {
            it.old().put(key, &["old"]);
            it.old().put(key, &["mid"]).parts = vec!["bad".into()];
            it.old().put(key, &["new"]);
        }
        it.enter(Phase::Switched).await;
        assert_eq!(it.pass(Pass::Settle).await.unwrap().len(), 2);
        it.old().keys.get_mut("repaired").unwrap()[1].parts = vec!["mid".into()];
        assert_eq!(it.get("repaired").await.unwrap(), "new");
        it.interrupt(it.get("corrupt"), it.enter(Phase::Ended)).await.ok();
        assert_eq!(it.get("corrupt").await.unwrap(), "new");
        it.old().keys.get_mut("corrupt").unwrap().remove(1);
        it.assert_same_versions().await;
    });
}

fn needs_customer_key() -> SourceError {
    SourceError::Refused { status: 400, code: "InvalidRequest".into(), message: String::new() }
}
