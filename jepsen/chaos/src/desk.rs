//! An operator's desk: the commands of the program under test, typed as an operator types them, and what they answer.

use crate::node::Node;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

/// A command that waits for a disk to be emptied is done long before.
const PATIENCE: Duration = Duration::from_secs(300);

/// Speaks to one member.
pub(crate) struct Desk {
    program: PathBuf,
    member: PathBuf,
}

/// A disk as `ashlar disk ls` shows it.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct DiskLine {
    pub(crate) disk: String,
    pub(crate) node: String,
    pub(crate) state: String,
    pub(crate) slots: u64,
    pub(crate) leaving: u64,
    pub(crate) arriving: u64,
    pub(crate) shard_bytes: Option<u64>,
    pub(crate) directory: Option<String>,
}

/// The background work, as `ashlar job ls` shows it.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Jobs {
    jobs: Vec<Job>,
    knows_moves: bool,
}

/// A piece of it.
#[derive(Clone, Debug, Deserialize)]
struct Job {
    work: String,
    unit: Option<String>,
    left: u64,
}

/// What an audit has found, as far as it is judged here.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Audit {
    pub(crate) shards: Shards,
    pub(crate) orphans: u64,
    pub(crate) durability: Durability,
}

/// The shards that the metadata names.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Shards {
    pub(crate) found: u64,
    pub(crate) missing: u64,
    pub(crate) lost: u64,
    pub(crate) damaged: u64,
    pub(crate) unknown: u64,
}

/// What survives what.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Durability {
    /// For each domain, the margins that some object has.
    pub(crate) by_margin: BTreeMap<String, BTreeMap<i64, Value>>,
    pub(crate) lost: Count,
}

/// Objects.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Count {
    pub(crate) objects: u64,
}

/// By which versions the cluster applies what is in its logs.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Versions {
    root: u64,
    ranges: u64,
    nodes: Vec<Knows>,
    ranges_behind: Vec<String>,
}

/// Up to which versions a node knows; nothing where it did not say so.
#[derive(Clone, Copy, Debug, Deserialize)]
struct Knows {
    root: Option<u64>,
    ranges: Option<u64>,
}

impl Versions {
    /// Of the root, and of the ranges.
    pub(crate) fn used(&self) -> (u64, u64) {
        (self.root, self.ranges)
    }

    /// What nodes know that may hold replicas: more than one where releases are mixed.
    pub(crate) fn known(&self) -> BTreeSet<(u64, u64)> {
        self.nodes.iter().filter_map(|node| node.root.zip(node.ranges)).collect()
    }

    /// Why the cluster does not apply by all that all of its nodes know; none where it does.
    pub(crate) fn why_not_raised(&self) -> Option<String> {
        if self.nodes.iter().any(|node| node.root.is_none() || node.ranges.is_none()) {
            return Some("a node does not say which versions it knows".to_owned());
        }
        let known = self.known().into_iter();
        let common = known.reduce(|(root, ranges), one| (root.min(one.0), ranges.min(one.1)));
        let Some(common) = common else { return Some("no node may hold replicas".to_owned()) };
        let used = self.used();
        if used != common {
            return Some(format!("it applies by the versions {used:?}, and all know {common:?}"));
        }
        self.ranges_behind.first().cloned()
    }
}

impl Jobs {
    /// Which slots have to move: also where none does at this moment, because there is rest between two rounds.
    pub(crate) fn moves_left(&self) -> Option<String> {
        if !self.knows_moves {
            return Some("nobody says which slots have to move".to_owned());
        }
        let is_left = |job: &&Job| job.unit.as_deref() == Some("slots") && job.left > 0;
        let job = self.jobs.iter().find(is_left)?;
        Some(format!("{} has {} slots left", job.work, job.left))
    }
}

impl Audit {
    /// Why not everything has all of its shards, and survives the loss of any disk, node or zone; none where it does.
    pub(crate) fn why_not_full(&self) -> Option<String> {
        let Shards { missing, lost, damaged, unknown, .. } = self.shards;
        if missing + lost + damaged + unknown > 0 {
            return Some(format!(
                "shards: {missing} missing, {lost} lost, {damaged} damaged, {unknown} unknown"
            ));
        }
        // three voters survive the loss of one: no object can survive more, however many shards it has
        let weak = |(domain, margins): (&String, &BTreeMap<i64, Value>)| {
            let least = margins.keys().next().copied().filter(|least| *least < 1)?;
            Some(format!("some objects survive the loss of {least} of {domain}s"))
        };
        self.durability.by_margin.iter().find_map(weak)
    }
}

impl Desk {
    /// Asks this node, with its own program.
    pub(crate) fn at(node: &Node) -> Self {
        Self { program: node.program().to_owned(), member: node.home.join("node.toml") }
    }

    /// Runs a command to its end; what it printed, or what it complained of.
    pub(crate) async fn say(&self, words: &[&str]) -> Result<String> {
        self.typed(words, Some(&self.member)).await
    }

