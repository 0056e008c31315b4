//! A demo cluster of real processes: started, its plugs pulled and put back, ended by pid only.

use anyhow::{Context, Result, bail, ensure};
use ashlar_load::demo::{Demo, Node};
use ashlar_load::launcher::{self, signal, wait_for_exit};
use ashlar_load::{Call, Client, Credentials};
use procfs::process::Process;
use rustix::process::Signal;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::process::{Child, Command};

/// A dev build on a busy machine starts well within this; the 2 s of the contract are measured, not enforced, here.
const READY_PATIENCE: Duration = Duration::from_secs(60);

/// Between two tries of a split.
const SPLIT_POLL: Duration = Duration::from_millis(200);

/// Where a scenario's cluster is laid out.
pub(crate) struct Ground {
    /// The program under test.
    pub(crate) binary: PathBuf,
    /// Everything the scenario leaves.
    pub(crate) dir: PathBuf,
    /// The first gateway's port.
    pub(crate) port: u16,
}

impl Ground {
    /// The directory of the nodes' files.
    pub(crate) fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Drops the cluster's directories; logs and histories stay.
    pub(crate) fn remove_data(&self) {
        let _unless_gone = std::fs::remove_dir_all(self.data());
    }
}

/// A running demo.
pub(crate) struct Cluster {
    demo: Demo,
    binary: PathBuf,
    dir: PathBuf,
    parent: Child,
    /// How long it took until it was ready.
    pub(crate) started_in: Duration,
}

impl Cluster {
    /// Starts an empty cluster.
    pub(crate) async fn start(ground: &Ground) -> Result<Self> {
        let _unless_none = std::fs::remove_dir_all(&ground.dir);
        std::fs::create_dir_all(&ground.dir)?;
        let dir = std::path::absolute(ground.data())?;
        let began = Instant::now();
        let mut command = Command::new(&ground.binary);
        command.args(["demo", "--processes", "--json", "--dir"]).arg(&dir);
        command.args(["--port", &ground.port.to_string()]);
        let log = ground.dir.join("demo.log");
        let (parent, line) = launcher::start(&mut command, &log, "").await?;
        let demo = Demo::parse(&line).with_context(|| format!("the demo printed {line:?}"))?;
        Ok(Self { demo, binary: ground.binary.clone(), dir, parent, started_in: began.elapsed() })
    }

    /// A client of all gateways.
    pub(crate) fn client(&self) -> Client {
        Client::new(&self.demo.endpoints, self.demo.credentials())
    }

    /// The root key.
    pub(crate) fn credentials(&self) -> Credentials {
        self.demo.credentials()
    }

    /// All nodes, as they were last known.
    pub(crate) fn nodes(&self) -> &[Node] {
        &self.demo.nodes
    }

    /// The names of the nodes for which a condition holds.
    pub(crate) fn names(&self, condition: impl Fn(&Node) -> bool) -> Vec<String> {
        self.demo
            .nodes
            .iter()
            .filter(|node| condition(node))
            .map(|node| node.name.clone())
            .collect()
    }

    /// Pulls a node's plug as a user would; says what was seen of its process then.
    pub(crate) async fn kill(&mut self, name: &str) -> Result<String> {
        let pid = self.node(name)?.pid;
        self.command(&["kill", name]).await?;
        self.refresh()?;
        wait_for_exit(pid).await
    }

    /// Plugs a node in again and waits until it serves; says how long that took.
    pub(crate) async fn restart(&mut self, name: &str) -> Result<Duration> {
        let began = Instant::now();
        self.command(&["start", name, "--json"]).await?;
        self.refresh()?;
        Ok(began.elapsed())
    }

