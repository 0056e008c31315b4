//! Admin commands use JSON operations, and wait for a node that is busy, starting or restarting.

use crate::support::{Machine, Process, eventually, fails, succeeds};
use ashlar_host::Host;
use rustix::process::Signal;
use std::fs;

fn waiting(machine: &Machine, args: &[&str]) -> Process {
    let mut command = Process::spawn(machine.command(args).env("ASHLAR_MEMBER", "d"));
    command.wait_until(|command| command.stderr().contains("waiting for the node"));
    command
}

#[test]
fn commands_wait_for_a_busy_node() {
    let machine = Machine::new();
    let mut server = machine.server(&["d"]);
    server.envs([("ASHLAR_ROOT_ACCESS_KEY", "admin"), ("ASHLAR_ROOT_SECRET_KEY", "hunter2222")]);
    let node = Process::spawn(&mut server).ready();
    node.suspend();
    let endpoint = format!("--endpoint=http://{}", machine.admin);
    let commands: [&[&str]; 4] = [
        &["node", "ls"],
        &["cluster", "audit"],
        &["cluster", "snapshot", "save", "backup", "--keep-deleted"],
        &["user", "ls", &endpoint, "--access-key=admin", "--secret-key=hunter2222"],
    ];
    let commands = commands.map(|args| waiting(&machine, args));
    node.signal(Signal::CONT);
    for mut command in commands {
        assert!(command.wait().success(), "{}", command.stderr());
    }
}

#[tokio::test]
async fn a_command_waits_for_a_starting_node_but_not_for_a_stopped_one() {
    let machine = Machine::new();
    machine.start(&["d"]).stop();
    let error = fails(&mut machine.command(&["node", "ls", "--member", "d"]));
    assert!(
        error.contains("check that the node is running") && !error.contains("waiting"),
        "{error}"
    );
    let error = fails(&mut machine.command(&["job", "pause", "scrub", "--member", "d"]));
    assert!(error.contains("was not sent") && !error.contains("unknown"), "{error}");
    // A starting node holds this lock before it opens its port.
    let lock = Host::real().disk.lock(&machine.path("d/node/lock")).unwrap();
    let mut command = waiting(&machine, &["node", "ls"]);
    drop(lock);
    let _node = machine.start(&["d"]);
    assert!(command.wait().success(), "{}", command.stderr());
}

#[test]
fn a_replacement_waits_across_a_crash_and_a_restart() {
    let machine = Machine::new();
    let node = machine.start(&["d"]);
    let job = |verb| machine.command(&["job", verb, "drain", "--member", "d"]);
    assert!(eventually(|| job("pause").output().unwrap().status.success()));
    fs::create_dir(machine.path("new")).unwrap();
    let replace = ["disk", "replace", "d", "new", "--wait", "--member", "d"];
    let mut command = Process::spawn(&mut machine.command(&replace));
    command.wait_until(|command| command.stdout().contains("draining"));
    drop(node);
    command.wait_until(|command| command.stderr().contains("waiting for the node"));
    let _node = machine.start(&["d"]);
    // The node restarts itself to move its metadata, which may interrupt this change.
    assert!(eventually(|| job("resume").output().unwrap().status.success()));
    assert!(command.wait().success(), "{}", command.stderr());
    assert!(command.stdout().contains("was removed"), "{}", command.stdout());
}

#[test]
fn both_ports_receive_the_same_operations() {
    let machine = Machine::new();
    let mut server = machine.server(&["d", "--audit-log", "audit.log"]);
    server.envs([("ASHLAR_ROOT_ACCESS_KEY", "admin"), ("ASHLAR_ROOT_SECRET_KEY", "hunter2222")]);
    let node = Process::spawn(&mut server).ready();
    for target in [["--member", "d"], ["--endpoint", &format!("http://{}", machine.admin)]] {
        for args in [["disk", "ls"], ["bucket", "ls"], ["cluster", "audit"]] {
            let key = [("ASHLAR_ACCESS_KEY", "admin"), ("ASHLAR_SECRET_KEY", "hunter2222")];
            succeeds(machine.command(&args).args(target).envs(key));
        }
    }
    node.stop();
    let log = fs::read_to_string(machine.path("audit.log")).unwrap();
    let events = log.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let operations: Vec<_> = events.map(|event| event["operation"].clone()).collect();
    assert_eq!(
        operations,
        ["/cluster/map", "/disks/health", "/disks/classes", "/buckets", "/cluster/audit/report"]
            .repeat(2)
    );
}
