//! An empty directory must not become a second cluster.

use crate::support::{Machine, Process, fails, succeeds};
use std::fs;
use std::process::Command;

fn assert_refused(command: &mut Command, evidence: &str) {
    let error = fails(command);
    assert!(error.contains(evidence) && error.contains("backup adopt"), "{error}");
}

#[test]
fn disks_of_a_cluster_prevent_a_bootstrap() {
    let machine = Machine::new();
    machine.start(&["d1", "d2"]).stop();
    machine.start(&["d2", "d1", "--no-bootstrap"]).stop();
    fs::rename(machine.path("d1"), machine.path("unmounted")).unwrap();
    let join = ["--join", &machine.internal, "--token-file", "token"];
    assert_refused(&mut machine.server(&["d1", "d2", "--init"]), "d2/disk belongs to cluster");
    for flags in [&[][..], &join] {
        let error = fails(machine.server(&["d1", "d2"]).args(flags));
        assert!(error.contains("only 1 of") && error.contains("ashlar recover"), "{error}");
        assert!(!machine.path("d1").exists());
    }
    fs::rename(machine.path("unmounted"), machine.path("d1")).unwrap();
    machine.start(&["d1", "d2"]).stop();

    fs::remove_dir_all(machine.path("d1/disk")).unwrap();
    for name in ["identity.json", "ashlar.node-a", "ashlar.node-b"] {
        fs::remove_file(machine.path("d1/node").join(name)).unwrap();
    }
    assert_refused(&mut machine.server(&["d1"]), "a node has run here");
}

#[test]
fn a_guarded_node_starts_only_after_init() {
    let (machine, other) = (Machine::new(), "7".repeat(32));
    assert_refused(&mut machine.server(&["d", "--no-bootstrap"]), "--no-bootstrap is set");
    assert_refused(machine.server(&["d"]).env("ASHLAR_NO_BOOTSTRAP", "1"), "--no-bootstrap is set");
    assert_refused(&mut machine.server(&["d", "--cluster-id", &other]), &other);
    assert!(!machine.path("d").exists());

    // The node may later run at another address.
    let output = succeeds(&mut machine.command(&[
        "server",
        "d",
        "--init",
        "--internal-listen",
        &Machine::new().internal,
    ]));
    let id = &output.split_once("of cluster ").unwrap().1[..32];
    let again = succeeds(&mut machine.server(&["d", "--init"]));
    assert!(again.contains(&format!("already node-1 of cluster {id}")), "{again}");
    assert!(fails(&mut machine.server(&["d", "--cluster-id", &other])).contains(id));
    machine.start(&["d", "--no-bootstrap", "--cluster-id", id]).stop();
}

#[test]
fn a_configured_peer_without_a_quorum_prevents_a_bootstrap() {
    let [a, b] = [(); 2].map(|()| Machine::new());
    let members = [(1, &a.internal), (2, &b.internal)].map(|(id, address)| {
        format!("{{ id = {id}, name = 'n{id}', zone = 'z', address = '{address}', roles = ['meta', 'data'] }}")
    });
    let config = format!(
        "dir = 'd/node'\ndata.disks = ['d/disk']\ninternal.tls = false\n\
         founding = {{ cluster = '{:032}', ranges = 1, nodes = [{}] }}",
        7,
        members.join(", ")
    );
    let server = |machine: &Machine, name| {
        fs::write(machine.path("node.toml"), &config).unwrap();
        let mut command = machine.server(&["--config", "node.toml", "--name", name]);
        command.envs([("ASHLAR_ROOT_ACCESS_KEY", "admin"), ("ASHLAR_ROOT_SECRET_KEY", "password")]);
        command
    };
    let nodes =
        [server(&a, "n1"), server(&b, "n2")].map(|mut command| Process::spawn(&mut command));
    drop(nodes.map(Process::ready).map(Process::stop));
    fs::remove_dir_all(a.path("d")).unwrap();
    let mut peer = Process::spawn(&mut server(&b, "n2"));
    peer.wait_until(|_| b.health().contains("cannot reach metadata node node-1"));
    assert_refused(&mut server(&a, "n1"), "reports that node-1 has run");
}

#[test]
fn a_new_node_needs_a_name_and_a_zone() {
    for flag in ["--name=", "--zone="] {
        assert!(fails(&mut Machine::new().server(&["d", "--init", flag])).contains("is empty"));
    }
}

mod deep {
    use super::*;

    #[test]
    fn members_that_connect_prevent_a_bootstrap_and_cause_a_warning_after_a_forced_one() {
        const WARNING: &str = "nodes of another cluster are connecting";
        let [a, b, c] = [(); 3].map(|()| Machine::new());
        let first = a.start(&["d"]);
        let _others = [b.join(&a), c.join(&a)];
        first.stop();
        fs::remove_dir_all(a.path("d")).unwrap();
        assert_refused(&mut a.server(&["d"]), "a member of an existing cluster is connecting");

        succeeds(&mut a.server(&["d", "--init"]));
        let started = std::time::Instant::now();
        let mut forced = a.start(&["d"]);
        forced.wait_until(|node| node.stderr().contains(WARNING));
        let warnings = forced.stop().matches(WARNING).count() as u64;
        assert!(warnings <= 1 + started.elapsed().as_secs() / 60, "{warnings} warnings");
    }
}
