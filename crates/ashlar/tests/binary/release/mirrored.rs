//! The binary opens a node of commit ff765750 and answers recorded requests as that commit did.
//!
//! The node has `d1/node`, its mirror, `d1/disk` to `d3/disk`, and `d4`, which was added online.

use super::fixture::{Request, assert_replays, unpack_into};
use crate::support::{Machine, Process, succeeds};
use ashlar_host::Host;
use serde_json::Value;
use std::fs;

/// The objects that remain of those that moved the shard index to disk.
const FILLERS: u32 = 200;

#[test]
fn the_fixture_has_a_mirror_both_layouts_and_index_runs() {
    let machine = unpack();
    for path in ["d2/disk/node-copy/meta", "d1/disk/ashlar.super", "d4/ashlar.super"] {
        assert!(machine.path(path).exists(), "{path}");
    }
    let mut index = fs::read_dir(machine.path("d2/disk/idx")).unwrap();
    assert!(index.any(|file| fs::read(file.unwrap().path()).unwrap().starts_with(b"ASHCKPT3")));
}

#[tokio::test]
async fn the_node_opens_and_then_survives_the_loss_of_its_first_disk() {
    let machine = unpack();
    let node = start(&machine);
    check_recorded(&machine).await;
    check_consistency(&machine);
    write_new(&machine).await;
    node.stop();

    fs::remove_dir_all(machine.path("d1")).unwrap();
    let node = start(&machine);
    check_recorded(&machine).await;
    check_new(&machine).await;
    node.stop();
}

#[tokio::test]
async fn the_mirror_replaces_a_missing_first_disk() {
    let machine = unpack();
    fs::remove_dir_all(machine.path("d1")).unwrap();
    let node = start(&machine);
    check_recorded(&machine).await;
    write_new(&machine).await;
    node.stop();
}

#[tokio::test]
async fn the_metadata_backup_restores() {
    let machine = unpack();
    fs::remove_dir_all(machine.path("d1/node/meta")).unwrap();
    for disk in ["d1/disk", "d2/disk", "d3/disk"] {
        fs::remove_dir_all(machine.path(disk).join("node-copy")).unwrap();
    }
    run(&machine, &["cluster", "snapshot", "restore", "backup"]);
    let node = start(&machine);
    run(&machine, &["cluster", "confirm-restore"]);
    check_recorded(&machine).await;
    check_consistency(&machine);
    write_new(&machine).await;
    node.stop();
}

fn unpack() -> Machine {
    let machine = Machine::new();
    unpack_into("ff765750", &machine.path(""));
    let config = fs::read_to_string(machine.path("node.toml"))
        .unwrap()
        .replace("127.0.0.1:21900", &machine.internal)
        .replace("127.0.0.1:21901", &machine.s3)
        .replace("127.0.0.1:21902", &machine.admin);
    fs::write(machine.path("node.toml"), config).unwrap();
    machine
}

fn start(machine: &Machine) -> Process {
    machine.start(&["--config", "node.toml"])
}

fn run(machine: &Machine, args: &[&str]) -> String {
    succeeds(machine.command(args).args(["--member", "node.toml", "--json"]))
}

async fn check_recorded(machine: &Machine) {
    assert_replays(include_str!("ff765750/requests.jsonl"), &machine.s3).await;
    for number in 0..FILLERS {
        let content = s3(machine, "GET", &format!("/filler/{number}"), "").await;
        assert_eq!(content, format!("{number:09}").repeat(911));
    }
}

fn check_consistency(machine: &Machine) {
    run(machine, &["meta", "verify"]);
    let audit: Value = serde_json::from_str(&run(machine, &["cluster", "audit"])).unwrap();
    for kind in ["lost", "missing", "unknown"] {
        assert_eq!(audit["shards"][kind], 0, "{audit}");
    }
}

async fn write_new(machine: &Machine) {
    s3(machine, "PUT", "/new", "").await;
    s3(machine, "PUT", "/new/object", &"new".repeat(100_000)).await;
    check_new(machine).await;
}

async fn check_new(machine: &Machine) {
    assert_eq!(s3(machine, "GET", "/new/object", "").await, "new".repeat(100_000));
}

async fn s3(machine: &Machine, method: &str, path: &str, body: &str) -> String {
    let response = Request::new(method, path, &[]).send(&Host::real(), &machine.s3, body).await;
    assert!(response.status().is_success(), "{method} {path}: {response:?}");
    String::from_utf8(response.body().to_vec()).unwrap()
}
