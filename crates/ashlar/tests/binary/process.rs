//! Output streams, certificate reloads, file modes and path expansion.

use crate::support::{Machine, Process, succeeds};
use ashlar_wire::{Authority, INTERNAL_NAME, Security};
use rustix::process::Signal;
use std::fs::{self, File, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// Packaging scripts read the second word.
#[test]
fn the_version_is_followed_by_the_commit() {
    let output = succeeds(&mut Machine::new().command(&["--version"]));
    let words: Vec<_> = output.split_whitespace().collect();
    assert_eq!(words[..2], ["ashlar", env!("CARGO_PKG_VERSION")]);
    let git_dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.git");
    if Path::new(git_dir).exists() {
        // Any earlier commit is accepted, because HEAD can move during a test run.
        let commit = words[2].strip_prefix('(').unwrap().strip_suffix(')').unwrap();
        let mut git = Command::new("git");
        assert_eq!(
            succeeds(git.args(["--git-dir", git_dir, "cat-file", "-t", commit])),
            "commit\n"
        );
    }
}

#[test]
fn a_node_may_use_huge_pages_if_they_have_2_mib() {
    let machine = Machine::new();
    let node = machine.start(&["d"]);
    let size = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size");
    let status = fs::read_to_string(format!("/proc/{}/status", node.id())).unwrap();
    assert_eq!(status.contains("THP_enabled:\t1"), size.is_ok_and(|size| size == "2097152\n"));
}

#[test]
fn a_node_survives_output_that_cannot_be_written() {
    let full: fn(File) -> Stdio = |_| File::options().write(true).open("/dev/full").unwrap().into();
    let closed_pipe: fn(File) -> Stdio = |_| std::io::pipe().unwrap().1.into();
    for (sink, format) in [(full, "text"), (closed_pipe, "json")] {
        let machine = Machine::new();
        let mut node =
            Process::spawn_with(&mut machine.server(&["d", "--log-format", format]), sink);
        node.wait_until(|_| machine.health().contains(r#""ready":true"#));
        node.signal(Signal::HUP);
        node.stop();
        assert_eq!(Process::spawn_with(&mut machine.server(&[]), sink).wait().code(), Some(1));
    }
}

#[test]
fn sighup_loads_a_new_certificate_and_rejects_a_mismatched_one() {
    let machine = Machine::new();
    let [old, new] = [(); 2].map(|()| Authority::create().unwrap().issue("s3").unwrap());
    let serves = |credentials| {
        let Ok(Security::Mutual { client, .. }) = Security::mutual(credentials) else {
            panic!("invalid credentials")
        };
        let mut tls =
            rustls::ClientConnection::new(client, INTERNAL_NAME.try_into().unwrap()).unwrap();
        tls.complete_io(&mut TcpStream::connect(&machine.s3).unwrap()).is_ok()
    };
    fs::write(machine.path("cert"), &old.certificate_pem).unwrap();
    fs::write(machine.path("key"), old.key.reveal()).unwrap();
    let mut node = machine.start(&["d", "--tls-cert", "cert", "--tls-key", "key"]);

    fs::write(machine.path("cert"), &new.certificate_pem).unwrap();
    node.signal(Signal::HUP);
    node.wait_until(|node| node.stderr().contains("keeping the previous S3 certificate"));
    assert!(serves(&old) && !serves(&new));
    assert!(machine.health().contains("S3 certificate: a restart would fail"));

    // The parser's error quotes a key without line breaks, as a list of bytes.
    fs::write(machine.path("key"), new.key.reveal().replace('\n', " ")).unwrap();
    node.signal(Signal::HUP);
    node.wait_until(|node| node.stderr().contains("not valid PEM"));
    let quoted = format!("{:?}", b"PRIVATE KEY");
    assert!(!node.stderr().contains(quoted.trim_matches(['[', ']'])), "{}", node.stderr());

    fs::write(machine.path("key"), new.key.reveal()).unwrap();
    node.signal(Signal::HUP);
    node.wait_until(|node| node.stderr().contains("reloaded the S3 certificate"));
    assert!(serves(&new) && !serves(&old));
    assert!(!machine.health().contains("S3 certificate"));
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

fn assert_private(path: &Path) {
    assert_eq!(mode(path) & 0o077, 0, "{}", path.display());
    if path.is_dir() {
        path.read_dir().unwrap().for_each(|entry| assert_private(&entry.unwrap().path()));
    }
}

#[test]
fn new_files_are_private_and_old_directories_lose_world_access() {
    let machine = Machine::new();
    let mut node = machine.start(&["d"]);
    node.wait_until(|_| machine.path("d/disk/archive").exists());
    node.stop();
    assert_private(&machine.path("d"));

    let entries = machine.path("d/disk").read_dir().unwrap().map(|entry| entry.unwrap().path());
    let dirs: Vec<_> =
        entries.filter(|path| path.is_dir()).chain([machine.path("d/node/meta")]).collect();
    for dir in &dirs {
        fs::set_permissions(dir, Permissions::from_mode(0o755)).unwrap();
    }
    machine.start(&["d"]).wait_until(|_| dirs.iter().all(|dir| mode(dir) == 0o750));
}

#[test]
fn patterns_expand_in_arguments_and_in_the_configuration() {
    let machine = Machine::new();
    machine.start(&["~/d{1...2}"]).stop();
    assert!(machine.path("home/d2/disk/ashlar.super").exists());

    let config = "dir = '~/d1/node'\ndata.disks = ['~/d{1...3}/disk']";
    fs::write(machine.path("home/node.toml"), config).unwrap();
    let _node = machine.start(&["--config=~/node.toml", "--no-bootstrap"]);
    succeeds(&mut machine.command(&["token", "~/d{1...3}"]));
    assert!(machine.path("home/d3/disk").exists() && !machine.path("~").exists());
}

#[test]
fn a_literal_directory_with_data_is_not_expanded() {
    let machine = Machine::new();
    succeeds(&mut machine.server(&["d", "--init"]));
    fs::rename(machine.path("d"), machine.path("d{1...4}")).unwrap();
    assert!(succeeds(&mut machine.server(&["d{1...4}", "--init"])).contains("already"));
    assert!(!machine.path("d1").exists());
}
