//! A node on a copy of the release's data directory. Its network is in memory, so the stored ports need not be free.

use ashlar::config::NodeConfig;
use ashlar::node::RunningNode;
use ashlar::operator::Member;
use ashlar_host::{Host, MemoryNetwork};
use ashlar_sign::{Credentials, Head, Signer, sha256};
use http_body_util::BodyExt as _;
use hyper::Response;
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const START_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Fixture {
    pub(crate) host: Host,
    pub(crate) config: NodeConfig,
    dir: TempDir,
}

impl Fixture {
    pub(crate) fn unpack() -> Self {
        let dir = tempfile::tempdir().unwrap();
        unpack_into("0.1.0", dir.path());
        let host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 20)));
        let file = dir.path().join("node.toml");
        let mut config = NodeConfig::load(&host.disk, &file).unwrap();
        // A listener in memory does not report the address that it was bound to.
        config.internal.advertise = Some(config.internal.listen.clone());
        for path in config.data.disks.iter_mut().chain([&mut config.dir]) {
            *path = dir.path().join(&path);
        }
        host.disk.replace(&file, toml::to_string(&config).unwrap().as_bytes()).unwrap();
        Self { host, config, dir }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) async fn start(&self) -> RunningNode {
        let node = RunningNode::start(self.host.clone(), self.config.clone()).await.unwrap();
        let ready = self.host.clock.timeout(START_TIMEOUT, node.ready()).await;
        ready.unwrap_or_else(|_| panic!("not ready: {:?}", node.not_ready())).unwrap();
        node
    }

    pub(crate) fn member(&self) -> Member {
        Member::of(&self.host, &self.path("node.toml")).unwrap()
    }

    /// Sends an S3 request that must succeed.
    pub(crate) async fn s3(
        &self,
        method: &str,
        path: &str,
        query: &[(&str, &str)],
        body: &str,
    ) -> Response<Bytes> {
        let response = self.try_s3(method, path, query, body).await;
        assert!(response.status().is_success(), "{method} {path} {query:?}: {response:?}");
        response
    }

    pub(crate) async fn try_s3(
        &self,
        method: &str,
        path: &str,
        query: &[(&str, &str)],
        body: &str,
    ) -> Response<Bytes> {
        Request::new(method, path, query).send(&self.host, &self.config.s3.listen, body).await
    }

    /// Sends an HTTP request that must succeed.
    pub(crate) async fn http(
        &self,
        address: &str,
        method: &str,
        target: &str,
        body: &str,
    ) -> Response<Bytes> {
        let response = send(&self.host, address, method, target, &[("host", address)], body).await;
        assert!(response.status().is_success(), "{method} {target}: {response:?}");
        response
    }
}

pub(super) fn unpack_into(release: &str, dir: &Path) {
    let archive =
        format!("{}/tests/binary/release/{release}/data.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let unpacked = Command::new("tar").args(["-xzf", &archive]).current_dir(dir).status();
    assert!(unpacked.unwrap().success());
}

#[derive(Deserialize)]
struct Exchange {
    #[serde(flatten)]
    request: Request,
    status: u16,
    sha256: Option<String>,
    #[serde(default)]
    response_headers: BTreeMap<String, String>,
}

/// Sends the request of each JSON line, and expects the response that the release gave.
pub(super) async fn assert_replays(exchanges: &str, address: &str) {
    for line in exchanges.lines() {
        let expected: Exchange = serde_json::from_str(line).unwrap();
        let response = expected.request.send(&Host::real(), address, "").await;
        assert_eq!(response.status(), expected.status, "{line}: {response:?}");
        assert!(expected.sha256.is_none_or(|hash| hash == sha256(response.body())), "{line}");
        for (name, value) in &expected.response_headers {
            assert_eq!(response.headers()[name], value, "{name} of {line}");
        }
    }
}

/// An S3 request.
#[derive(Deserialize)]
pub(super) struct Request {
    method: String,
    path: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    key: (String, String),
}

impl Request {
    /// A request with the fixtures' root key.
    pub(super) fn new(method: &str, path: &str, query: &[(&str, &str)]) -> Self {
        Self {
            method: method.into(),
            path: path.into(),
            query: query.iter().map(|&(name, value)| (name.into(), value.into())).collect(),
            headers: BTreeMap::new(),
            key: ("fixture".into(), "fixture-secret".into()),
        }
    }

    pub(super) async fn send(&self, host: &Host, address: &str, body: &str) -> Response<Bytes> {
        let Self { method, path, query, headers, key } = self;
        let (access_key, secret_key) = key.clone();
        let credentials = Credentials { access_key, secret_key, region: "us-east-1".into() };
        let now = jiff::Timestamp::from_millisecond(host.clock.wall_ms().cast_signed()).unwrap();
        let date = now.strftime("%Y%m%dT%H%M%SZ").to_string();
        let headers = [vec![("host", address)], pairs(headers)].concat();
        let head = Head { method, path, headers: &headers, payload: "UNSIGNED-PAYLOAD" };
        let query = Signer::new(&credentials, &date).presign(&head, &pairs(query), 600);
        send(host, address, method, &format!("{path}?{query}"), &headers, body).await
    }
}

fn pairs(map: &BTreeMap<String, String>) -> Vec<(&str, &str)> {
    map.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

async fn send(
    host: &Host,
    address: &str,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Response<Bytes> {
    let stream = TokioIo::new(host.network.connect(address).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    let mut request = hyper::Request::builder().method(method).uri(target);
    for &(name, value) in headers {
        request = request.header(name, value);
    }
    let exchange = async move {
        let response = sender.send_request(request.body(body.to_owned()).unwrap()).await;
        let (parts, body) = response.unwrap().into_parts();
        Response::from_parts(parts, body.collect().await.unwrap().to_bytes())
    };
    let (response, _closed) = tokio::join!(exchange, connection);
    response
}
