//! Runs the commands against a real node and lists the fields of their JSON output.

use crate::support::{Machine, Process, eventually, succeeds};
use ashlar::demo::{self, DemoWish};
use ashlar_host::Host;
use ashlar_load::{Call, Client, Content, Credentials, Payload};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;

const ACCESS_KEY: &str = "pinned-access-key";
const SECRET_KEY: &str = "pinned-secret-key";
/// Whether these are null or empty depends on timing, so only their names are recorded.
const VOLATILE: &[&str] = &[
    "verified.age_ms",
    "verified.oldest",
    "verified.unknown",
    "verified.silent",
    ".closed",
    ".remarks",
    ".ranges_behind",
    ".margin",
    ".unit",
    ".seconds_left",
    ".held_up",
    ".leader",
    ".free_bytes",
    "[].shards",
    ".shard_bytes",
    ".damaged_shards",
    "[].directory",
    "nodes[].release",
    "nodes[].root",
    "nodes[].ranges",
    ".refusals",
];

struct Recorder {
    machine: Machine,
    fields: BTreeSet<String>,
}

/// Lines of the form `COMMAND PATH` and `COMMAND PATH: TYPE`.
pub(super) fn fields() -> BTreeSet<String> {
    let mut recorder = Recorder { machine: Machine::new(), fields: BTreeSet::new() };
    let mut server = recorder.machine.server(&["d1", "d2"]);
    server.env("ASHLAR_ROOT_ACCESS_KEY", ACCESS_KEY).env("ASHLAR_ROOT_SECRET_KEY", SECRET_KEY);
    let node = Process::spawn(&mut server).ready();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        recorder.put_object().await;
        recorder.demo().await;
    });
    recorder.reports_and_settings();
    recorder.identities_and_keys();
    recorder.bucket_features();
    recorder.disks();
    recorder.membership();
    node.stop();
    fs::rename(recorder.machine.path("d1/node"), recorder.machine.path("keys")).unwrap();
    recorder.run("cluster snapshot adopt", &["node-1", "backup", "--keys", "keys"]);
    recorder.run("cluster snapshot restore", &["backup"]);
    recorder.fields
}

fn client(address: &str) -> Client {
    let [access_key, secret_key, region] = [ACCESS_KEY, SECRET_KEY, "us-east-1"].map(str::to_owned);
    Client::new(&[format!("http://{address}")], Credentials { access_key, secret_key, region })
}

impl Recorder {
    async fn put_object(&self) {
        let s3 = client(&self.machine.s3);
        s3.create_bucket("photos").await.unwrap();
        let payload = Payload::Content(Content::of_key("a", 0, 300_000));
        s3.expect(Call::new("PUT".parse().unwrap(), "photos", "a").payload(payload)).await.unwrap();
    }

    async fn demo(&mut self) {
        let (dir, engine) = (self.machine.path("demo"), "fjall".to_owned());
        let wish = DemoWish { dir, port: 27900, processes: true, internal_tls: false, engine };
        demo::lay_out(&Host::real(), &wish).await.unwrap();
        self.run("demo ls", &["--dir", "demo"]);
    }

    fn reports_and_settings(&mut self) {
        self.run("job pause", &["scrub", "--for", "1h"]);
        self.run("job pause", &["rebalance"]);
        self.run("bucket profile", &["photos", "1+1"]);
        self.run("bucket profile", &["photos"]);
        self.run("bucket quota", &["photos", "10G"]);
        for command in [
            "node ls",
            "range ls",
            "bucket ls",
            "job ls",
            "meta verify",
            "meta versions",
            "cluster audit",
            "cluster durability",
        ] {
            self.run(command, &[]);
        }
        self.run("job resume", &["scrub"]);
        self.run("node can-stop", &["node-1"]);
        self.run("node drain", &["node-1", "--dry-run"]);
        self.run("node remove", &["node-1", "--dry-run"]);
        self.run("cluster snapshot save", &["backup"]);
        self.run("cluster snapshot verify", &["backup"]);
        self.run("range split", &["--bucket", "photos", "--key", "m"]);
    }

