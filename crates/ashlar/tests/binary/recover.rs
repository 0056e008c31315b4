//! `ashlar recover`, and offline commands that root runs for a service user.

use crate::support::{Machine, Process, eventually, fails, succeeds};
use std::os::unix::process::CommandExt;
use std::process::Command;

const SERVICE_USER: u32 = 54321;

fn shell(machine: &Machine, script: &str) -> String {
    succeeds(Command::new("sh").args(["-ec", script]).current_dir(machine.path("")))
}

#[test]
fn only_a_confirmed_and_needed_recovery_changes_anything() {
    let machine = Machine::new();
    let recover =
        |flags: &[&str]| machine.command(&[&["recover", "d2/disk", "d1"], flags].concat());
    let listing = || shell(&machine, "find d1 d2 -printf '%p %s %T@\\n' | sort");
    assert!(fails(&mut recover(&["--yes"])).contains("check the paths"));
    let server = machine.start(&["d1", "d2"]);
    succeeds(&mut machine.command(&["user", "create", "alice", "--member", "d1"]));
    succeeds(&mut machine.command(&["cluster", "snapshot", "save", "backup", "--member", "d1"]));
    assert!(succeeds(&mut recover(&["--yes"])).contains("the cluster is running"));
    server.stop();
    let before = listing();
    assert!(succeeds(&mut recover(&["--yes"])).contains("No recovery is needed"));
    assert_eq!(listing(), before);

    shell(&machine, "rm -rf d?/node d?/disk/node-copy");
    let before = listing();
    assert!(succeeds(&mut recover(&["--backup", "backup", "--dry-run"])).contains("MAY BE LOST"));
    assert!(fails(&mut recover(&["--backup", "backup"])).contains("--yes"));
    assert_eq!(listing(), before);
    assert!(succeeds(&mut recover(&["--backup", "backup", "--yes"])).contains("confirm-restore"));
    assert!(succeeds(&mut recover(&["--yes"])).contains("No recovery is needed"));
    let _server = machine.start(&["d1", "d2"]);
    assert!(succeeds(&mut machine.command(&["user", "ls", "--member", "d1"])).contains("alice"));
}

#[test]
fn o2_a_replica_that_returns_after_a_recovery_is_reported_until_the_redo() {
    let machine = Machine::new();
    let command = |line: &str| machine.command(&line.split(' ').collect::<Vec<_>>());
    let is_reported = || {
        let mut status = Process::spawn(&mut command("status --member d1"));
        status.wait();
        status.stdout().contains("--from-generation 0")
    };
    let marks = || shell(&machine, "find d1 d2 -name 'ashlar.returned-*'");
    let server = machine.start(&["d1", "d2"]);
    succeeds(&mut command("cluster snapshot save backup --member d1"));
    server.stop();
    shell(&machine, "mv d1/node unmounted; rm -rf d2/node d?/disk/node-copy");
    let plan = succeeds(&mut command("recover d1 d2 --backup backup --dry-run"));
    assert!(plan.contains("Not examined: node directory") && plan.contains("d1/node"), "{plan}");
    succeeds(&mut command("recover d1 d2 --backup backup --yes"));
    machine.start(&["d1", "d2"]).stop();
    assert_eq!(marks(), "");

    // The recovery has recreated `d1/node`, so the replica returns on the other disk.
    shell(&machine, "mv -T unmounted d2/node");
    for _ in 0..2 {
        let server = machine.start(&["d1", "d2"]);
        assert!(eventually(is_reported));
        server.stop();
    }
    let plan = succeeds(&mut command("recover d1 d2 --from-generation 0 --yes"));
    assert!(!plan.contains("Not examined"), "{plan}");
    machine.start(&["d1", "d2"]).stop();
    assert_eq!(marks(), "");
}

#[test]
fn root_leaves_the_files_to_the_service_user() {
    if !rustix::process::geteuid().is_root() {
        return eprintln!("skipped: only root can act as another user");
    }
    let machine = Machine::new();
    // The build directory may be private.
    shell(&machine, concat!("cp '", env!("CARGO_BIN_EXE_ashlar"), "' ashlar"));
    shell(&machine, &format!("chmod 755 . ashlar; mkdir d; chown {SERVICE_USER} d"));
    let service = || {
        let mut command = Command::new(machine.path("ashlar"));
        command
            .args(machine.server(&["d", "--no-bootstrap"]).get_args())
            .current_dir(machine.path(""));
        command.uid(SERVICE_USER).gid(SERVICE_USER);
        command
    };
    let as_root = |line: &str| {
        succeeds(&mut machine.command(&line.split(' ').collect::<Vec<_>>()));
        assert_eq!(
            shell(&machine, "find d -ignore_readdir_race -user 0 ! -name notes"),
            "",
            "{line}"
        );
    };
    as_root(&format!("server d --init --internal-listen {}", machine.internal));
    let server = Process::spawn(&mut service()).ready();
    as_root("cluster snapshot save backup --member d");
    server.stop();

    shell(&machine, "mv d/node keys");
    as_root("cluster snapshot adopt node-1 backup --keys keys --member d");
    as_root("cluster snapshot restore backup --member d");
    Process::spawn(&mut service()).ready().stop();
    shell(&machine, "rm -r d/node; touch d/disk/notes");
    as_root("recover d --backup backup --yes");
    assert_eq!(shell(&machine, "find d -user 0"), "d/disk/notes\n");
    Process::spawn(&mut service()).ready().stop();

    shell(&machine, "chown -R 0 d/node");
    let error = fails(&mut service());
    assert!(
        error.contains("d/node is owned by user 0") && !error.contains("no node identity"),
        "{error}"
    );
}
