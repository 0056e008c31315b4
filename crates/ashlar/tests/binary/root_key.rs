//! The root key and the region are validated at bootstrap; an existing cluster only warns.

use crate::support::{Machine, Process, fails};
use std::fs;

const ACCESS: &str = "ASHLAR_ROOT_ACCESS_KEY";
const SECRET: &str = "ASHLAR_ROOT_SECRET_KEY";

fn write_config(machine: &Machine, region: &str) {
    let text = format!("dir = 'd/node'\ndata.disks = ['d/disk']\ns3.region = '{region}'");
    fs::write(machine.path("node.toml"), text).unwrap();
}

#[test]
fn an_invalid_key_or_region_creates_no_cluster() {
    let machine = Machine::new();
    let access_keys = ["", "a/b", "a,b", "a b", "ädmin"].map(|value| (ACCESS, value));
    let secret_keys =
        ["", "\n", "hunter2", " hunter2222", "hunter2\n222"].map(|value| (SECRET, value));
    for (name, value) in access_keys.into_iter().chain(secret_keys) {
        for mut command in [machine.server(&["d"]), machine.command(&["demo", "--port", "25910"])] {
            let error =
                fails(command.envs([(ACCESS, "admin"), (SECRET, "hunter2222"), (name, value)]));
            assert!(
                error.contains(&format!("invalid {name}")) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
    assert!(fails(machine.server(&["d"]).env(ACCESS, "admin")).contains("set both"));
    for region in ["", "eu/west", "eu west"] {
        write_config(&machine, region);
        assert!(fails(&mut machine.server(&["--config", "node.toml"])).contains("s3.region"));
    }
    assert!(!machine.path("d").exists());
}

#[test]
fn a_supplied_key_is_stored_without_its_line_break_and_is_not_printed() {
    let machine = Machine::new();
    let key = [(ACCESS, "admin\r\n"), (SECRET, "hunter2222\n")];
    for _ in 0..2 {
        let node = Process::spawn(machine.server(&["d"]).envs(key)).ready();
        let output = node.stdout() + &node.stop();
        assert!(!output.contains("hunter2") && !output.contains("differs"), "{output}");
    }
    let stored = fs::read_to_string(machine.path("d/node/root.json")).unwrap();
    assert_eq!(stored, r#"{"access_key":"admin","secret_key":"hunter2222"}"#);
}

#[test]
fn an_existing_cluster_starts_with_warnings() {
    let machine = Machine::new();
    machine.start(&["d"]).stop();
    fs::write(machine.path("d/node/root.json"), r#"{"access_key":"admin","secret_key":""}"#)
        .unwrap();
    write_config(&machine, "eu/west");
    let log = Process::spawn(machine.server(&["--config", "node.toml"]).env(SECRET, "hunter2"))
        .ready()
        .stop();
    for warning in ["root key is unsafe", "ASHLAR_ROOT_SECRET_KEY differs", "s3.region"] {
        assert!(log.contains(warning) && !log.contains("hunter2"), "{log}");
    }
}

#[test]
fn a_generated_key_is_still_shown_after_a_start_on_a_busy_port() {
    let machine = Machine::new();
    let busy = std::net::TcpListener::bind(&machine.s3).unwrap();
    assert!(fails(&mut machine.server(&["d"])).contains("cannot listen"));
    drop(busy);
    assert!(machine.start(&["d"]).stdout().contains("export AWS_SECRET_ACCESS_KEY="));
}

#[test]
fn the_demo_does_not_print_a_supplied_secret() {
    let machine = Machine::new();
    // The demo listens on 127.0.0.1, so concurrent test runs need different ports.
    let port = (25100 + std::process::id() % 400 * 2).to_string();
    let mut command = machine.command(&["demo", "--dir=~/demo", "--port", &port]);
    let mut demo = Process::spawn(command.envs([(ACCESS, "admin"), (SECRET, "hunter2222")]));
    demo.wait_until(|demo| demo.stdout().contains("Ctrl-C"));
    assert!(!(demo.stdout() + &demo.stderr()).contains("hunter2"));
    assert!(machine.path("home/demo/demo.json").exists());
}
