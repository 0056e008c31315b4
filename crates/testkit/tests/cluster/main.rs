//! Whole clusters in one process, a file for each part of what they promise.
//!
//! One program: each would link all of a node once more, which takes longer than most of the tests.

#![expect(clippy::unwrap_used, reason = "helpers of tests: where they fail, the test fails")]

mod audit;
mod common;
mod deletions;
mod disks;
mod flips;
mod garbage;
mod images;
mod imports;
mod joining;
mod power_cut;
mod recode;
mod repair;
mod scrub;
mod settings;
mod single;
mod syncs;
mod upgrade;

mod deep {
    mod backup;
    mod jobs;
    mod long_day;
    mod moves;
    mod profiles;
    mod replicas;
    mod splits;
}

/// With the system's allocator a tenth of the longest of these tests is spent in it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