    fn identities_and_keys(&mut self) {
        let policy = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}"#;
        let rules = r#"{"Rules": [{"ID": "all", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}"#;
        fs::write(self.machine.path("policy.json"), policy).unwrap();
        fs::write(self.machine.path("rules.json"), rules).unwrap();
        for (command, args) in [
            ("account create", "tenant"),
            ("account limit", "tenant --requests 10"),
            ("account quota", "tenant"),
            ("account ls", ""),
            ("policy put", "all policy.json"),
            ("policy check", "policy.json"),
            ("policy ls", ""),
            ("policy show", "all"),
            ("user create", "alice --policy all"),
            ("user ls", ""),
            ("user show", "alice"),
            ("key create", "alice --expires 1d"),
            ("key ls", "alice"),
            ("policy explain", "--user alice s3:GetObject arn:aws:s3:::photos/a"),
            ("master-key export", "master.key"),
            ("master-key status", ""),
            ("master-key protection", ""),
            ("kms create", "named"),
            ("kms rotate", "named"),
            ("kms access", "named"),
            ("kms ls", ""),
            ("storage-class ls", ""),
            ("lifecycle dry-run", "photos --file rules.json --in-days 3"),
            ("node token", ""),
        ] {
            self.run(command, &args.split_whitespace().collect::<Vec<_>>());
        }
        // The nested fields depend on timing. `admin_api` pins them.
        let mut status = self.machine.command(&["status", "--json", "--member", "d1"]);
        let status: Value = serde_json::from_slice(&status.output().unwrap().stdout).unwrap();
        self.fields
            .extend(status.as_object().unwrap().keys().map(|name| format!("status $.{name}")));
    }

    /// Commands that need a second cluster print responses of the admin API, which `admin_api` pins.
    fn bucket_features(&mut self) {
        for (command, args) in [
            ("bucket feed", "photos --keep 1h"),
            ("bucket history", "photos --keep 1d"),
            ("bucket snapshot create", "photos first"),
            ("bucket snapshot ls", "photos"),
            ("find", "photos"),
            ("inventory ls", "photos"),
            ("target add", "hook http://127.0.0.1:1/"),
            ("target ls", ""),
            ("bucket transform", "photos small --target hook"),
            ("replication status", "photos"),
            ("site status", ""),
        ] {
            self.run(command, &args.split_whitespace().collect::<Vec<_>>());
        }
    }

    fn disks(&mut self) {
        let disks = self.run("disk ls", &[]);
        let (old, new) = (disks[0]["disk"].as_str().unwrap(), self.machine.path("d3"));
        fs::create_dir(&new).unwrap();
        let new = new.to_str().unwrap();
        for command in ["disk drain", "disk lose", "disk remove"] {
            self.run(command, &[old, "--dry-run"]);
        }
        self.run("disk undrain", &[old]);
        self.run("disk replace", &[old, new, "--dry-run"]);
        self.run("disk add", &["node-1", new, "--dry-run"]);
        self.run("disk add", &["node-1", new]);
    }

    /// The second node never starts, so the move stays visible.
    fn membership(&mut self) {
        let token = succeeds(&mut self.machine.command(&["token", "d1"]));
        fs::write(self.machine.path("token"), token).unwrap();
        let (seed, address) = (self.machine.internal.clone(), Machine::new().internal);
        self.run(
            "node join",
            &[&seed, "second", "--token-file", "token", "--internal-listen", &address],
        );
        self.run("range move", &["range-1", "--to", "second"]);
    }

    /// A refusal that prints JSON counts too. Others are retried: a new cluster rejects some commands until it has activated
    /// the latest metadata version.
    fn run(&mut self, name: &str, args: &[&str]) -> Value {
        let mut command = self.machine.command(&name.split(' ').collect::<Vec<_>>());
        command.args(args).arg("--json").env("ASHLAR_MEMBER", "d1");
        let (mut json, mut error) = (None, Vec::new());
        let answered = eventually(|| {
            let output = command.output().unwrap();
            assert_ne!(output.status.code(), Some(2), "usage error: {output:?}");
            (json, error) = (serde_json::from_slice(&output.stdout).ok(), output.stderr);
            json.is_some()
        });
        assert!(answered, "{name}: {}", String::from_utf8_lossy(&error));
        let json = json.unwrap();
        self.record(&format!("{name} $"), &json);
        json
    }

    fn record(&mut self, path: &str, value: &Value) {
        let kind = match value {
            _ if VOLATILE.iter().any(|name| path.ends_with(name)) => None,
            Value::Null => None,
            Value::Bool(_) => Some("boolean"),
            Value::Number(_) => Some("number"),
            Value::String(_) => Some("string"),
            Value::Array(items) => {
                items.iter().for_each(|item| self.record(&format!("{path}[]"), item));
                Some("array")
            }
            Value::Object(fields) => {
                for (name, field) in fields {
                    let is_data = name.parse::<i64>().is_ok() || name.contains('/');
                    self.record(&format!("{path}.{}", if is_data { "*" } else { name }), field);
                }
                Some("object")
            }
        };
        self.fields.insert(path.to_owned());
        self.fields.extend(kind.map(|kind| format!("{path}: {kind}")));
    }
}
