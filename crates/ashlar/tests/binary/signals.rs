//! Signals that arrive while a server starts or restarts itself.

use crate::support::{Machine, Process};
use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat, open};
use rustix::process::Signal;
use std::cell::OnceCell;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;

/// Starts a node, and removes the disk with its metadata. The restart runs `script`, and then the program.
fn restart_through(machine: &Machine, script: &str) -> Process {
    let (wrapper, program) = (machine.path("wrapper"), env!("CARGO_BIN_EXE_ashlar"));
    let text = format!("#!/usr/bin/env bash\n{script}\nexec '{program}' \"$@\"\n");
    fs::write(&wrapper, text).unwrap();
    fs::set_permissions(&wrapper, Permissions::from_mode(0o700)).unwrap();
    let node = Process::spawn(machine.server(&["d{1...3}"]).arg0(wrapper)).ready();
    fs::rename(machine.path("d1"), machine.path("removed")).unwrap();
    node
}

#[test]
fn a_stop_after_the_decision_to_restart_is_not_lost() {
    let machine = Machine::new();
    // The signal must not reach the new program directly.
    let mut node = restart_through(&machine, "until [ -e sent ]; do sleep 0.05; done");
    node.wait_until(|node| node.stderr().contains("; restarting"));
    node.signal(Signal::TERM);
    fs::write(machine.path("sent"), "").unwrap();
    assert!(node.wait().success(), "{}", node.stderr());
}

#[test]
fn a_stop_between_exec_and_the_start_ends_the_node_cleanly() {
    let machine = Machine::new();
    let mut node = restart_through(&machine, "kill -TERM $$");
    assert!(node.wait().success(), "{}", node.stderr());
}

#[test]
fn sighup_between_exec_and_the_start_reaches_the_new_program() {
    let machine = Machine::new();
    let mut node = restart_through(&machine, "kill -HUP $$");
    node.wait_until(|node| node.stderr().contains("SIGHUP: no S3 certificate is configured"));
    node.stop();
}

#[test]
fn a_server_stops_while_it_waits_for_its_set_up_file() {
    let machine = Machine::new();
    let fifo = machine.path("set-up.toml");
    mknodat(CWD, &fifo, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    let mut node = Process::spawn(&mut machine.server(&["d", "--provision", "set-up.toml"]));
    // This succeeds once the server has opened the other end.
    let (writer, flags) = (OnceCell::new(), OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC);
    node.wait_until(|_| open(&fifo, flags, Mode::empty()).is_ok_and(|end| writer.set(end).is_ok()));
    node.signal(Signal::INT);
    assert!(node.wait().success(), "{}", node.stderr());
}
