//! Starting, joining, restarting and stopping.

use crate::support::{Machine, fails, succeeds};

fn assert_no_warning(log: &str) {
    assert!(!log.contains("WARN") && !log.contains("ERROR"), "{log}");
}

#[test]
fn a_single_node_starts_restarts_and_stops_without_a_warning() {
    let machine = Machine::new();
    assert_no_warning(&machine.start(&["d"]).stop());
    let node = machine.start(&["d"]);
    assert!(machine.health().contains(r#""ready":true"#));
    assert!(succeeds(&mut machine.command(&["node", "ls", "--member", "d"])).contains("node-1"));
    assert!(fails(&mut machine.server(&["d"])).contains("in use by another process"));
    assert_no_warning(&node.stop());
}

mod deep {
    use super::*;
    use crate::support::Process;

    #[test]
    fn a_cluster_logs_no_warning_and_names_the_nodes_that_it_waits_for() {
        let [a, b, c] = [(); 3].map(|()| Machine::new());
        let mut nodes = [a.start(&["d"]), b.join(&a), c.join(&a)];
        nodes[0].wait_until(|_| {
            let json = succeeds(&mut a.command(&["range", "ls", "--json", "--member", "d"]));
            let ranges: Vec<serde_json::Value> = serde_json::from_str(&json).unwrap();
            ranges.iter().all(|range| range["voters"].as_array().unwrap().len() == 3)
        });
        let mut log = nodes.map(Process::stop).concat();

        let start = |machine: &Machine| Process::spawn(&mut machine.server(&["d"]));
        let mut first = start(&a);
        let parts = ["cannot reach metadata nodes", &b.internal, &c.internal];
        first.wait_until(|_| parts.iter().all(|part| a.health().contains(part)));
        let nodes = [first, start(&b), start(&c)].map(Process::ready);
        assert!(!a.health().contains("cannot reach"));
        log += &nodes.map(Process::stop).concat();
        assert_no_warning(&log);
    }
}
