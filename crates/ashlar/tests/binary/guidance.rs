//! The banner and the error messages lead to commands that work.

use crate::support::{Machine, Process, fails, succeeds};
use std::fs;

#[test]
fn the_banner_has_the_console_and_a_client_command_but_no_secret() {
    let machine = Machine::new();
    let mut server = machine.server(&["d"]);
    server.envs([("ASHLAR_ROOT_ACCESS_KEY", "admin"), ("ASHLAR_ROOT_SECRET_KEY", "hunter2222")]);
    let mut node = Process::spawn(&mut server);
    node.wait_until(|node| node.stdout().contains(" s3 ls"));
    let banner = node.stdout();
    assert!(banner.contains(&format!("Console: http://{}/console/\n", machine.admin)), "{banner}");
    assert!(banner.contains(&format!("aws --endpoint-url http://{} s3", machine.s3)), "{banner}");
    assert!(!banner.contains("hunter2"), "{banner}");
}

#[test]
fn after_a_demo_has_gone_status_advises_only_its_own_options() {
    let machine = Machine::new();
    let pointer = format!("ashlar-demo-{}.path", rustix::process::getuid().as_raw());
    fs::write(machine.path(&pointer), machine.path("gone").to_str().unwrap()).unwrap();
    let error = fails(&mut machine.command(&["status"]));
    assert!(error.contains("--member") && error.contains("gone"), "{error}");
    assert!(!error.contains("--dir"), "{error}");
}

#[test]
fn a_guessed_command_is_a_usage_error_with_a_tip() {
    let output = Machine::new().command(&["restore", "photos"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8(output.stderr).unwrap().contains("`ashlar bucket restore "));
}

#[test]
fn both_spellings_handle_the_same_backup() {
    let machine = Machine::new();
    let _node = machine.start(&["d"]);
    let run = |line: &str| succeeds(&mut machine.command(&line.split(' ').collect::<Vec<_>>()));
    run("backup save saved --keep-deleted --member d");
    assert_eq!(run("backup verify saved --json"), run("cluster snapshot verify saved --json"));
    run("backup release --yes --member d");
}

#[test]
fn a_backup_that_is_no_directory_gets_advice() {
    let machine = Machine::new();
    fs::write(machine.path("saved.tar"), "archive").unwrap();
    for (verb, path, advice) in [
        ("verify", "saved.tar", "extract a tar archive"),
        ("verify", "absent", "does not exist"),
        ("save", "s3://bucket/saved", "backup save - |"),
    ] {
        let output = machine.command(&["backup", verb, path]).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && error.contains(advice), "{error}");
    }
}

#[test]
fn a_prefix_is_given_either_in_the_path_or_separately() {
    let machine = Machine::new();
    let _node = machine.start(&["d"]);
    for command in [&["watch"][..], &["bucket", "log"]] {
        let error = fails(machine.command(command).args(["s3://b/x", "--prefix=y", "--member=d"]));
        assert!(error.contains("not both"), "{error}");
    }
}

#[test]
fn the_banner_and_status_agree_on_free_space() {
    let machine = Machine::new();
    let mut node = machine.start(&["d"]);
    node.wait_until(|node| node.stdout().contains("Console:"));
    let status = succeeds(&mut machine.command(&["status", "--member", "d"]));
    let size = |text: &str, before: &str, after: &str| {
        let size = text.split_once(after).unwrap().0.rsplit_once(before).unwrap().1;
        size.parse::<bytesize::ByteSize>().unwrap().as_u64()
    };
    let announced = size(&node.stdout(), ", ", " usable");
    let reported = size(&status, "about ", " for objects");
    // Other tests write to the same file system.
    assert!(announced.abs_diff(reported) < reported / 10 + (1 << 30), "{}{status}", node.stdout());
}
