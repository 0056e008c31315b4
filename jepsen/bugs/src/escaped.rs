//! The seeded bugs that the simulation does not find. They count towards the total all the same.

/// A bug that the simulation misses and another test catches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tested {
    /// Its name in `bug!`.
    pub id: &'static str,
    /// The mistake.
    pub what: &'static str,
    /// The `cargo test` arguments that select the test executable.
    pub target: &'static str,
    /// The test that fails when the bug is enabled.
    pub test: &'static str,
}

/// Checked by `ashlar-bugs --tests`.
pub const TESTED: &[Tested] = &[
    Tested {
        id: "failed-sync-of-the-log-counts",
        what: "a failed WAL sync counts as a success",
        target: "-p ashlar-wal --lib",
        test: "a_failed_sync_fails_every_waiting_and_later_record",
    },
    Tested {
        id: "short-write-of-the-log-counts",
        what: "a failed WAL write counts as a success",
        target: "-p ashlar-wal --lib",
        test: "r5_a_short_write_fails_the_log_even_if_the_disk_recovers",
    },
    Tested {
        id: "short-write-closes-the-log",
        what: "the WAL stops after an error without reporting the failure",
        target: "-p ashlar-wal --lib",
        test: "r5_a_short_write_fails_the_log_even_if_the_disk_recovers",
    },
    Tested {
        id: "recovery-forgets-truncation",
        what: "WAL recovery restores truncated entries",
        target: "-p ashlar-wal --lib",
        test: "r6_truncated_entries_stay_gone_after_recovery",
    },
    Tested {
        id: "child-without-results",
        what: "a split does not copy command results to the new range",
        target: "-p ashlar-catalog --lib",
        test: "a_resend_finds_its_result_on_the_side_where_its_key_is_now",
    },
    Tested {
        id: "torn-replica-votes",
        what: "a replica with a torn log tail takes part in elections at once",
        target: "-p ashlar-meta --lib",
        test: "r1_who_may_have_forgotten_a_vote_does_not_stand_also_when_it_is_asked_to",
    },
    Tested {
        id: "removed-replica-stops-leader",
        what: "replicating purged entries to a removed replica stops the leader",
        target: "-p ashlar-meta --lib",
        test: "the_stream_of_a_removed_replica_does_not_stop_the_group",
    },
    Tested {
        id: "child-is-not-secured",
        what: "a range's log is purged before its child has a snapshot",
        target: "-p ashlar-meta --lib",
        test: "r8_no_newer_snapshot_of_a_range_counts_before_its_child_has_one",
    },
    Tested {
        id: "lease-after-acknowledgement",
        what: "an answer that was read before an acknowledged change grants a lease",
        target: "-p ashlar-meta --lib",
        test: "an_answer_read_before_an_acknowledged_change_gives_no_lease",
    },
    Tested {
        id: "fill-overtaken-by-invalidation",
        what: "a value that was read before its invalidation is cached",
        target: "-p ashlar-auth --lib",
        test: "a_fill_older_than_an_invalidation_is_dropped",
    },
    Tested {
        id: "lease-ignores-wall-clock",
        what: "a lease outlasts the suspension of its machine",
        target: "-p ashlar-auth --lib",
        test: "either_clock_ends_a_lease_and_its_grace_period",
    },
    Tested {
        id: "late-read-rides-along",
        what: "a read uses a leadership check that began before it arrived",
        target: "-p ashlar-meta --lib",
        test: "r11_a_read_that_arrives_during_a_confirmation_waits_for_the_next",
    },
    Tested {
        id: "late-hash-is-zero",
        what: "a voter that times out counts as reporting a state hash of zero",
        target: "-p ashlar-meta --lib",
        test: "r4_voters_that_time_out_cannot_outvote_a_replica",
    },
    Tested {
        id: "replay-bears-what-has-left",
        what: "a replayed split recreates a replica that has left the node",
        target: "-p ashlar-meta --test cluster",
        test: "r7_what_has_left_is_not_born_again_by_a_split_that_is_replayed",
    },
    Tested {
        id: "list-ends-at-a-silent-range",
        what: "a listing ends early at an unreachable range",
        target: "-p ashlar-client --test client",
        test: "c4_a_list_fails_if_one_of_its_ranges_is_unreachable",
    },
    Tested {
        id: "worker-ends-at-a-failure",
        what: "a background worker, such as repair, stops at its first error",
        target: "-p ashlar-control --lib",
        test: "failures_double_the_delay_up_to_the_limit_and_success_resets_it",
    },
];

/// Bugs that were tried, and that no test is known to catch. They have no `bug!` site.
pub const MISSED: &[&str] = &[
    "a read does not wait until its read index is applied (masked, because openraft also waits)",
    "a split is reported to the root only by the leader that made it",
    "a merge is reported to the root only by the leader that made it",
];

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
