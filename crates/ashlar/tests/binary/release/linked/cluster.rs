//! Runs the single-node clusters of the fixture.

use crate::release::fixture::{Request, unpack_into};
use crate::support::{Machine, Process, succeeds};
use ashlar_host::Host;
use serde_json::Value;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

pub(super) struct Clusters {
    pub(super) east: Cluster,
    pub(super) west: Cluster,
    pub(super) other: Cluster,
    _addresses: File,
}

impl Clusters {
    /// The clusters store each other's addresses, so this waits until no other test on the machine uses them.
    pub(super) fn unpack() -> Self {
        let lock = std::env::temp_dir().join("ashlar-6d50f151.lock");
        let lock = File::create_new(&lock).or_else(|_| File::open(&lock)).unwrap();
        lock.lock().unwrap();
        let all = tempfile::tempdir().unwrap();
        unpack_into("6d50f151", all.path());
        let [east, west, other] = [("east", 1), ("west", 2), ("other", 3)].map(|(name, number)| {
            let machine = Machine::new();
            fs::rename(all.path().join(name), machine.path("")).unwrap();
            Cluster { machine, number }
        });
        Self { east, west, other, _addresses: lock }
    }
}

pub(super) struct Cluster {
    machine: Machine,
    number: u8,
}

impl Cluster {
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.machine.path(name)
    }

    pub(super) fn s3_address(&self) -> String {
        format!("127.109.80.{}:21901", self.number)
    }

    pub(super) fn spawn(&self) -> Process {
        Process::spawn(&mut self.command("server --config node.toml"))
    }

    /// Runs a command that must succeed, and returns its output.
    pub(super) fn run(&self, line: &str) -> String {
        succeeds(&mut self.command(line))
    }

    pub(super) fn report(&self, line: &str) -> Value {
        serde_json::from_str(&succeeds(self.command(line).arg("--json"))).unwrap()
    }

    /// Sends a request without a body, which must succeed.
    pub(super) async fn s3(&self, method: &str, path: &str, query: &[(&str, &str)]) -> String {
        let request = Request::new(method, path, query);
        let response = request.send(&Host::real(), &self.s3_address(), "").await;
        assert!(response.status().is_success(), "{method} {path}: {response:?}");
        String::from_utf8(response.body().to_vec()).unwrap()
    }

    pub(super) async fn put(&self, path: &str) {
        let request = Request::new("PUT", path, &[]);
        let response = request.send(&Host::real(), &self.s3_address(), path).await;
        assert!(response.status().is_success(), "PUT {path}: {response:?}");
    }

    /// Each object of the fixture repeats its own path.
    pub(super) async fn check_object(&self, path: &str, size: usize) {
        let content = self.s3("GET", &format!("/{path}"), &[]).await;
        assert!(content.chars().eq(path.chars().cycle().take(size)), "{path} differs");
    }

    pub(super) fn check_consistency(&self) {
        self.run("meta verify");
        let audit = self.report("cluster audit");
        for kind in ["lost", "missing", "unknown"] {
            assert_eq!(audit["shards"][kind], 0, "{audit}");
        }
    }

    /// Removes the replicas and their copies. The archive stays.
    pub(super) fn remove_metadata(&self) {
        for name in ["d1/node/meta", "d1/disk/node-copy", "d2/disk/node-copy", "d3/disk/node-copy"]
        {
            if self.path(name).exists() {
                fs::remove_dir_all(self.path(name)).unwrap();
            }
        }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.machine.command(&line.split(' ').collect::<Vec<_>>());
        command.env("ASHLAR_MEMBER", "node.toml");
        command
    }
}