    /// Splits the range that has a key, before it; asked of a node that runs.
    pub(crate) async fn split(&self, bucket: &str, key: &str) -> Result<()> {
        let node = self.demo.nodes.iter().find(|node| node.pid != 0).context("no node runs")?;
        let range = async |words: &[&str]| {
            let mut command = Command::new(&self.binary);
            command.arg("range").args(words).args(["--json", "--member"]).arg(&node.config);
            command.stdin(Stdio::null()).output().await
        };
        let (began, mut before) = (Instant::now(), None);
        loop {
            let mut output = range(&["ls"]).await?;
            if output.status.success() {
                let ranges: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout)?;
                let at_key = ranges.iter().filter(|range| range["from"]["key"] == key).count();
                // an earlier attempt succeeded, but its response was lost
                if at_key > *before.get_or_insert(at_key) {
                    return Ok(());
                }
                output = range(&["split", "--bucket", bucket, "--key", key]).await?;
                if output.status.success() {
                    return Ok(());
                }
            }
            // a split fails during an election, and while the previous split is being cleaned up
            let why = String::from_utf8_lossy(&output.stderr);
            ensure!(began.elapsed() < READY_PATIENCE, "no split before {key}: {why}");
            tokio::time::sleep(SPLIT_POLL).await;
        }
    }

    /// SIGKILL to every node, one right behind the other: which processes that were.
    pub(crate) fn kill_all(&self) -> Result<Vec<u32>> {
        let pids = self.demo.pids();
        pids.iter().try_for_each(|pid| signal(*pid, Signal::KILL))?;
        Ok(pids)
    }

    /// Waits until killed processes are gone; says what was seen of them.
    pub(crate) async fn all_gone(&self, pids: Vec<u32>) -> Result<String> {
        for pid in &pids {
            wait_for_exit(*pid).await?;
        }
        Ok(format!("all {} processes are gone", pids.len()))
    }

    /// Plugs all nodes in again and waits until all serve. The next one is started as soon as the last one has its
    /// process, because none can serve before a quorum of them runs.
    pub(crate) async fn restart_all(&mut self) -> Result<Duration> {
        let began = Instant::now();
        let mut starting = Vec::new();
        for node in self.demo.nodes.clone() {
            starting.push((node.name.clone(), self.spawn(&["start", &node.name, "--json"])?));
            while self
                .reload()?
                .nodes
                .iter()
                .any(|now| now.name == node.name && now.pid == node.pid)
            {
                if began.elapsed() > READY_PATIENCE {
                    bail!("{} got no new process", node.name);
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        for (name, child) in starting {
            let output = child.wait_with_output().await?;
            if !output.status.success() {
                bail!("starting {name}: {}", String::from_utf8_lossy(&output.stderr));
            }
        }
        self.refresh()?;
        Ok(began.elapsed())
    }

    /// Stops a node's process in its tracks (SIGSTOP); says what was seen of it then.
    pub(crate) async fn pause(&self, name: &str) -> Result<String> {
        launcher::pause(self.node(name)?.pid, READY_PATIENCE).await
    }

    /// Lets it go on (SIGCONT).
    pub(crate) fn resume(&self, name: &str) -> Result<()> {
        signal(self.node(name)?.pid, Signal::CONT)
    }

    /// The sum of a counter over all nodes that answer, and all its labels.
    pub(crate) async fn counter(&self, name: &str) -> Result<f64> {
        let client = Client::new(&self.demo.admin, self.demo.credentials());
        let mut sum = 0.0;
        for node in 0..self.demo.admin.len() {
            let call = Call::new(http::Method::GET, "metrics", "")
                .through(node)
                .within(Duration::from_secs(5));
            if let Ok(answer) = client.send(call).await {
                sum += sum_of(&String::from_utf8_lossy(&answer.body), name);
            }
        }
        Ok(sum)
    }

    /// Every node's own sum of a counter, in the order of the nodes.
    pub(crate) async fn counter_of_each(&self, name: &str) -> Result<Vec<f64>> {
        let client = Client::new(&self.demo.admin, self.demo.credentials());
        let mut sums = Vec::new();
        for node in 0..self.demo.admin.len() {
            let answer =
                client.expect(Call::new(http::Method::GET, "metrics", "").through(node)).await?;
            sums.push(sum_of(&String::from_utf8_lossy(&answer.body), name));
        }
        Ok(sums)
    }

    /// A node by its name.
    pub(crate) fn node(&self, name: &str) -> Result<&Node> {
        self.demo
            .nodes
            .iter()
            .find(|node| node.name == name)
            .with_context(|| format!("no node {name}"))
    }

    fn refresh(&mut self) -> Result<()> {
        self.demo = self.reload()?;
        Ok(())
    }

    fn reload(&self) -> Result<Demo> {
        Demo::from_file(&self.dir.join("demo.json"))
    }

    fn spawn(&self, verb: &[&str]) -> Result<Child> {
        let child = Command::new(&self.binary)
            .arg("demo")
            .args(verb)
            .arg("--dir")
            .arg(&self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        Ok(child)
    }

    async fn command(&self, verb: &[&str]) -> Result<()> {
        let output = self.spawn(verb)?.wait_with_output().await?;
        if !output.status.success() {
            bail!("demo {}: {}", verb.join(" "), String::from_utf8_lossy(&output.stderr));
        }
        Ok(())
    }
}

impl Drop for Cluster {
    /// Ends all its processes, by pid: those it knows, and those that `demo start` has begun since.
    fn drop(&mut self) {
        let _unless_damaged = self.refresh();
        for pid in self.demo.pids().into_iter().filter(|pid| is_node_of(*pid, &self.dir)) {
            let _unless_ended = signal(pid, Signal::KILL);
        }
        let _unless_ended = self.parent.start_kill();
    }
}

/// Whether a process is a node of the cluster in this directory: a pid may have been reused since.
fn is_node_of(pid: u32, dir: &std::path::Path) -> bool {
    let command = Process::new(pid.cast_signed()).and_then(|process| process.cmdline());
    command.unwrap_or_default().iter().any(|word| word.contains(&*dir.to_string_lossy()))
}

/// The sum of all series of a metric in Prometheus' text form.
fn sum_of(text: &str, name: &str) -> f64 {
    let series = text.lines().filter_map(|line| line.strip_prefix(name));
    let values = series
        .filter(|rest| rest.starts_with(['{', ' ']))
        .filter_map(|rest| rest.rsplit(' ').next());
    values.filter_map(|value| value.parse::<f64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_summed_over_its_labels_and_not_over_longer_names() {
        let text = "# TYPE a_total counter\na_total{x=\"1\"} 2\na_total{x=\"2\"} 3.5\na_total_other 7\nb 1\n";
        assert_eq!(sum_of(text, "a_total"), 5.5);
    }
}
