//! The seeded bugs that the simulation does not find. They count towards the total all the same.

/// A bug that the simulation misses and another test catches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tested {
    /// Its name in `bug!`.
    pub id: &'static str,
    /// The mistake.
    pub what: &'static str,
    /// The `cargo test` arguments that select the test's executable in a build of the whole workspace.
    pub target: &'static str,
    /// The test that fails when the bug is enabled.
    pub test: &'static str,
}

/// Checked by `ashlar-bugs --tests`.
pub const TESTED: &[Tested] = &[
    Tested {
        id: "failed-sync-of-the-log-counts",
        what: "a failed WAL sync counts as a success",
        target: "--lib",
        test: "a_failed_sync_fails_every_waiting_and_later_record",
    },
    Tested {
        id: "short-write-of-the-log-counts",
        what: "a failed WAL write counts as a success",
        target: "--lib",
        test: "r5_a_short_write_fails_the_log_even_if_the_disk_recovers",
    },
    Tested {
        id: "short-write-closes-the-log",
        what: "the WAL stops after an error without reporting the failure",
        target: "--lib",
        test: "r5_a_short_write_fails_the_log_even_if_the_disk_recovers",
    },
    Tested {
        id: "half-of-the-disks-start",
        what: "a node starts with exactly half of its disks",
        target: "--lib",
        test: "c1_neither_half_of_the_disks_starts",
    },
    Tested {
        id: "failed-copy-stays-current",
        what: "a write is acknowledged while a copy that missed it is current",
        target: "--lib",
        test: "c1_a_copy_is_outdated_before_the_write_that_it_missed_returns",
    },
    Tested {
        id: "copy-without-sync",
        what: "only the primary copy of the log is synced",
        target: "--lib",
        test: "c1_six_disks_survive_a_power_cut_that_destroys_any_two",
    },
    Tested {
        id: "first-copy-wins",
        what: "a start takes the first copy of the log without comparing",
        target: "--lib",
        test: "c1_a_damaged_log_never_overwrites_an_intact_one",
    },
    Tested {
        id: "truncated-log-votes",
        what: "a cluster node votes with a log that has lost its end",
        target: "--lib",
        test: "r7_a_cluster_node_never_uses_a_log_that_may_lack_a_vote",
    },
    Tested {
        id: "recovery-forgets-truncation",
        what: "WAL recovery restores truncated entries",
        target: "--lib",
        test: "r6_truncated_entries_stay_gone_after_recovery",
    },
    Tested {
        id: "orphans-of-unverified-metadata",
        what: "the audit queues orphans without verifying the state hashes",
        target: "--test simulated",
        test: "d2_a_row_that_the_leader_has_lost_costs_no_shard",
    },
    Tested {
        id: "orphans-without-grace",
        what: "the audit queues an orphan when it first finds it",
        target: "--test simulated",
        test: "d3_an_orphan_is_deleted_only_after_its_grace_period",
    },
    Tested {
        id: "collected-before-archived",
        what: "garbage is deleted while the archive still references it",
        target: "--test simulated",
        test: "shards_stay_while_the_archive_references_them",
    },
    Tested {
        id: "archived-before-the-root",
        what: "a range is archived without waiting for the root",
        target: "--test simulated",
        test: "an_object_is_not_archived_before_its_bucket",
    },
    Tested {
        id: "base-before-the-child",
        what: "an archive drops keys that have split off and have no archive yet",
        target: "--test simulated",
        test: "compaction_keeps_keys_that_have_split_off_until_they_are_archived",
    },
    Tested {
        id: "archive-leaves-too-early",
        what: "a disk is removed although the archive has too few other copies",
        target: "--test simulated",
        test: "a_drained_disk_stays_until_its_archive_has_moved",
    },
    Tested {
        id: "child-without-results",
        what: "a split does not copy command results to the new range",
        target: "--lib",
        test: "a_resend_finds_its_result_on_the_side_where_its_key_is_now",
    },
    Tested {
        id: "torn-replica-votes",
        what: "a replica with a torn log tail takes part in elections at once",
        target: "--lib",
        test: "r1_who_may_have_forgotten_a_vote_does_not_stand_also_when_it_is_asked_to",
    },
    Tested {
        id: "removed-replica-stops-leader",
        what: "replicating purged entries to a removed replica stops the leader",
        target: "--lib",
        test: "the_stream_of_a_removed_replica_does_not_stop_the_group",
    },
    Tested {
        id: "recovery-by-a-minority",
        what: "each machine restores a cluster of its own",
        target: "--test simulated",
        test: "no_machine_restores_alone_unless_told_to",
    },
    Tested {
        id: "recovery-drops-the-last-entry",
        what: "a recovery ignores the entry after the recorded commit index",
        target: "--test simulated",
        test: "one_surviving_replica_has_writes_that_no_archive_has",
    },
    Tested {
        id: "recovery-prefers-an-old-base",
        what: "a recovery starts from an older restore generation",
        target: "--test simulated",
        test: "the_archive_restores_a_split_bucket_and_its_quota_twice",
    },
    Tested {
        id: "recovery-prefers-the-parent",
        what: "a range from before a split overrides its child",
        target: "--test simulated",
        test: "a_range_without_a_source_needs_a_backup_or_consent",
    },
    Tested {
        id: "child-is-not-secured",
        what: "a range's log is purged before its child has a snapshot",
        target: "--lib",
        test: "r8_no_newer_snapshot_of_a_range_counts_before_its_child_has_one",
    },
    Tested {
        id: "lease-after-acknowledgement",
        what: "an answer that was read before an acknowledged change grants a lease",
        target: "--lib",
        test: "an_answer_read_before_an_acknowledged_change_gives_no_lease",
    },
    Tested {
        id: "fill-overtaken-by-invalidation",
        what: "a value that was read before its invalidation is cached",
        target: "--lib",
        test: "a_fill_older_than_an_invalidation_is_dropped",
    },
    Tested {
        id: "lease-ignores-wall-clock",
        what: "a lease outlasts the suspension of its machine",
        target: "--lib",
        test: "either_clock_ends_a_lease_and_its_grace_period",
    },
    Tested {
        id: "late-read-rides-along",
        what: "a read uses a leadership check that began before it arrived",
        target: "--lib",
        test: "r11_a_read_that_arrives_during_a_confirmation_waits_for_the_next",
    },
    Tested {
        id: "late-hash-is-zero",
        what: "a voter that times out counts as reporting a state hash of zero",
        target: "--lib",
        test: "r4_voters_that_time_out_cannot_outvote_a_replica",
    },
    Tested {
        id: "replay-bears-what-has-left",
        what: "a replayed split recreates a replica that has left the node",
        target: "--test cluster",
        test: "r7_what_has_left_is_not_born_again_by_a_split_that_is_replayed",
    },
    Tested {
        id: "import-ignores-mark",
        what: "an import is applied to a key that has changed or is settled",
        target: "--lib",
        test: "a_late_import_does_not_revive_a_deleted_key",
    },
    Tested {
        id: "import-ignores-phase",
        what: "an import is applied after its migration phase has ended",
        target: "--lib",
        test: "an_import_from_an_earlier_phase_is_refused",
    },
    Tested {
        id: "unsettled-key-is-served",
        what: "clients use a key before it is compared with the migration's source",
        target: "--lib",
        test: "clients_cannot_use_an_unsettled_key",
    },
    Tested {
        id: "change-without-event",
        what: "a write from a gateway that does not know of the change feed is applied without an event",
        target: "--lib",
        test: "c13_a_write_without_its_requester_is_refused_and_can_be_sent_again",
    },
    Tested {
        id: "child-without-events",
        what: "the right side of a split does not inherit its events",
        target: "--lib",
        test: "c13_a_cursor_from_before_a_split_sees_each_event_on_exactly_one_side",
    },
    Tested {
        id: "feed-ignores-interval",
        what: "the left side of a split returns events of the right side",
        target: "--lib",
        test: "c13_a_cursor_from_before_a_split_sees_each_event_on_exactly_one_side",
    },
    Tested {
        id: "feed-trimmed-silently",
        what: "a cursor stays valid although later events were removed",
        target: "--lib",
        test: "c13_trimming_expires_exactly_the_cursors_that_it_overtakes",
    },
    Tested {
        id: "feed-ignores-revision",
        what: "a late command of a former leader stops or trims a feed that was enabled again",
        target: "--lib",
        test: "c13_a_late_command_of_a_worker_does_not_affect_a_feed_that_was_enabled_again",
    },
    Tested {
        id: "undelivered-event-expires",
        what: "an event expires although a target has yet to get it",
        target: "--lib",
        test: "c14_only_delivered_events_expire_and_the_feed_stays_while_it_has_a_consumer",
    },
    Tested {
        id: "child-without-replication-queue",
        what: "the right side of a split does not inherit its unsent versions",
        target: "--lib",
        test: "c15_both_sides_of_a_split_keep_their_queues",
    },
    Tested {
        id: "lifecycle-expires-unsent",
        what: "a version expires although a destination has yet to get it",
        target: "--lib",
        test: "c15_lifecycle_neither_expires_an_unsent_version_nor_deletes_a_replica",
    },
    Tested {
        id: "position-by-the-clock-alone",
        what: "a write on a slow clock loses against the version that it replaced",
        target: "--lib",
        test: "c15_a_write_wins_over_the_version_that_it_replaces_even_with_a_slow_clock",
    },
    Tested {
        id: "receipt-ignores-revision",
        what: "a receipt removes an item that has changed during its transfer",
        target: "--lib",
        test: "c15_a_change_during_a_transfer_stays_queued",
    },
    Tested {
        id: "delete-without-tombstone",
        what: "a late transfer restores a deleted version",
        target: "--lib",
        test: "c15_a_late_transfer_does_not_restore_a_deleted_version",
    },
    Tested {
        id: "late-replica-wins",
        what: "a late transfer replaces a newer object",
        target: "--lib",
        test: "c15_two_buckets_converge_and_nothing_deleted_returns",
    },
    Tested {
        id: "list-ends-at-a-silent-range",
        what: "a listing ends early at an unreachable range",
        target: "--test client",
        test: "c4_a_list_fails_if_one_of_its_ranges_is_unreachable",
    },
    Tested {
        id: "worker-ends-at-a-failure",
        what: "a background worker, such as repair, stops at its first error",
        target: "--lib",
        test: "failures_double_the_delay_up_to_the_limit_and_success_resets_it",
    },
    Tested {
        id: "import-reads-the-current-version",
        what: "a migration reads an object without its version id and ETag",
        target: "--bin ashlar-sim",
        test: "a_version_that_is_superseded_during_its_transfer_keeps_its_content",
    },
    Tested {
        id: "source-error-counts-as-absent",
        what: "a migration takes an error from the source for an absent key",
        target: "--bin ashlar-sim",
        test: "only_a_404_means_that_a_key_is_absent",
    },
    Tested {
        id: "settling-trusts-copied-attributes",
        what: "a migrated key is settled without rereading tags and locks",
        target: "--bin ashlar-sim",
        test: "settling_rereads_tags_and_applies_locks",
    },
    Tested {
        id: "overwritten-version-is-served",
        what: "an older version becomes current when a migration cannot copy the current one",
        target: "--bin ashlar-sim",
        test: "an_uncopyable_current_version_hides_the_overwritten_one",
    },
    // The simulation would need a whole chain of writes between the freezes of two ranges.
    Tested {
        id: "write-during-snapshot",
        what: "a range accepts writes while it is frozen for a snapshot",
        target: "--lib",
        test: "a_frozen_write_keeps_its_extents_and_succeeds_when_it_is_resent",
    },
    // The simulation would need a snapshot and an overwrite between the pruner's read of the setting and its scan.
    Tested {
        id: "prune-misses-new-snapshot",
        what: "pruning frees versions of a snapshot that was taken after it read the setting",
        target: "--lib",
        test: "a_late_prune_spares_a_snapshot_that_it_does_not_know",
    },
    // For these two, the simulation would need to fail a leader within milliseconds of one entry.
    Tested {
        id: "split-reported-only-by-its-leader",
        what: "a split is reported to the root only by the leader that made it",
        target: "--test simulated",
        test: "l1_a_new_leader_reports_the_split_of_its_predecessor",
    },
    Tested {
        id: "merge-reported-only-by-its-leader",
        what: "a merge is reported to the root only by the leader that made it",
        target: "--test simulated",
        test: "l1_a_new_leader_reports_the_merge_of_its_predecessor",
    },
    Tested {
        id: "read-before-apply",
        what: "a read does not wait until its read index is applied",
        target: "--test cluster",
        test: "r11_a_new_leader_answers_no_read_until_it_has_applied_the_acknowledged_writes",
    },
    Tested {
        id: "snapshot-says-too-much",
        what: "a snapshot claims entries that were applied after its view",
        target: "--lib",
        test: "r8_a_snapshot_excludes_entries_that_are_applied_after_its_view",
    },
    Tested {
        id: "acknowledged-before-commit",
        what: "a leader acknowledges a delete that is not committed",
        target: "--test cluster",
        test: "r5_a_leader_without_a_quorum_does_not_acknowledge_a_delete",
    },
    Tested {
        id: "map-ahead-of-a-sound-log",
        what: "a store that is ahead of an intact log is trusted",
        target: "--test cluster",
        test: "r8_a_store_that_is_ahead_of_an_intact_log_is_rebuilt",
    },
    Tested {
        id: "root-answers-without-quorum",
        what: "the root leader answers a read without a quorum",
        target: "--test cluster",
        test: "r11_a_root_leader_without_a_quorum_answers_no_read",
    },
    Tested {
        id: "written-is-committed",
        what: "a large shard is acknowledged although its failed disk refuses the commit",
        target: "--lib",
        test: "d1_a_large_shard_is_refused_if_its_disk_fails_while_it_arrives",
    },
];

/// Bugs that were tried, and that no test is known to catch. They have no `bug!` site.
pub const MISSED: &[&str] = &[];

/// The count over all seeded bugs.
pub fn summary() -> String {
    let simulated = crate::CATALOGUE.iter().filter(|bug| bug.seed.is_known()).count();
    let (tested, all) = (TESTED.len(), crate::CATALOGUE.len() + TESTED.len() + MISSED.len());
    let missed = all - simulated - tested;
    format!(
        "{all} seeded bugs: {simulated} found by the simulation, {tested} caught by other tests, {missed} missed"
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_readme_states_the_current_count() {
        assert!(include_str!("../README.md").contains(&super::summary()));
    }
}