    async fn typed(&self, words: &[&str], member: Option<&Path>) -> Result<String> {
        let mut command = tokio::process::Command::new(&self.program);
        command.args(words).stdin(Stdio::null()).kill_on_drop(true);
        if let Some(member) = member {
            command.arg("--member").arg(member);
        }
        let said = words.join(" ");
        let output = tokio::time::timeout(PATIENCE, command.output())
            .await
            .with_context(|| format!("`ashlar {said}` has no end"))??;
        let complaint = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        ensure!(output.status.success(), "`ashlar {said}`: {complaint}");
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    async fn facts<T: for<'a> Deserialize<'a>>(&self, words: &[&str]) -> Result<T> {
        let said = self.say(&[words, &["--json"]].concat()).await?;
        serde_json::from_str(&said)
            .with_context(|| format!("`ashlar {}` says {said}", words.join(" ")))
    }

    /// The leader of the root or of the first data range. Waits for an election to end.
    pub(crate) async fn leader(&self, of_root: bool) -> Result<String> {
        let began = std::time::Instant::now();
        loop {
            let ranges: Vec<Value> = self.facts(&["range", "ls"]).await?;
            let range = ranges.iter().find(|line| (line["range"] == "root") == of_root);
            if let Some(leader) = range.and_then(|line| line["leader"].as_str()) {
                return Ok(leader.to_owned());
            }
            ensure!(began.elapsed() < Duration::from_secs(60), "a range has no leader: {ranges:?}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// All disks.
    pub(crate) async fn disks(&self) -> Result<Vec<DiskLine>> {
        self.facts(&["disk", "ls"]).await
    }

    /// The disk that lies in a directory.
    pub(crate) async fn disk_in(&self, directory: &Path) -> Result<DiskLine> {
        let disks = self.disks().await?;
        let is_there = |disk: &DiskLine| {
            disk.directory.as_deref() == directory.to_str() && disk.state != "removed"
        };
        let found = disks.into_iter().find(is_there);
        found.with_context(|| format!("no disk lies in {}", directory.display()))
    }

    /// What goes on behind the clients.
    pub(crate) async fn jobs(&self) -> Result<Jobs> {
        self.facts(&["job", "ls"]).await
    }

    /// What survives what, counted now.
    pub(crate) async fn durability(&self) -> Result<Audit> {
        self.facts(&["cluster", "durability", "--age-seconds", "0"]).await
    }

    /// Everything that is named, compared with everything that is there.
    pub(crate) async fn audit(&self) -> Result<Audit> {
        self.facts(&["cluster", "audit"]).await
    }

    /// How many objects a bucket says that it has.
    pub(crate) async fn objects(&self, bucket: &str) -> Result<u64> {
        let buckets: Vec<Value> = self.facts(&["bucket", "ls"]).await?;
        let found = buckets.iter().find(|line| line["name"] == bucket);
        found
            .and_then(|line| line["objects"].as_u64())
            .with_context(|| format!("no bucket {bucket}"))
    }

    /// By which versions the cluster applies, and who knows which.
    pub(crate) async fn versions(&self) -> Result<Versions> {
        self.facts(&["meta", "versions"]).await
    }

    /// A token with which a node may join.
    pub(crate) async fn token(&self) -> Result<String> {
        let member = self.member.to_str().context("a path in UTF-8")?;
        self.typed(&["token", member], None).await.map(|token| token.trim().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn audit(missing: u64, least: i64) -> Audit {
        let text = format!(
            r#"{{"shards":{{"found":9,"missing":{missing},"lost":0,"damaged":0,"unknown":0}},"orphans":0,
            "durability":{{"by_margin":{{"node":{{"{least}":{{"objects":1}},"2":{{"objects":1}}}}}},"lost":{{"objects":0}}}}}}"#
        );
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn margins_are_full_when_nothing_is_missing_and_any_node_may_go() {
        assert_eq!(audit(0, 1).why_not_full(), None);
        assert!(audit(1, 1).why_not_full().unwrap().contains("1 missing"));
        assert!(audit(0, 0).why_not_full().unwrap().contains("0 of nodes"));
    }

    #[test]
    fn slots_that_have_to_move_are_work_also_while_none_moves() {
        let jobs = |work: &str, unit: &str, left: u64| -> Jobs {
            let job = format!(r#"{{"work":"{work}","unit":"{unit}","left":{left}}}"#);
            serde_json::from_str(&format!(r#"{{"jobs":[{job}],"knows_moves":true}}"#)).unwrap()
        };
        let left = jobs("rebalance", "slots", 9).moves_left();
        assert_eq!(left.as_deref(), Some("rebalance has 9 slots left"));
        assert_eq!(jobs("drain", "slots", 0).moves_left(), None);
        assert_eq!(jobs("recode", "extents", 9).moves_left(), None);
    }

    /// Three nodes of which one knows less, as `ashlar meta versions --json` tells it.
    fn versions(used: u64, least: &str, behind: &str) -> Versions {
        let node = |root: &str| {
            format!(
                r#"{{"node":"node-1","release":"0.1.0","root":{root},"ranges":7,"why_not":null}}"#
            )
        };
        let nodes = [node("6"), node(least), node("6")].join(",");
        let text =
            format!(r#"{{"root":{used},"ranges":7,"nodes":[{nodes}],"ranges_behind":[{behind}]}}"#);
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn versions_are_raised_when_all_nodes_know_them_and_no_range_is_behind() {
        assert_eq!(versions(6, "6", "").why_not_raised(), None);
        assert_eq!(versions(5, "5", "").why_not_raised(), None, "the third holds it up");
        assert_eq!(versions(5, "5", "").known().len(), 2);
        assert!(versions(5, "6", "").why_not_raised().unwrap().contains("(5, 7)"));
        assert!(versions(6, "null", "").why_not_raised().unwrap().contains("does not say"));
        assert!(versions(6, "6", r#""range-3 applies by 6 still""#).why_not_raised().is_some());
    }
}
