//! Runs the scale simulation at small sizes. It counts in virtual time, so the machine's load does not matter.

use std::process::Command;

#[test]
fn idle_nodes_keep_their_traffic_budget_and_report_a_lost_range_in_time() {
    let output = Command::new(env!("CARGO_BIN_EXE_ashlar-sim"))
        .args(["scale", "--nodes", "7,13", "--disks", "1", "--ranges", "1", "--seconds", "8"])
        .output()
        .expect("the simulation starts");
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}
