//! Starts, awaits and signals the `ashlar` processes of the fault tests. Linux only.

use anyhow::{Context, Result, bail, ensure};
use procfs::process::Process;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

/// Long enough for a development build on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Gives a command no input, and appends its output to `log`.
pub fn with_log<'a>(command: &'a mut Command, log: &Path) -> Result<&'a mut Command> {
    let log = File::options().create(true).append(true).open(log)?;
    Ok(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log))
}

/// Starts a process, and returns it with the first line of its standard output that contains `text`.
pub async fn start(command: &mut Command, log: &Path, text: &str) -> Result<(Child, String)> {
    let starting = async {
        let mut child = with_log(command, log)?.stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().expect("the output is piped")).lines();
        while let Some(line) = lines.next_line().await? {
            if line.contains(text) {
                return anyhow::Ok((child, line));
            }
        }
        bail!("it exited")
    };
    let started = tokio::time::timeout(TIMEOUT, starting).await.context("timed out").flatten();
    started.with_context(|| format!("the process did not become ready: see {}", log.display()))
}

/// Sends a signal to one process.
pub fn signal(pid: u32, signal: Signal) -> Result<()> {
    let process = Pid::from_raw(i32::try_from(pid)?).context("0 is not a valid process ID")?;
    kill_process(process, signal).with_context(|| format!("signalling process {pid}"))
}

/// Sends SIGSTOP and waits until it takes effect. Returns a line for the report.
pub async fn pause(pid: u32, timeout: Duration) -> Result<String> {
    signal(pid, Signal::STOP)?;
    wait_for_state(pid, Some('T'), timeout).await?;
    Ok(format!("process {pid} is stopped"))
}

/// Waits until a process has exited, even if it is not yet reaped. Returns a line for the report.
pub async fn wait_for_exit(pid: u32) -> Result<String> {
    wait_for_state(pid, None, TIMEOUT).await?;
    Ok(format!("process {pid} is gone"))
}

async fn wait_for_state(pid: u32, wanted: Option<char>, timeout: Duration) -> Result<()> {
    let began = Instant::now();
    while state_of(pid) != wanted {
        ensure!(began.elapsed() < timeout, "process {pid} is {:?}, not {wanted:?}", state_of(pid));
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(())
}

/// The state of a process in `/proc`, or `None` after its exit.
fn state_of(pid: u32) -> Option<char> {
    let stat = Process::new(pid.cast_signed()).ok()?.stat().ok()?;
    // The main thread can end while another still waits for the disk, and holds the locks and ports.
    (!matches!(stat.state, 'Z' | 'X') || stat.num_threads > 1).then_some(stat.state)
}
