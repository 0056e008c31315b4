//! A node on a copy of the release's data directory. Its network is in memory, so the stored ports need not be free.

use ashlar::config::NodeConfig;
use ashlar::node::RunningNode;
use ashlar::operator::Member;
use ashlar_host::{Host, MemoryNetwork};
use ashlar_sign::{Credentials, Head, Signer};
use http_body_util::BodyExt as _;
use hyper::body::Bytes;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const ARCHIVE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/binary/release/0.1.0/data.tar.gz");
const START_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Fixture {
    pub(crate) host: Host,
    pub(crate) config: NodeConfig,
    dir: TempDir,
}

impl Fixture {
    pub(crate) fn unpack() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let unpacked = Command::new("tar").args(["-xzf", ARCHIVE]).current_dir(&dir).status();
        assert!(unpacked.unwrap().success());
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
        let credentials = Credentials {
            access_key: "fixture".into(),
            secret_key: "fixture-secret".into(),
            region: "us-east-1".into(),
        };
        let address = self.config.s3.listen.as_str();
        let date = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let head =
            Head { method, path, headers: &[("host", address)], payload: "UNSIGNED-PAYLOAD" };
        let query = Signer::new(&credentials, &date).presign(&head, query, 600);
        self.send(address, method, &format!("{path}?{query}"), body).await
    }

    /// Sends an HTTP request that must succeed.
    pub(crate) async fn http(
        &self,
        address: &str,
        method: &str,
        target: &str,
        body: &str,
    ) -> Response<Bytes> {
        let response = self.send(address, method, target, body).await;
        assert!(response.status().is_success(), "{method} {target}: {response:?}");
        response
    }

    async fn send(&self, address: &str, method: &str, target: &str, body: &str) -> Response<Bytes> {
        let stream = TokioIo::new(self.host.network.connect(address).await.unwrap());
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
        let request = Request::builder().method(method).uri(target).header("host", address);
        let exchange = async move {
            let response = sender.send_request(request.body(body.to_owned()).unwrap()).await;
            let (parts, body) = response.unwrap().into_parts();
            Response::from_parts(parts, body.collect().await.unwrap().to_bytes())
        };
        let (response, _closed) = tokio::join!(exchange, connection);
        response
    }
}
