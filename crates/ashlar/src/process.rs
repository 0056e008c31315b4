//! Nodes as processes: started, watched, signalled. A process id is believed only while its command line names the
//! node's configuration, so that a reused id is never signalled.

use crate::demo_facts::{DemoFacts, DemoNode};
use anyhow::{Context, Result, bail};
use ashlar_host::Host;
use ashlar_outbound::{Body, Options, Outbound};
use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, setrlimit};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

const POLL_EVERY: Duration = Duration::from_millis(20);
const STOP_PATIENCE: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: u64 = 64 * 1024;
/// More than any node needs, and less than any kernel refuses.
const OPEN_FILES_MAX: u64 = 1 << 20;
/// The streams of the S3 port have one part in so many of the memory, and their node's client twice that.
const STREAM_PART: u64 = 16;
/// 32 large streams.
const STREAM_BYTES_MIN: u64 = 128 << 20;
/// These would override the configuration of every node of a demo. The container image sets two of them.
const VARIABLES_OF_ONE_NODE: [&str; 8] = [
    "ASHLAR_LISTEN",
    "ASHLAR_INTERNAL_LISTEN",
    "ASHLAR_ADMIN_LISTEN",
    "ASHLAR_ADVERTISE",
    "ASHLAR_ZONE",
    "ASHLAR_PEERS",
    "ASHLAR_CLUSTER_ID",
    "ASHLAR_NO_BOOTSTRAP",
];

/// Starts a node in a process group of its own; its log goes beside its configuration. `stays`: it goes on when the child is
/// dropped; else it is killed then.
pub fn spawn(config: &Path, stays: bool) -> Result<Child> {
    let program = std::env::current_exe().context("cannot locate the ashlar executable")?;
    let log = open_log(&config.with_file_name("log.txt"))?;
    let mut command = Command::new(program);
    for name in VARIABLES_OF_ONE_NODE {
        command.env_remove(name);
    }
    command
        .arg("server")
        .arg("--config")
        .arg(config)
        .stdin(Stdio::null())
        .stdout(Stdio::from(log.try_clone()?))
        .stderr(Stdio::from(log))
        .process_group(0)
        .kill_on_drop(!stays)
        .spawn()
        .context("cannot start the node process")
}

#[expect(
    clippy::disallowed_types,
    reason = "a child process writes its own log: it needs a file descriptor"
)]
fn open_log(path: &Path) -> Result<std::fs::File> {
    let opened = std::fs::OpenOptions::new().create(true).append(true).open(path);
    opened.with_context(|| format!("cannot write the log {}", path.display()))
}

/// Whether process `pid` is the node with this configuration, or a demo that has all its nodes inside.
#[expect(
    clippy::disallowed_methods,
    reason = "the process table of this machine, not a file of ours"
)]
pub fn runs(pid: u32, config: &Path) -> bool {
    if pid == std::process::id() {
        return true;
    }
    let Ok(command) = std::fs::read(format!("/proc/{pid}/cmdline")) else { return false };
    let config = config.as_os_str().as_encoded_bytes();
    pid != 0 && command.split(|&byte| byte == 0).any(|word| word == config || word == b"demo")
}

/// [`runs`] cannot tell this of a new process, whose command line is empty until the kernel has loaded its program.
#[expect(
    clippy::disallowed_methods,
    reason = "the process table of this machine, not a file of ours"
)]
fn has_exited(pid: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    status.rsplit_once(") ").is_none_or(|(_, fields)| fields.starts_with(['Z', 'X']))
}

/// Lets this process have as many files open as the system allows: each disk and each connection has some, and what a
/// shell allows by default is spent by two disks.
pub fn allow_open_files() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = Some(limit.maximum.unwrap_or(OPEN_FILES_MAX).min(OPEN_FILES_MAX));
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
}

/// Memory for the streams of the S3 port, by what this machine has, or its control groups leave to this process. `None`: that
/// is not known.
pub fn stream_memory() -> Option<u64> {
    ashlar_host::memory_limit().map(stream_part)
}

fn stream_part(memory: u64) -> u64 {
    (memory / STREAM_PART).max(STREAM_BYTES_MIN)
}

/// Pulls its plug.
pub fn kill(pid: u32) -> Result<()> {
    signal(pid, Signal::KILL)
}

/// Asks it to stop.
pub fn terminate(pid: u32) -> Result<()> {
    signal(pid, Signal::TERM)
}

fn signal(pid: u32, signal: Signal) -> Result<()> {
    let pid = Pid::from_raw(i32::try_from(pid)?).context("0 is not a valid process ID")?;
    kill_process(pid, signal).context("cannot signal the process")
}

/// Waits until none of the nodes runs.
pub async fn wait_ended(host: &Host, facts: &DemoFacts) -> Result<()> {
    let deadline = host.clock.now() + STOP_PATIENCE;
    while facts.nodes.iter().any(|node| runs(node.pid, &node.config)) {
        if host.clock.now() > deadline {
            bail!("a node did not stop within {} s", STOP_PATIENCE.as_secs());
        }
        host.clock.sleep(POLL_EVERY).await;
    }
    Ok(())
}

/// Waits until the node's admin port says that it is ready.
pub async fn wait_ready(
    host: &Host,
    node: &DemoNode,
    admin: &str,
    patience: Duration,
) -> Result<()> {
    let address = admin.trim_start_matches("http://");
    let deadline = host.clock.now() + patience;
    let mut last = "no response from its admin port".to_owned();
    while host.clock.now() < deadline {
        if has_exited(node.pid) {
            let path = node.config.with_file_name("log.txt");
            let log = host.disk.read(&path).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let last = log.lines().rfind(|line| line.starts_with("ashlar: ")).unwrap_or_default();
            bail!("{} exited during startup: see {}\n{last}", node.name, path.display());
        }
        let Ok(answer) = host.clock.timeout(patience, ask_ready(host, address)).await else {
            break;
        };
        match answer {
            Ok((200, _)) => return Ok(()),
            Ok((_, reasons)) => last = reasons,
            Err(error) => last = error.to_string(),
        }
        host.clock.sleep(POLL_EVERY).await;
    }
    bail!("{} was not ready within {} s: {last}", node.name, patience.as_secs());
}

async fn ask_ready(host: &Host, address: &str) -> Result<(u16, String)> {
    let request =
        http::Request::get(format!("http://{address}/health/ready")).body(Body::default())?;
    let client = Outbound::for_command_line(host.clone());
    let (head, body) = client.send(request, Options::new(ANSWER_BYTES_MAX)).await?.into_parts();
    Ok((head.status.as_u16(), String::from_utf8_lossy(&body.bytes().await?).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_have_a_part_of_what_is_left_to_the_process() {
        assert_eq!([1, 4, 8, 512].map(|gib| stream_part(gib << 30) >> 20), [128, 256, 512, 32768]);
    }

    #[tokio::test]
    async fn a_process_has_exited_only_after_its_end() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let pid = child.id().unwrap();
        assert!(!has_exited(pid));
        child.wait().await.unwrap();
        assert!(has_exited(pid));
    }
}
