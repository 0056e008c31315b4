//! S5: a stream holds memory in proportion to its speed. In memory, under paused time.

use super::slow_clients::{send_head, send_slowly};
use super::support::{Call, Form, call};
use super::{Client, Fake, client_of, config, talk};
use crate::admission::{Admission, STREAM_BYTES_MAX};
use crate::{Gateway, GatewayConfig, serve};
use ashlar_host::{Connection, Disk as _, Host, LocalTasks, MemoryNetwork, SimDisk, TaskKind};
use md5::Digest as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

pub(crate) const SPOOL_DIR: &str = "/node";
const MIB: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn host_with_disk(capacity: u64) -> Host {
    let disk = SimDisk::new();
    disk.create_dir_all(SPOOL_DIR.as_ref()).unwrap();
    disk.set_capacity(Some(capacity));
    let host = Host { tasks: Arc::new(LocalTasks), ..Host::real() };
    host.with_disk(Arc::new(disk)).with_network(Arc::new(MemoryNetwork::new(8192)))
}

struct Setup {
    host: Host,
    cluster: Fake,
    client: Client,
    admission: Arc<Admission>,
}

async fn start(memory_bytes: u64, disk_bytes: u64) -> Setup {
    let (host, cluster) = (host_with_disk(disk_bytes), Fake::default());
    let config = GatewayConfig { memory_bytes, ..config() };
    let gateway = Gateway::build(&host, cluster.clone(), config, Some(SPOOL_DIR.as_ref()));
    let (client, admission) = (client_of(gateway.service.clone()), Arc::clone(&gateway.admission));
    client.send(call("PUT", "/bkt")).await.is(200);
    let serving = serve(host.clone(), host.network.listen("s3").await.unwrap(), None, gateway);
    drop(host.tasks.spawn(TaskKind::Background("port"), Box::pin(serving)));
    Setup { host, cluster, client, admission }
}

fn put(length: usize) -> Call {
    let mut body = (0..=250).collect::<Vec<u8>>().repeat(length / 251 + 1);
    body.truncate(length);
    call("PUT", "/bkt/k").form(Form::Unsigned).body(body)
}

async fn expect_ok(stream: &mut Box<dyn Connection>) {
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 200");
}

impl Setup {
    async fn serves_small_requests_at_once(&self) {
        let started = self.host.clock.now();
        self.client.put("small", "0123456789").await.is(200);
        expect_ok(&mut send_head(&self.host, &call("GET", "/bkt/small")).await).await;
        assert_eq!(self.host.clock.now(), started);
    }

    async fn has_stored(&self, put: &Call, stream: &mut Box<dyn Connection>) {
        let head = talk(stream, "", "\r\n\r\n").await;
        assert!(head.contains(&hex::encode(md5::Md5::digest(&put.body))), "{head}");
        assert!(self.client.get("/bkt/k").await.is(200).body == put.body);
    }
}

#[tokio::test(start_paused = true)]
async fn five_thousand_slow_downloads_fit_the_default_budget() {
    let setup = start(config().memory_bytes, 1 << 40).await;
    setup.client.send(put(5 * MIB)).await.is(200);
    let mut streams = Vec::new();
    for _ in 0..5000 {
        let mut stream = send_head(&setup.host, &call("GET", "/bkt/k")).await;
        expect_ok(&mut stream).await;
        streams.push(stream);
    }
    setup.serves_small_requests_at_once().await;
    setup.host.clock.sleep(4 * SECOND).await;
    let fetched = setup.cluster.state().bytes_read;
    assert!(fetched < 5000 * 18 * 1024, "{fetched} bytes are queued");
    for stream in &mut streams {
        stream.read_exact(&mut vec![0; 20_000]).await.unwrap();
    }
    assert_eq!(setup.client.get("/bkt/k").await.is(200).body.len(), 5 * MIB);
}

#[tokio::test(start_paused = true)]
async fn five_thousand_slow_uploads_fit_the_default_budget() {
    let setup = start(config().memory_bytes, 1 << 40).await;
    let (put, mut streams) = (put(40_000), Vec::new());
    for _ in 0..5000 {
        let mut stream = send_head(&setup.host, &put).await;
        stream.write_all(&put.body[..4000]).await.unwrap();
        streams.push(stream);
    }
    setup.serves_small_requests_at_once().await;
    setup.host.clock.sleep(3 * SECOND).await;
    assert_eq!(setup.admission.used_bytes(), 0);
    for stream in streams.iter_mut().step_by(50) {
        stream.write_all(&put.body[4000..]).await.unwrap();
        setup.has_stored(&put, stream).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_download_whose_first_bytes_are_unreadable_gets_an_error_response() {
    let Setup { cluster, client, .. } = start(config().memory_bytes, 1 << 40).await;
    client.send(put(MIB)).await.is(200);
    let extent = Box::new(cluster.state().objects.values().next().unwrap().1.extents[0].clone());
    cluster.state().read_failure = Some(ashlar_client::Failure::Lost { extent, readable: 3 });
    client.send(call("HEAD", "/bkt/k").header("range", "bytes=0-")).await.is(206);
    client.send(call("GET", "/bkt/k").header("if-none-match", "*")).await.is(304);
    client.get("/bkt/k").await.is_error(500, "InternalError");
    assert_eq!(client.get("/bkt/k").await.is(200).body.len(), MIB);
}

#[tokio::test(start_paused = true)]
async fn the_memory_of_a_download_follows_its_speed() {
    let Setup { host, client, admission, .. } = start(config().memory_bytes, 1 << 40).await;
    client.send(put(16 * MIB)).await.is(200);
    let mut stream = send_head(&host, &call("GET", "/bkt/k")).await;
    for _ in 0..2 {
        stream.read_exact(&mut vec![0; 3 * MIB]).await.unwrap();
        assert_eq!(admission.used_bytes(), STREAM_BYTES_MAX);
        for _ in 0..10 {
            host.clock.sleep(SECOND).await;
            stream.read_exact(&mut vec![0; 64 << 10]).await.unwrap();
        }
        assert!(admission.used_bytes() <= 128 << 10, "{}", admission.used_bytes());
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_upload_is_written_in_batches_until_it_speeds_up() {
    let setup = start(16 << 20, 1 << 40).await;
    let put = put(18 * MIB);
    let mut stream = send_head(&setup.host, &put).await;
    send_slowly(&setup.host, &mut stream, &put.body[..9 * MIB], 300_001, SECOND).await;
    assert_eq!(setup.admission.used_bytes(), 0);
    stream.write_all(&put.body[9 * MIB..]).await.unwrap();
    setup.has_stored(&put, &mut stream).await;
    let batches = setup.cluster.state().batches.clone();
    assert!(matches!(batches[..], [Some(bytes), None] if bytes >> 20 == 8), "{batches:?}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_upload_continues_in_memory_when_the_spool_is_full() {
    for disk_bytes in [0, (2 << 30) + (1 << 20)] {
        let setup = start(16 << 20, disk_bytes).await;
        let put = put(4 * MIB);
        let mut stream = send_head(&setup.host, &put).await;
        send_slowly(&setup.host, &mut stream, &put.body, 300_001, SECOND).await;
        setup.has_stored(&put, &mut stream).await;
        assert_eq!(setup.cluster.state().batches, [None]);
    }
}
