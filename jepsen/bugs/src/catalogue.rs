//! What can be switched on, what it breaks, and how it is found soonest.

/// A seeded bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bug {
    /// Its name in the code.
    pub id: &'static str,
    /// What is done wrong, in words.
    pub what: &'static str,
    /// The promise that it breaks (`docs/guarantees.md`).
    pub breaks: &'static str,
    /// The faults that reach it soonest, as `ashlar-sim --faults` reads them, and perhaps further options.
    pub faults: &'static str,
    /// Which seed finds it under these faults.
    pub seed: Seed,
    /// Whether a unit test would have shown it, if unit tests were built with it.
    pub units: Units,
}

/// The seed that shows a mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seed {
    /// This one does.
    Known(u64),
    /// None is known yet, which is a hole in the harness. The search begins with these: their runs have what it takes.
    Sought(&'static [u64]),
}

impl Seed {
    /// Whether there is one.
    pub fn is_known(&self) -> bool {
        matches!(self, Self::Known(_))
    }

    /// What a search tries before all others.
    pub fn first(&self) -> &[u64] {
        match self {
            Self::Known(seed) => std::slice::from_ref(seed),
            Self::Sought(seeds) => seeds,
        }
    }
}

/// What the unit tests of the crates would say of a mistake. Judged by reading; `cargo xtask bugs --ordinary` asks them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Units {
    /// This one fails.
    Fail(&'static str),
    /// All pass, and why.
    Pass(&'static str),
}

/// All of them, from the disk upwards.
pub const CATALOGUE: &[Bug] = &[
    Bug {
        id: "log-without-sync",
        what: "the log answers before its batch is on stable storage",
        breaks: "R5",
        faults: "power-all",
        seed: Seed::Known(1),
        units: Units::Fail("wal: after_any_cut_the_log_is_a_prefix_of_what_was_submitted"),
    },
    Bug {
        id: "damage-is-a-torn-tail",
        what: "damage below what was synced is taken for a torn tail",
        breaks: "R5",
        faults: "rot-log,kill",
        seed: Seed::Known(7),
        units: Units::Fail(
            "wal: damage_below_what_was_synced_is_corruption_and_stays_it_until_caught_up",
        ),
    },
    Bug {
        id: "shard-without-sync",
        what: "a shard is acknowledged before it is on stable storage",
        breaks: "D1",
        faults: "power-all",
        seed: Seed::Known(2),
        units: Units::Fail("store: a_batch_costs_one_sync"),
    },
    Bug {
        id: "damaged-replica-votes",
        what: "a replica whose log is damaged takes part as before",
        breaks: "R5",
        faults: "rot-log,kill",
        seed: Seed::Known(7),
        units: Units::Pass(
            "what a node does at its start with a damaged log takes a node, and others to refill it",
        ),
    },
    Bug {
        id: "read-unconfirmed",
        what: "whoever believes to lead a range answers reads without asking a quorum",
        breaks: "R11",
        faults: "partition",
        seed: Seed::Known(1),
        units: Units::Pass("it takes a leader that was replaced and has not heard of it"),
    },
    Bug {
        id: "condition-without-effect",
        what: "apply does not judge conditions",
        breaks: "C3",
        faults: "kill",
        seed: Seed::Known(1),
        units: Units::Fail("catalog: c3_of_two_racers_one_wins_and_the_loser_leaves_garbage"),
    },
    Bug {
        id: "resend-is-new",
        what: "a command that is sent again is applied again",
        breaks: "C2",
        faults: "partition,storm",
        seed: Seed::Known(21),
        units: Units::Fail("catalog: a_resend_is_answered_without_being_applied_again"),
    },
    Bug {
        id: "unknown-is-refused",
        what: "a gateway says of a write whose outcome is not known that it was not applied",
        breaks: "C7",
        faults: "pause,partition,power-some",
        seed: Seed::Known(64),
        units: Units::Fail("gateway: what_may_have_happened_is_said_to_be_unknown"),
    },
    Bug {
        id: "snapshot-without-sync",
        what: "the log is purged below a snapshot that is not on stable storage",
        breaks: "R8",
        faults: "power-all",
        seed: Seed::Known(2),
        units: Units::Pass("those of the snapshots write to a real disk, which no power cut meets"),
    },
    Bug {
        id: "page-without-more",
        what: "a full page says that nothing follows",
        breaks: "C4",
        faults: "kill",
        seed: Seed::Known(1),
        units: Units::Fail("catalog: a_list_rolls_up_and_continues_behind_a_common_prefix"),
    },
    Bug {
        id: "snapshot-loses-a-row",
        what: "a replica that installs a snapshot misses rows of it",
        breaks: "R4",
        faults: "rot-log,power-one",
        seed: Seed::Known(4),
        units: Units::Fail("meta: rows_of_many_chunks_come_back_in_order"),
    },
    Bug {
        id: "emptied-while-a-voter",
        what: "a damaged replica begins anew before its removal is committed",
        breaks: "R5",
        faults: "rot-log,kill,partition",
        seed: Seed::Known(5),
        units: Units::Pass(
            "the removal is an entry of others, and only a second loss shows that it was needed",
        ),
    },
    Bug {
        id: "delete-without-effect",
        what: "a delete is acknowledged and changes nothing",
        breaks: "C6",
        faults: "kill",
        seed: Seed::Known(1),
        units: Units::Fail("catalog: a_range_is_its_model"),
    },
    Bug {
        id: "parity-is-not-computed",
        what: "the parity of a stripe is left as it was in the buffer",
        breaks: "D1",
        faults: "kill",
        seed: Seed::Known(1),
        units: Units::Pass(
            "the codec is tested, not who calls it; the client's tests over fakes would see it",
        ),
    },
    Bug {
        id: "slot-moves-without-its-shards",
        what: "a slot is said to have moved although nothing of it was copied",
        breaks: "D4",
        faults: "drain",
        seed: Seed::Known(4),
        units: Units::Fail("node: d4_a_slot_is_copied_then_switched_then_dropped"),
    },
    Bug {
        id: "repair-without-writing",
        what: "a missing shard is said to be rebuilt although nothing was written",
        breaks: "D4",
        faults: "kill,slow-disk",
        seed: Seed::Known(2),
        units: Units::Pass("a repair has no test below that of a whole cluster"),
    },
    Bug {
        id: "write-outside-of-the-range",
        what: "a range goes on taking writes of keys that a split has given to another",
        breaks: "R4",
        faults: "split",
        seed: Seed::Known(1),
        units: Units::Fail(
            "catalog: a_command_of_an_older_epoch_or_outside_of_the_interval_is_refused_and_may_be_sent_again",
        ),
    },
    Bug {
        id: "read-behind-the-split",
        what: "a range goes on answering reads of keys that a split has given to another",
        breaks: "C2",
        faults: "split",
        seed: Seed::Known(1),
        units: Units::Fail("catalog: r11_a_read_is_judged_by_the_interval_that_its_view_has"),
    },
    Bug {
        id: "replay-begins-the-child-anew",
        what: "a split that is applied again drops the log of its child",
        breaks: "R5",
        faults: "split,kill",
        seed: Seed::Known(1),
        units: Units::Pass("it takes a log and a lost map of one node together"),
    },
    Bug {
        id: "anew-from-the-first-entry",
        what: "a replica that a move has brought applies the log from its first entry",
        breaks: "R4",
        faults: "split,move-replica",
        seed: Seed::Known(1),
        units: Units::Pass("it takes a range that has split, and a node that comes to it later"),
    },
    Bug {
        id: "apply-loses-a-row",
        what: "a replica now and then loses a row of what it has applied",
        breaks: "R4",
        faults: "kill",
        seed: Seed::Known(1),
        units: Units::Pass(
            "rows get lost between apply, which is pure and tested, and the map, which is too",
        ),
    },
    Bug {
        id: "garbage-without-grace",
        what: "what was overwritten is collected while somebody still reads it",
        breaks: "D2",
        faults: "slow-reader",
        seed: Seed::Known(4),
        units: Units::Pass("the wait is tested, not that anybody waits"),
    },
    Bug {
        id: "garbage-of-behind-the-grace",
        what: "garbage goes that came while open reads were waited for",
        breaks: "D2",
        faults: "waiting-garbage",
        seed: Seed::Known(1),
        units: Units::Pass("it takes garbage that comes while the collector waits"),
    },
    Bug {
        id: "gone-although-it-moved",
        what: "garbage is forgotten although a slot has begun to move meanwhile",
        breaks: "D3",
        faults: "waiting-garbage",
        seed: Seed::Known(1),
        units: Units::Pass("it takes a move that begins in the middle of a collection"),
    },
    Bug {
        id: "silence-is-gone",
        what: "a data node that does not answer is taken to have deleted its shards",
        breaks: "D3",
        faults: "rare-turns",
        seed: Seed::Known(1),
        units: Units::Pass("the collector has no test in which a node does not answer"),
    },
    Bug {
        id: "collected-at-homes-alone",
        what: "garbage is not collected where its slot moves to",
        breaks: "D3",
        faults: "waiting-garbage",
        seed: Seed::Known(1),
        units: Units::Pass("it takes a move and a collection at once"),
    },
    Bug {
        id: "back-with-what-was-deleted",
        what: "a slot comes back to a disk that still has what was deleted while it was away",
        breaks: "D3",
        faults: "drain",
        seed: Seed::Known(53),
        units: Units::Fail(
            "node: d3_what_was_deleted_while_a_slot_was_away_does_not_come_back_with_it",
        ),
    },
    Bug {
        id: "snapshot-says-too-much",
        what: "a snapshot names the entry that is applied when it is written, and not that of its rows",
        breaks: "R8",
        faults: "kill-builder",
        seed: Seed::Known(2),
        units: Units::Fail("meta: r8_a_snapshot_is_of_the_moment_at_which_it_was_begun"),
    },
    Bug {
        id: "installed-over-old-rows",
        what: "a snapshot is installed over the rows of before",
        breaks: "C6",
        faults: "kill-filled",
        seed: Seed::Known(1),
        units: Units::Fail(
            "meta: a_snapshot_of_behind_the_split_takes_away_what_the_range_has_lost_and_nobody_elses",
        ),
    },
    Bug {
        id: "installed-and-not-kept",
        what: "a snapshot that came from the leader is not kept as a file",
        breaks: "R8",
        faults: "kill-filled",
        seed: Seed::Known(1),
        units: Units::Fail(
            "meta: a_snapshot_that_was_built_too_late_does_not_replace_an_installed_one",
        ),
    },
    Bug {
        id: "snapshot-name-without-sync",
        what: "the log is purged below a snapshot whose name is not on stable storage",
        breaks: "R8",
        faults: "power-all",
        seed: Seed::Known(37),
        units: Units::Pass("those of the snapshots write to a real disk, which no power cut meets"),
    },
    Bug {
        id: "appended-is-committed",
        what: "whoever starts takes all that its log has for committed",
        breaks: "R6",
        faults: "partition-leader,kill",
        seed: Seed::Known(1),
        units: Units::Fail("meta: the_note_of_a_commit_costs_no_sync_of_its_own"),
    },
    Bug {
        id: "late-is-not-proposed",
        what: "a leader says of a command whose result does not come that it was not proposed",
        breaks: "C7",
        faults: "lone-leader",
        seed: Seed::Known(1),
        units: Units::Pass("it takes a leader that is cut off with the command in its log"),
    },
    Bug {
        id: "torn-and-never-votes-again",
        what: "a replica whose tail was torn never votes again",
        breaks: "L1",
        faults: "tear-tails",
        seed: Seed::Known(1),
        units: Units::Pass("who may vote is tested, not that the vote comes back"),
    },
    Bug {
        id: "joined-without-room",
        what: "a range takes the keys of an ended one whose replica is still there",
        breaks: "C6",
        faults: "kill-heir",
        seed: Seed::Known(1),
        units: Units::Pass("it takes a node that still has what has ended elsewhere"),
    },
    Bug {
        id: "split-between-members",
        what: "a range splits in the middle of a change of its members",
        breaks: "L1",
        faults: "split-moving",
        seed: Seed::Known(1),
        units: Units::Pass("the refusal is tested, not that anybody says that members change"),
    },
    Bug {
        id: "answers-in-reverse",
        what: "the results of an entry go to its callers in the wrong order",
        breaks: "C2",
        faults: "clock-jump",
        seed: Seed::Known(326),
        units: Units::Pass(
            "it takes two callers in one entry; the tests of whole ranges would see it",
        ),
    },
    Bug {
        id: "given-up-and-forgotten",
        what: "the shards of a write whose client has gone are told to nobody",
        breaks: "D3",
        faults: "hang-up",
        seed: Seed::Known(192),
        units: Units::Pass("the client's tests over fakes would see it, no unit test does"),
    },
    Bug {
        id: "given-up-under-another-number",
        what: "what is given up is abandoned under a number of its own, also where it was applied",
        breaks: "D2",
        faults: "hang-up",
        seed: Seed::Known(3),
        units: Units::Pass("the client's tests over fakes would see it, no unit test does"),
    },
    Bug {
        id: "refused-and-counted",
        what: "a shard that its home has refused counts as stored",
        breaks: "D1",
        faults: "kill,storm",
        seed: Seed::Known(81),
        units: Units::Pass("the client's tests over fakes would see it, no unit test does"),
    },
    Bug {
        id: "short-and-not-noted",
        what: "a record does not say which shards of it were not stored",
        breaks: "D1",
        faults: "kill,slow-disk",
        seed: Seed::Known(2),
        units: Units::Pass("the client's tests over fakes would see it, no unit test does"),
    },
    Bug {
        id: "list-ends-with-its-range",
        what: "a list ends where its first range does",
        breaks: "C4",
        faults: "split",
        seed: Seed::Known(81),
        units: Units::Pass("the client's tests over fakes would see it, no unit test does"),
    },
    Bug {
        id: "decoded-from-nothing",
        what: "a lost cell is what the buffer had before",
        breaks: "D5",
        faults: "kill,slow-disk",
        seed: Seed::Known(11),
        units: Units::Pass(
            "the codec is tested, not who calls it; the client's tests over fakes would see it",
        ),
    },
    Bug {
        id: "one-id-for-two-extents",
        what: "two extents of a session have the same id",
        breaks: "D8",
        faults: "clock-jump",
        seed: Seed::Known(299),
        units: Units::Fail("client: extent_ids_are_used_once"),
    },
    Bug {
        id: "listed-under-the-old-epoch",
        what: "a disk lists a slot that moves before it knows of the move",
        breaks: "D4",
        faults: "move-slots",
        seed: Seed::Known(1),
        units: Units::Fail(
            "node: d2_a_write_under_the_old_epoch_whose_id_the_copier_has_passed_is_refused",
        ),
    },
    Bug {
        id: "listed-with-open-writes",
        what: "a disk lists a slot that moves while it still takes shards of it",
        breaks: "D4",
        faults: "move-slots",
        seed: Seed::Known(1),
        units: Units::Fail("node: the_lists_wait_for_a_write_that_is_open_under_the_old_epoch"),
    },
    Bug {
        id: "written-to-the-old-home",
        what: "new shards of a slot that moves go to the home that it leaves",
        breaks: "D4",
        faults: "move-slots",
        seed: Seed::Known(1),
        units: Units::Fail("catalog: d4_a_slot_begins_to_move_and_switches_by_two_entries"),
    },
    Bug {
        id: "dropped-while-it-comes-back",
        what: "a disk drops a slot that is moving back to it",
        breaks: "D4",
        faults: "return-slots",
        seed: Seed::Known(1),
        units: Units::Fail(
            "node: d2_a_slot_that_comes_back_waits_until_the_last_of_it_has_been_dropped",
        ),
    },
    Bug {
        id: "healed-as-the-first-shard",
        what: "each damaged shard is healed with the bytes of the first",
        breaks: "D5",
        faults: "rot-kept",
        seed: Seed::Known(1),
        units: Units::Fail("node: d4_shards_that_are_damaged_in_different_blocks_heal_each_other"),
    },
    Bug {
        id: "acknowledged-although-refused",
        what: "a data node acknowledges what its disk has refused",
        breaks: "D1",
        faults: "lone-disk",
        seed: Seed::Known(1),
        units: Units::Pass(
            "refusals of the store are tested, and not what the node says to its caller then",
        ),
    },
    Bug {
        id: "k-shards-are-enough",
        what: "a write is acknowledged with as many shards as it takes to read it",
        breaks: "D1",
        faults: "lone-disk",
        seed: Seed::Known(1),
        units: Units::Fail("node: any_m_other_lists_name_whatever_was_acknowledged"),
    },
    Bug {
        id: "served-unchecked",
        what: "a small shard is served without a look at its checksum",
        breaks: "D5",
        faults: "rot-all",
        seed: Seed::Known(2),
        units: Units::Fail("store: a_damaged_block_is_never_served_and_can_be_written_again"),
    },
    Bug {
        id: "segment-name-without-sync",
        what: "shards are acknowledged in a file whose name is not on stable storage",
        breaks: "D1",
        faults: "cut-twice",
        seed: Seed::Known(1),
        units: Units::Fail("store: what_was_acknowledged_survives_when_all_else_is_dropped"),
    },
    Bug {
        id: "failed-sync-of-shards-counts",
        what: "a sync of shards that failed counts as one that succeeded",
        breaks: "D1",
        faults: "lone-disk",
        seed: Seed::Known(1),
        units: Units::Fail(
            "store: a_failed_sync_at_each_of_the_first_200_loses_nothing_and_is_never_retried",
        ),
    },
    Bug {
        id: "large-shard-without-sync",
        what: "large shards are acknowledged before they are on stable storage",
        breaks: "D1",
        faults: "power-all",
        seed: Seed::Known(217),
        units: Units::Fail("store: a_cut_while_large_shards_are_put"),
    },
    Bug {
        id: "log-name-without-sync",
        what: "the log answers in a file whose name is not on stable storage",
        breaks: "R5",
        faults: "power-all",
        seed: Seed::Known(1),
        units: Units::Fail("wal: after_any_cut_the_log_is_a_prefix_of_what_was_submitted"),
    },
    Bug {
        id: "the-later-clock-wins",
        what: "of two writes the one with the later time stays, whichever was committed last",
        breaks: "C2",
        faults: "clock-jump",
        seed: Seed::Known(20),
        units: Units::Pass("the times of the stories and models only grow, or are the same"),
    },
    Bug {
        id: "judged-as-before-the-entry",
        what: "a command does not see what the others of its entry have written",
        breaks: "C3",
        faults: "clock-jump",
        seed: Seed::Known(326),
        units: Units::Pass("the catalog's stories and its model send one command an entry"),
    },
    Bug {
        id: "refused-and-forgotten",
        what: "the shards of a write that was refused stay for ever",
        breaks: "D3",
        faults: "clock-jump",
        seed: Seed::Known(192),
        units: Units::Fail("catalog: c3_of_two_racers_one_wins_and_the_loser_leaves_garbage"),
    },
    Bug {
        id: "freed-and-forgotten",
        what: "the shards of what was overwritten or deleted stay for ever",
        breaks: "D3",
        faults: "clock-jump",
        seed: Seed::Known(192),
        units: Units::Fail("catalog: an_overwrite_frees_what_it_replaced_and_usage_stays_exact"),
    },
    Bug {
        id: "split-keeps-the-usage",
        what: "a range goes on counting what a split has given away",
        breaks: "D7",
        faults: "split",
        seed: Seed::Known(388),
        units: Units::Fail("catalog: a_range_is_its_model"),
    },
    Bug {
        id: "copied-and-not-followed",
        what: "what is written while a split is prepared is missing in its sums",
        breaks: "R4",
        faults: "split",
        seed: Seed::Known(1),
        units: Units::Fail("catalog: a_prepared_split_goes_on_while_the_range_takes_keys"),
    },
    Bug {
        id: "ends-with-its-garbage",
        what: "a range ends although garbage waits in it",
        breaks: "D3",
        faults: "waiting-garbage",
        seed: Seed::Known(1),
        units: Units::Fail("catalog: only_who_is_at_rest_ends_and_takes_keys"),
    },
    Bug {
        id: "deleted-without-a-marker",
        what: "a delete in a bucket that keeps versions leaves no marker",
        breaks: "C6",
        faults: "clock-jump --versions",
        seed: Seed::Known(388),
        units: Units::Fail("catalog: a_bucket_that_keeps_versions_is_its_model"),
    },
    Bug {
        id: "rebuilt-and-not-told",
        what: "a rebuilt shard stays missing in its record",
        breaks: "L1",
        faults: "kill,slow-disk",
        seed: Seed::Known(11),
        units: Units::Pass("a repair has no test below that of a whole cluster"),
    },
    Bug {
        id: "split-and-not-told",
        what: "the root never hears of a split",
        breaks: "L1",
        faults: "split",
        seed: Seed::Known(1),
        units: Units::Pass("each side of the telling is tested, not that it takes place"),
    },
    Bug {
        id: "named-without-its-ticket",
        what: "the command that names what was written goes under another number than its ticket",
        breaks: "D2",
        faults: "clock-jump",
        seed: Seed::Known(20),
        units: Units::Pass(
            "the gateway is tested over a cluster in memory, which has no tickets to lose",
        ),
    },
    Bug {
        id: "no-duties-behind-a-split",
        what: "the duties of a leader pass over ranges that have split",
        breaks: "D3",
        faults: "split",
        seed: Seed::Known(81),
        units: Units::Pass("who leads what is not tested apart from a cluster"),
    },
    Bug {
        id: "merged-and-not-told",
        what: "the root never hears that a range has taken the keys of another",
        breaks: "L1",
        faults: "merge",
        seed: Seed::Known(1),
        units: Units::Pass("each side of the telling is tested, not that it takes place"),
    },
    Bug {
        id: "list-unconfirmed",
        what: "whoever believes to lead a range answers lists without asking a quorum",
        breaks: "C4",
        faults: "lister,partition",
        seed: Seed::Known(11),
        units: Units::Pass("it takes a leader that was replaced and has not heard of it"),
    },
    Bug {
        id: "written-under-the-old-epoch",
        what: "a data node takes shards under an epoch of their group that is over",
        breaks: "R12",
        faults: "move-slots",
        seed: Seed::Known(1),
        units: Units::Fail(
            "node: d2_a_write_under_the_old_epoch_whose_id_the_copier_has_passed_is_refused",
        ),
    },
    Bug {
        id: "leaves-unasked",
        what: "a replica that others are to hold leaves as soon as nobody answers it",
        breaks: "L1",
        faults: "give-up-move",
        seed: Seed::Known(1),
        units: Units::Pass("it takes a move, and a leader that does not answer"),
    },
    Bug {
        id: "vote-without-sync",
        what: "a vote is given before it is on stable storage",
        breaks: "R7",
        faults: "cut-voter",
        seed: Seed::Known(1),
        units: Units::Fail("wal: a_cut_while_groups_vote_append_and_truncate"),
    },
    Bug {
        id: "acknowledged-before-commit",
        what: "a leader acknowledges a delete that no quorum has taken",
        breaks: "R5",
        faults: "late-leader",
        seed: Seed::Known(1),
        units: Units::Pass("it takes a leader that is cut off with the delete in its log"),
    },
    Bug {
        id: "applied-outside-of-the-batch",
        what: "how far a range is applied is written behind the rows, and not with them",
        breaks: "R4",
        faults: "cut-map",
        seed: Seed::Known(1),
        units: Units::Pass("it takes a map that a crash leaves between two batches"),
    },
    Bug {
        id: "judged-before-the-proposal",
        what: "a gateway looks whether a key is free, and then writes unconditionally",
        breaks: "C3",
        faults: "racers",
        seed: Seed::Known(2),
        units: Units::Pass("the gateway's tests have one client at a time"),
    },
    Bug {
        id: "torn-and-never-stands-again",
        what: "a replica whose tail was torn votes again, and never stands for election by itself",
        breaks: "L1",
        faults: "tear-tails",
        seed: Seed::Known(1),
        units: Units::Pass(
            "another one stands: it takes a torn tail on each voter, one after another",
        ),
    },
    Bug {
        id: "map-ahead-of-a-sound-log",
        what: "a map that lies ahead of the log is trusted, where that log has ended cleanly",
        breaks: "R8",
        faults: "hanging-disk,kill --kept-maps",
        seed: Seed::Known(39),
        units: Units::Pass(
            "it takes a kill while the log still waits for its disk with what is applied already",
        ),
    },
    Bug {
        id: "received-snapshot-without-sync",
        what: "a snapshot that a leader has sent is installed before it is on stable storage",
        breaks: "R8",
        faults: "cut-filled",
        seed: Seed::Known(1),
        units: Units::Pass("no test cuts the power of a replica that has just been filled"),
    },
    Bug {
        id: "received-name-without-sync",
        what: "the name of a snapshot that a leader has sent is not synced before the log is purged",
        breaks: "R8",
        faults: "cut-filled",
        seed: Seed::Known(1),
        units: Units::Pass("no test cuts the power of a replica that has just been filled"),
    },
    Bug {
        id: "no-quorum-ends-the-reads",
        what: "a leader that no quorum has answered once never confirms a read again in that range",
        breaks: "L1",
        faults: "partition-leader",
        seed: Seed::Known(1),
        units: Units::Pass("the test of a minority ends before the others are back"),
    },
    Bug {
        id: "root-answers-without-quorum",
        what: "whoever believes to lead the root answers from what it has when no quorum confirms it",
        breaks: "C11",
        faults: "partition-leader --work buckets",
        seed: Seed::Known(5),
        units: Units::Pass(
            "it takes a leader of the root that was replaced and has not heard of it",
        ),
    },
    Bug {
        id: "refused-heartbeat-is-a-loss",
        what: "a replica that refuses the heartbeat of a deposed leader takes that for a sign that it has lost entries",
        breaks: "R8",
        faults: "partition-leader",
        seed: Seed::Known(1),
        units: Units::Pass(
            "leaders are killed in tests, or hand over: none goes on to beat when it is deposed",
        ),
    },
    Bug {
        id: "written-is-committed",
        what: "a long shard is acknowledged because all of it was written, although its disk has failed since and refuses the commit",
        breaks: "D1",
        faults: "move-slots,failed-sync",
        seed: Seed::Known(2),
        units: Units::Pass(
            "a disk has to fail between the beginning of a long shard and its commit, and its slot has to stay there",
        ),
    },
    Bug {
        id: "unread-at-home-is-gone",
        what: "a shard that its home cannot read just now counts as deleted, and its slot moves without it",
        breaks: "D4",
        faults: "move-slots,read-errors",
        seed: Seed::Known(6),
        units: Units::Pass(
            "the homes of the tests are away, hang or have rotted: none answers a copier with an error of its disk",
        ),
    },
    Bug {
        id: "unreadable-is-dropped",
        what: "the scrub deletes a shard that it cannot read just now",
        breaks: "D2",
        faults: "read-errors,rot-kept",
        seed: Seed::Known(4),
        units: Units::Pass("no test lets reads fail under the scrub of a node"),
    },
    Bug {
        id: "scrub-ends-with-a-failed-read",
        what: "the scrub of a disk ends with the first read that fails, and what is listed is never healed",
        breaks: "L1",
        faults: "read-errors,rot-kept",
        seed: Seed::Known(1),
        units: Units::Pass("no test lets reads fail under the scrub of a node"),
    },
    Bug {
        id: "compacted-without-the-unread",
        what: "compaction deletes a shard that it cannot read just now, to be done with its segment",
        breaks: "D2",
        faults: "move-slots,read-errors",
        seed: Seed::Known(3),
        units: Units::Pass("no test lets a read fail while a small segment is compacted"),
    },
    Bug {
        id: "unused-writer-keeps-its-memory",
        what: "a writer that is dropped before its first byte keeps its share of the memory for streams",
        breaks: "L1",
        faults: "overload",
        seed: Seed::Known(1),
        units: Units::Pass(
            "it takes some fifty large uploads at one gateway whose bodies never come",
        ),
    },
    Bug {
        id: "refused-read-stays-open",
        what: "a read of a range behind the end of its object is never closed, and garbage waits for it",
        breaks: "D3",
        faults: "clock-jump",
        seed: Seed::Known(1),
        units: Units::Pass(
            "no test waits for garbage behind a read that was refused for its range",
        ),
    },
    Bug {
        id: "bucket-looked-up-in-memory",
        what: "whether a bucket exists is answered by what the gateway remembers",
        breaks: "C11",
        faults: "clock-jump --work buckets",
        seed: Seed::Known(1),
        units: Units::Pass(
            "it takes a deletion through another gateway, and a look within a second",
        ),
    },
    Bug {
        id: "name-is-taken-in-memory",
        what: "a bucket that the gateway remembers is not made, and the root is not asked",
        breaks: "C11",
        faults: "clock-jump --work buckets",
        seed: Seed::Known(1),
        units: Units::Pass(
            "it takes a deletion through another gateway, and the same name within a second",
        ),
    },
    Bug {
        id: "made-again-under-another-nonce",
        what: "a bucket of which an answer was lost is made once more under another nonce, and its maker hears that it exists",
        breaks: "C7",
        faults: "storm,partition-leader --work buckets",
        seed: Seed::Known(5),
        units: Units::Pass("no test loses the root's answer to the making of a bucket"),
    },
    Bug {
        id: "silent-root-has-no-bucket",
        what: "where the root does not answer in time, there is said to be no such bucket",
        breaks: "C7",
        faults: "lone-leader",
        seed: Seed::Known(1),
        units: Units::Pass("it takes a gateway that serves while the root is away for ten seconds"),
    },
    Bug {
        id: "unanswered-is-no-such-key",
        what: "a read that no range answers in time says that there is no such key",
        breaks: "C2",
        faults: "lone-leader",
        seed: Seed::Known(1),
        units: Units::Pass(
            "it takes a range that is away for ten seconds while its bucket is known",
        ),
    },
    Bug {
        id: "refused-resend-has-won",
        what: "a put that was sent again, and whose condition fails, takes that for the work of its own first send",
        breaks: "C3",
        faults: "rare-turns,storm",
        seed: Seed::Known(1),
        units: Units::Pass("no test loses the answer to a put whose condition fails"),
    },
    Bug {
        id: "deleted-again-to-be-sure",
        what: "a delete of which an answer was lost is done once more under a new number, as if twice were the same as once",
        breaks: "C7",
        faults: "rare-turns,storm --work versions",
        seed: Seed::Known(1),
        units: Units::Pass(
            "the tests lose answers to puts only; and it takes versions, or a put in between",
        ),
    },
    Bug {
        id: "abandoned-at-the-first-range",
        what: "what a command that was sent has named is abandoned at the first range of its bucket, which knows nothing of the command",
        breaks: "D2",
        faults: "hang-up,split",
        seed: Seed::Known(3),
        units: Units::Pass(
            "it takes a bucket of several ranges, and a client that leaves while its command is applied",
        ),
    },
    Bug {
        id: "sent-and-not-abandoned",
        what: "an extent whose acknowledgements are awaited when its client leaves is not abandoned",
        breaks: "D3",
        faults: "hang-up",
        seed: Seed::Known(1),
        units: Units::Pass(
            "the tests drop writers in the middle of an extent or behind it, not while its homes sync",
        ),
    },
    Bug {
        id: "refused-disk-is-served",
        what: "a start of which the root refuses a disk goes on as if it had been taken, with that disk",
        breaks: "R10",
        faults: "old-disk",
        seed: Seed::Known(1),
        units: Units::Pass(
            "the old images of the cluster tests are of whole nodes; the root's refusal of a disk is tested, not what a node does with it",
        ),
    },
    Bug {
        id: "never-ready-again",
        what: "a node that has been ready, and finds that ranges do not answer, looks at them no more",
        breaks: "L1",
        faults: "lose-node,pause,partition",
        seed: Seed::Known(1),
        units: Units::Pass(
            "it takes a range that is silent for all the patience of a call, and a node that outlives that",
        ),
    },
    Bug {
        id: "failed-rebuild-counts",
        what: "the shards of a rebuild that has failed are told to the range as rebuilt",
        breaks: "D4",
        faults: "kill,partition,read-errors --versions",
        seed: Seed::Known(1),
        units: Units::Pass("where tests repair, the other shards can be read"),
    },
    Bug {
        id: "directory-followed-no-more",
        what: "a node that once gets no answer about who holds which range never asks again",
        breaks: "R4",
        faults: "lose-node,move-replica,partition",
        seed: Seed::Known(1),
        units: Units::Pass(
            "it takes a root that is silent for long, and a move of replicas behind that",
        ),
    },
    Bug {
        id: "loss-of-a-version-not-told",
        what: "an audit counts the shards that are gone of a version, and does not tell its range",
        breaks: "L1",
        faults: "stray-write,rot,kill --versions",
        seed: Seed::Known(1),
        units: Units::Pass("no test takes a shard from a bucket that keeps versions"),
    },
    Bug {
        id: "loss-of-a-copy-not-told",
        what: "an audit tells of shards that are gone only where they are coded: a lost copy is never made again",
        breaks: "L1",
        faults: "stray-write,rot,kill --versions",
        seed: Seed::Known(2),
        units: Units::Pass("the shard that the tests take away is one of a wide extent"),
    },
    Bug {
        id: "moves-end-with-the-lead",
        what: "a node that has once lost the lead of the root lets no slot move when it leads again",
        breaks: "L1",
        faults: "lose-disk,hand-over,partition-leader",
        seed: Seed::Known(1),
        units: Units::Pass(
            "it takes a node that leads the root for the second time in one life, and a lost disk then",
        ),
    },
    Bug {
        id: "passed-over-is-gone",
        what: "shards on a node that is passed over, because it did not answer a moment ago, count as deleted",
        breaks: "D3",
        faults: "rare-turns,split",
        seed: Seed::Known(1),
        units: Units::Pass(
            "it takes garbage in two ranges of one leader while a node does not answer",
        ),
    },
    Bug {
        id: "grace-of-one-gateway",
        what: "before garbage is deleted only the reads of the first gateway are waited for",
        breaks: "D2",
        faults: "slow-reader",
        seed: Seed::Known(1),
        units: Units::Pass("the read that a test keeps open goes through the first gateway"),
    },
];

/// The bug of this name.
pub fn find(id: &str) -> Option<&'static Bug> {
    CATALOGUE.iter().find(|bug| bug.id == id)
}

#[cfg(test)]
mod tests {
    use super::{CATALOGUE, Units};
    use std::collections::BTreeSet;

    #[test]
    fn an_id_names_one_bug() {
        let ids: BTreeSet<&str> = CATALOGUE.iter().map(|bug| bug.id).collect();
        assert_eq!(ids.len(), CATALOGUE.len());
    }

    /// A mistake that a unit test shows need not wait for a simulation: most are of the other kind.
    #[test]
    fn many_are_such_as_no_unit_test_shows() {
        let found = CATALOGUE.iter().filter(|bug| bug.seed.is_known());
        let missed = found.filter(|bug| matches!(bug.units, Units::Pass(_)));
        assert!(missed.count() >= 39);
    }
}
