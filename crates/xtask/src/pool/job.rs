//! One test program under `supervisor.py`, which provides its network namespace, its timeout and its cleanup.
//!
//! The supervisor is a separate process, so that it outlives an interrupted or killed xtask.

use anyhow::{Context, Result};
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

const SUPERVISOR: &str = "crates/xtask/supervisor.py";

/// A job's demand on the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    /// This percentage of one core, on average.
    Load(usize),
    /// Runs alone, because it checks time limits or uses all cores.
    IdleMachine,
    /// Runs alone and without a network namespace.
    HostNetwork,
}

impl Needs {
    /// `None` if the job runs alone.
    pub(super) fn load(self) -> Option<usize> {
        match self {
            Self::Load(percent) => Some(percent),
            Self::IdleMachine | Self::HostNetwork => None,
        }
    }
}

pub(crate) struct Job {
    pub(crate) name: String,
    pub(crate) command: Vec<String>,
    pub(crate) needs: Needs,
    /// The estimated duration, which only determines the order.
    pub(crate) seconds: u32,
    pub(crate) timeout_seconds: u32,
}

pub(super) struct Outcome {
    pub(super) success: bool,
    /// Standard output and standard error.
    pub(super) lines: Vec<String>,
    pub(super) wall: Duration,
    pub(super) cpu_seconds: f64,
}

impl Job {
    pub(super) fn run(&self, log: &Path, can_isolate: bool) -> Result<Outcome> {
        let began = Instant::now();
        let isolate = can_isolate && self.needs != Needs::HostNetwork;
        let mut command = supervisor(isolate, self.timeout_seconds);
        let output = finish(command.args(&self.command).stderr(File::create(log)?).spawn()?)?;
        Ok(Outcome {
            success: output.status.success(),
            lines: String::from_utf8_lossy(&fs::read(log)?).lines().map(str::to_owned).collect(),
            wall: began.elapsed(),
            // A supervisor that fails reports no time; the log has the reason.
            cpu_seconds: String::from_utf8(output.stdout)?.parse().unwrap_or(0.0),
        })
    }
}

/// The reason why this user cannot create a network namespace, if there is one.
pub(super) fn namespace_obstacle() -> Result<Option<String>> {
    let probe = supervisor(true, 60).arg("true").stderr(Stdio::piped()).spawn();
    let output = finish(probe.context("cannot start python3")?)?;
    let errors = String::from_utf8_lossy(&output.stderr);
    Ok((!output.status.success()).then(|| errors.lines().last().unwrap_or_default().to_owned()))
}

fn supervisor(isolate: bool, timeout_seconds: u32) -> Command {
    let mut command = Command::new("python3");
    // Unit tests start in the directory of the crate.
    command.current_dir(if cfg!(test) { "../.." } else { "." });
    command.args(["-S", SUPERVISOR]).args(isolate.then_some("--isolate"));
    command.arg(format!("--timeout={timeout_seconds}")).arg("--");
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    // In its own process group, it does not receive the signal that ends xtask.
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
    command
}

/// Waits without closing standard input, which would interrupt the job.
fn finish(mut supervisor: Child) -> Result<Output> {
    let _open = supervisor.stdin.take();
    Ok(supervisor.wait_with_output()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};

    fn start(isolate: bool, timeout_seconds: u32, script: &str) -> Child {
        let mut command = supervisor(isolate, timeout_seconds);
        command.args(["sh", "-c", script]).stderr(Stdio::piped()).spawn().unwrap()
    }

    #[test]
    fn a_job_that_times_out_fails_even_if_it_exits_cleanly() {
        let output = finish(start(false, 1, "trap 'exit 0' INT; sleep 300")).unwrap();
        assert!(!output.status.success());
        assert!(String::from_utf8_lossy(&output.stderr).contains("not finished after 1 s"));
    }

    #[test]
    fn no_process_outlives_xtask_even_in_its_own_session() {
        let mut child =
            start(false, 300, "setsid -f sh -c 'echo $$; exec sleep 300'; exec sleep 300");
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        let daemon = Path::new("/proc").join(lines.next().unwrap().unwrap());
        assert!(daemon.exists());
        let began = Instant::now();
        drop(child.stdin.take());
        assert!(!child.wait().unwrap().success());
        assert!(!daemon.exists() && began.elapsed() < Duration::from_secs(200));
    }

    #[test]
    fn an_isolated_job_never_runs_in_the_network_of_the_host() {
        let host = fs::read_link("/proc/self/ns/net").unwrap();
        let script = format!("test $(readlink /proc/self/ns/net) != '{}'", host.display());
        let differs = |isolate| finish(start(isolate, 300, &script)).unwrap().status.success();
        assert!(!differs(false));
        assert_eq!(differs(true), namespace_obstacle().unwrap().is_none());
    }
}
