//! The release's configuration keys, HTTP routes, RPCs and metrics still exist.

use super::fixture::Fixture;
use super::pins::assert_kept;
use ashlar::config::NodeConfig;
use ashlar_host::{Disk, RealDisk};
use std::path::Path;

const HISTORY_SERIES: [&str; 8] = [
    "ashlar_client_decoded_cells_total",
    "ashlar_client_hedged_reads_total",
    "ashlar_raft_proposals_total",
    "ashlar_s3_requests_total",
    "ashlar_shard_bytes_total",
    "ashlar_store_syncs_total",
    "ashlar_store_written_bytes_total",
    "ashlar_wal_syncs_total",
];

/// The release rejects unknown keys, so a downgrade also requires that new keys are not written at their defaults.
#[test]
fn configuration_keys_survive_a_round_trip() {
    for text in [
        include_str!("0.1.0/config.toml"),
        include_str!("ff765750/config.toml"),
        include_str!("6d50f151/config.toml"),
    ] {
        let config: NodeConfig = toml::from_str(text).unwrap();
        assert_eq!(toml::Table::try_from(&config).unwrap(), text.parse().unwrap());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_routes_answer_with_their_fields() {
    let fixture = Fixture::unpack();
    let node = fixture.start().await;
    let get = async |target: &str| {
        let response = fixture.http(&fixture.config.admin.listen, "GET", target, "").await;
        String::from_utf8(response.body().to_vec()).unwrap()
    };
    let check_fields = async |target: &str, fields: &[&str]| {
        let json: serde_json::Value = serde_json::from_str(&get(target).await).unwrap();
        for field in fields {
            assert!(json.pointer(&format!("/{field}")).is_some(), "{target} lacks {field}: {json}");
        }
    };
    assert_eq!(get("/health/live").await, "live\n");
    fixture.s3("GET", "/", &[], "").await;
    assert!(get("/metrics").await.contains("# TYPE ashlar_s3_requests_total counter"));
    for target in ["/health/ready", "/health/serves"] {
        check_fields(target, &["ready", "reasons", "remarks"]).await;
    }
    check_fields("/api/v1/node", &["cluster", "node", "name", "zone", "roles", "incarnation"])
        .await;
    check_fields("/api/v1/events?limit=1", &["0/at_ms", "0/kind", "0/text"]).await;
    for series in HISTORY_SERIES {
        check_fields(&format!("/api/v1/history?series={series}"), &["series", "points"]).await;
    }
    node.stop().await;
}

#[test]
fn internal_routes_and_rpcs_exist() {
    assert_eq!(ashlar_wire::shard::SHARD_ROUTE, "/shard/v1/{disk}/{extent}/{slot}");
    let (mut package, mut service, mut rpcs) = ("", "", Vec::new());
    for line in include_str!("../../../../wire/proto/ashlar.proto").lines() {
        match line.trim_matches([' ', ';', '{']).split_once(' ') {
            Some(("package", name)) => package = name,
            Some(("service", name)) => service = name,
            Some(("rpc", signature)) => rpcs.push(format!("{package}.{service}/{signature}")),
            _ => {}
        }
    }
    assert_kept(
        "rpcs.txt",
        &[
            include_str!("0.1.0/rpcs.txt"),
            include_str!("ff765750/rpcs.txt"),
            include_str!("6d50f151/rpcs.txt"),
        ],
        &rpcs.into_iter().collect(),
    );
}

/// Many metrics appear only after a fault, so this searches the source for the calls that record them.
#[test]
fn metrics_keep_their_names_and_types() {
    let mut source = source_under(Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap());
    source.retain(|character| !character.is_whitespace() && character != '!');
    let calls: Vec<_> = source.split("(\"ashlar_").collect();
    for line in include_str!("0.1.0/metrics.txt").lines() {
        let (kind, name) = line.split_once(" ashlar_").unwrap();
        let is_recorded = calls.windows(2).any(|call| {
            call[0].strip_suffix(kind).is_some_and(|before| !before.ends_with("describe_"))
                && call[1].split('"').next() == Some(name)
        });
        assert!(is_recorded, "the {line} is no longer recorded");
    }
}

/// The reference tests check that the described metrics are the recorded ones.
#[test]
fn metrics_keep_their_labels() {
    let lines = ashlar_admin::metric_help().flat_map(|metric| {
        let name = format!("{} {}", metric.kind, metric.name);
        let labels = metric.labels.split([',', ' ']).filter(|label| !label.is_empty());
        labels.map(|label| format!("{name}: {label}")).chain([name.clone()]).collect::<Vec<_>>()
    });
    assert_kept(
        "metrics.txt",
        &[include_str!("ff765750/metrics.txt"), include_str!("6d50f151/metrics.txt")],
        &lines.collect(),
    );
}

/// The Rust source under `path`, without tests.
fn source_under(path: &Path) -> String {
    if path.file_stem().is_some_and(|name| name == "tests") {
        return String::new();
    }
    if path.is_dir() {
        let names = RealDisk.list(path).unwrap();
        return names.iter().map(|name| source_under(&path.join(name))).collect();
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return String::new();
    }
    let text = String::from_utf8(<dyn Disk>::read(&RealDisk, path).unwrap()).unwrap();
    text.split("\nmod tests {").next().unwrap().to_owned()
}
