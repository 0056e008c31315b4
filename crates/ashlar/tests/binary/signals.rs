//! Signals that arrive while a server starts, serves a request or restarts itself.

use crate::support::{Machine, Process, TIMEOUT};
use ashlar_sign::{Credentials, Head, Signer};
use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat, open};
use rustix::process::Signal;
use std::cell::OnceCell;
use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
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

const ROOT_KEY: [(&str, &str); 2] =
    [("ASHLAR_ROOT_ACCESS_KEY", "admin"), ("ASHLAR_ROOT_SECRET_KEY", "secret-of-the-test")];

/// Sends the head of a request that is signed with [`ROOT_KEY`]. Each of `headers` ends with CRLF.
fn request(machine: &Machine, method: &str, path: &str, headers: &str) -> BufReader<TcpStream> {
    let [access_key, secret_key] = ROOT_KEY.map(|(_, value)| value.to_owned());
    let credentials = Credentials { access_key, secret_key, region: "us-east-1".into() };
    let date = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
    let host = &*machine.s3;
    let head = Head { method, path, headers: &[("host", host)], payload: "UNSIGNED-PAYLOAD" };
    let query = Signer::new(&credentials, &date).presign(&head, &[], 600);
    let mut stream = TcpStream::connect(host).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let start = format!("{method} {path}?{query} HTTP/1.1\r\nHost: {host}\r\nConnection: close");
    stream.write_all(format!("{start}\r\n{headers}\r\n").as_bytes()).unwrap();
    BufReader::new(stream)
}

/// The rest of a response that must be successful.
fn success(mut connection: BufReader<TcpStream>) -> String {
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    assert!(response.trim_start().starts_with("HTTP/1.1 200"), "{response}");
    response
}

#[test]
fn an_upload_that_is_open_at_the_stop_succeeds() {
    let machine = Machine::new();
    let start = || Process::spawn(machine.server(&["d"]).envs(ROOT_KEY)).ready();
    let mut node = start();
    success(request(&machine, "PUT", "/bucket", "Content-Length: 0\r\n"));
    // Too large to be stored in the metadata.
    let body = "x".repeat(300_000);
    let headers = format!("Content-Length: {}\r\nExpect: 100-continue\r\n", body.len());
    let mut upload = request(&machine, "PUT", "/bucket/key", &headers);
    let mut status = String::new();
    upload.read_line(&mut status).unwrap();
    assert_eq!(status, "HTTP/1.1 100 Continue\r\n");

    node.signal(Signal::TERM);
    node.wait_until(|_| TcpStream::connect(&machine.s3).is_err());
    assert!(machine.health().contains("the node is stopping"));
    upload.get_mut().write_all(body.as_bytes()).unwrap();
    success(upload);
    assert!(node.wait().success(), "{}", node.stderr());

    let _node = start();
    assert!(success(request(&machine, "GET", "/bucket/key", "")).ends_with(&body));
}
