//! Reports the pairs of faults, workloads and features that never took effect in the same run of a sweep.

use super::{DIR, Program};
use anyhow::{Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

/// Longer lists are only written to the file.
const PRINTED_MAX: usize = 200;

/// `runs` has the names of what took effect in each run.
pub(super) fn report(program: Program, runs: &[BTreeSet<String>]) -> Result<()> {
    let listing = Command::new(program.path()).arg("pairs").output()?;
    ensure!(listing.status.success(), "`{} pairs` failed", program.path());
    let listing = String::from_utf8(listing.stdout)?;
    let (excluded, possible): (Vec<_>, Vec<_>) =
        listing.lines().partition(|line| line.contains(" excluded: "));
    let unmet = unmet(&possible, runs);
    let count: usize = unmet.values().map(Vec::len).sum();
    let lines =
        unmet.iter().map(|(one, others)| format!("{one} never met: {}\n", others.join(", ")));
    let (text, file) = (String::from_iter(lines), format!("{DIR}/pairs-never-met.txt"));
    std::fs::write(&file, &text)?;
    println!(
        "{count} of {} pairs never met ({file}); {} more are excluded",
        possible.len(),
        excluded.len()
    );
    if count <= PRINTED_MAX {
        print!("{text}");
    }
    Ok(())
}

fn unmet<'a>(pairs: &[&'a str], runs: &[BTreeSet<String>]) -> BTreeMap<&'a str, Vec<&'a str>> {
    let mut unmet = BTreeMap::<_, Vec<_>>::new();
    for (one, other) in pairs.iter().filter_map(|pair| pair.split_once(' ')) {
        if !runs.iter().any(|run| run.contains(one) && run.contains(other)) {
            unmet.entry(one).or_default().push(other);
        }
    }
    unmet
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::Sweep;

    #[test]
    fn two_parts_meet_only_if_both_take_effect_in_one_run() {
        let mut sweep = Sweep::default();
        sweep.count("struck: feed 9, kill 2, locks 0\n");
        sweep.count("struck: kill 1, locks 5\n");
        let unmet = unmet(&["feed kill", "feed locks", "locks kill"], &sweep.effective);
        assert_eq!(unmet, BTreeMap::from([("feed", vec!["locks"])]));
    }
}
