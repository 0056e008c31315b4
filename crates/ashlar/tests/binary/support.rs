//! Runs `ashlar` processes in temporary directories.

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Long enough for a heavily loaded machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// Polls `condition`; returns false on timeout.
#[must_use]
pub(crate) fn eventually(mut condition: impl FnMut() -> bool) -> bool {
    let started = Instant::now();
    while !condition() {
        if started.elapsed() > TIMEOUT {
            return false;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    true
}

/// A working directory and three addresses for one node. `HOME` is the subdirectory `home`.
pub(crate) struct Machine {
    dir: TempDir,
    pub(crate) s3: String,
    pub(crate) internal: String,
    pub(crate) admin: String,
}

impl Machine {
    /// Each machine has its own loopback address, so no other test takes its ports during a restart.
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(2);
        let [.., high, low] = std::process::id().to_be_bytes();
        let ip = format!("127.{high}.{low}.{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let [s3, internal, admin] = [25900, 25901, 25902].map(|port| format!("{ip}:{port}"));
        Self { dir: tempfile::tempdir().unwrap(), s3, internal, admin }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// `ashlar ARGS`, without the caller's `ASHLAR_*` variables.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ashlar"));
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ASHLAR_")) {
            command.env_remove(name);
        }
        command.env("HOME", self.path("home")).env("TMPDIR", self.dir.path());
        command.env("ASHLAR_ASSUME_SEPARATE_DEVICES", "1");
        command.args(args).current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    /// `ashlar server ARGS` on this machine's addresses.
    pub(crate) fn server(&self, args: &[&str]) -> Command {
        let mut command = self.command(&["server", "--listen", &self.s3]);
        command.args(["--internal-listen", &self.internal, "--admin-listen", &self.admin]);
        command.args(args);
        command
    }

    /// Starts a server and waits until it is ready.
    pub(crate) fn start(&self, args: &[&str]) -> Process {
        Process::spawn(&mut self.server(args)).ready()
    }

    /// Starts a node in the directory `d` that joins the node in `d` on `first`.
    pub(crate) fn join(&self, first: &Self) -> Process {
        fs::write(self.path("token"), succeeds(&mut first.command(&["token", "d"]))).unwrap();
        self.start(&["d", "--no-bootstrap", "--join", &first.internal, "--token-file", "token"])
    }

    /// The whole response to `GET /health/ready`; empty if the port does not answer.
    pub(crate) fn health(&self) -> String {
        let get = || {
            let mut stream = TcpStream::connect(&self.admin)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.write_all(b"GET /health/ready HTTP/1.0\r\n\r\n")?;
            let mut response = String::new();
            stream.read_to_string(&mut response).map(|_| response)
        };
        get().unwrap_or_default()
    }
}

/// A child process, killed when dropped.
pub(crate) struct Process {
    child: Child,
    output: TempDir,
}

impl Process {
    /// Starts `command` and captures its output.
    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self::spawn_with(command, |file| file.into())
    }

    /// Like `spawn`; `sink` may replace the files that capture standard output and standard error.
    pub(crate) fn spawn_with(command: &mut Command, sink: impl Fn(File) -> Stdio) -> Self {
        let output = tempfile::tempdir().unwrap();
        let file = |name| sink(File::create(output.path().join(name)).unwrap());
        let child = command.stdout(file("stdout")).stderr(file("stderr")).spawn().unwrap();
        Self { child, output }
    }

    pub(crate) fn stdout(&self) -> String {
        fs::read_to_string(self.output.path().join("stdout")).unwrap()
    }

    pub(crate) fn stderr(&self) -> String {
        fs::read_to_string(self.output.path().join("stderr")).unwrap()
    }

    /// Waits until the process reports that it is ready.
    pub(crate) fn ready(mut self) -> Self {
        self.wait_until(|process| process.stdout().contains("is ready"));
        self
    }

    /// Waits for `condition`; panics if the process exits first.
    pub(crate) fn wait_until(&mut self, condition: impl Fn(&Self) -> bool) {
        let holds = eventually(|| {
            assert_eq!(self.child.try_wait().unwrap(), None, "{}", self.stderr());
            condition(self)
        });
        assert!(holds, "timed out:\n{}", self.stderr());
    }

    /// Returns once all threads have stopped. While the thread that gets the signal waits for a disk, the others run on.
    pub(crate) fn suspend(&self) {
        self.signal(Signal::STOP);
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(Pid::from_child(&self.child)), options).unwrap();
        assert!(status.is_some_and(|status| status.stopped()), "{}", self.stderr());
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits for the process to exit.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        let exited = eventually(|| self.child.try_wait().unwrap().is_some());
        assert!(exited, "still running:\n{}", self.stderr());
        self.child.wait().unwrap()
    }

    /// Stops the process with SIGTERM, expects success, and returns its log.
    pub(crate) fn stop(mut self) -> String {
        self.signal(Signal::TERM);
        assert!(self.wait().success(), "{}", self.stderr());
        self.stderr()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn succeeds(command: &mut Command) -> String {
    let mut process = Process::spawn(command);
    assert!(process.wait().success(), "{}{}", process.stdout(), process.stderr());
    process.stdout()
}

/// Runs a command that must exit with status 1, and returns its standard error.
pub(crate) fn fails(command: &mut Command) -> String {
    let mut process = Process::spawn(command);
    assert_eq!(process.wait().code(), Some(1), "{}", process.stderr());
    process.stderr()
}
