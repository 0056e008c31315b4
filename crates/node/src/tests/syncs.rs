//! Whichever sync of a disk fails, no acknowledged shard is lost (D1), and the disk refuses writes
//! within a second, so that gateways write elsewhere.

use super::disks::{at, get, put};
use super::*;
use ashlar_host::{CutStyle, Disk, Fault, FaultyDisk, Operation, SimDisk, Trouble};
use std::io;
use std::path::Path;

const DIR: &str = "/disk";
/// The guaranteed time until writes go elsewhere.
const NOTICED_WITHIN: Duration = Duration::from_secs(1);

fn host(disk: &FaultyDisk) -> Host {
    Host::real().with_disk(Arc::new(disk.clone()))
}

async fn start_on(disk: &FaultyDisk) -> Option<Arc<DataNode>> {
    let node = DataNode::start(host(disk), config(vec![DIR.into()])).await.ok()?;
    node.set_map(some_map());
    Some(node)
}

/// Every tenth shard is large, to cover that write path too.
fn length_of(counter: u64) -> usize {
    if counter % 10 == 9 { 70_000 } else { 500 }
}

/// Writes shards until sync number `nth` has failed and the disk refuses writes. Returns the
/// acknowledged ones.
async fn work(node: &Arc<DataNode>, disk: &FaultyDisk, nth: u64) -> Vec<u64> {
    let (id, clock) = (node.disks()[0].id, &node.host.clock);
    let (mut acknowledged, mut failed_at) = (Vec::new(), None);
    for counter in 0.. {
        let answer = put(node, &at(id, counter), length_of(counter)).await;
        match refusal_or_ok(&answer) {
            None => acknowledged.push(counter),
            Some(ShardRefusal::NotWritable) => break,
            Some(refusal) => assert_eq!(refusal, ShardRefusal::Io, "sync {nth}"),
        }
        if disk.asked(Operation::Sync) > nth {
            let since = *failed_at.get_or_insert_with(|| clock.now());
            assert!(clock.now() - since < NOTICED_WITHIN, "sync {nth}: it still takes writes");
        }
    }
    acknowledged
}

fn refusal_or_ok(answer: &Response<Body>) -> Option<ShardRefusal> {
    (answer.status() != StatusCode::OK).then(|| refusal(answer).unwrap())
}

#[tokio::test]
async fn d1_a_failed_sync_at_each_of_the_first_200_loses_nothing_that_was_acknowledged() {
    let mut served = 0;
    for nth in 0..200 {
        let sim = SimDisk::new();
        sim.create_dir_all(Path::new(DIR)).unwrap();
        let disk = FaultyDisk::new(Arc::new(sim.boot()));
        disk.add(Fault::once(Operation::Sync, Trouble::Error(io::ErrorKind::Other), nth));
        let mut acknowledged = Vec::new();
        // If the format fails, the node does not start.
        let first = start_on(&disk).await;
        if let Some(node) = &first {
            served += 1;
            acknowledged = work(node, &disk, nth).await;
            let id = node.disks()[0].id;
            for &counter in &acknowledged {
                assert_eq!(
                    get(node, &at(id, counter)).await.status(),
                    StatusCode::OK,
                    "it reads on"
                );
            }
        }
        // what the kernel threw away with the failed sync is gone
        sim.cut(if nth % 2 == 0 { CutStyle::DropAll } else { CutStyle::Torn { seed: nth } });
        if let Some(node) = first {
            node.stop().await;
        }
        let node = start_on(&FaultyDisk::new(Arc::new(sim.boot()))).await;
        let node = node.expect("a disk that works again is served");
        let id = node.disks()[0].id;
        for counter in acknowledged {
            let answer = get(&node, &at(id, counter)).await;
            assert_eq!(answer.status(), StatusCode::OK, "sync {nth}: {counter} is lost");
            let content = answer.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(content, bytes(length_of(counter)), "sync {nth}: {counter}");
        }
        assert_eq!(put(&node, &at(id, 9_999), 10).await.status(), StatusCode::OK);
        node.stop().await;
    }
    assert!(served > 180, "{served}");
}

#[tokio::test]
async fn d1_a_large_shard_is_refused_if_its_disk_fails_while_it_arrives() {
    let sim = SimDisk::new();
    sim.create_dir_all(Path::new(DIR)).unwrap();
    let disk = FaultyDisk::new(Arc::new(sim.boot()));
    let node = start_on(&disk).await.unwrap();
    let (id, content) = (node.disks()[0].id, bytes(70_000));
    let request = Request::put(format!("{}?{}", at(id, 1), facts(content.len())))
        .header(CRC_HEADER, format_crc(crc32c::crc32c(&content)));
    let other_writer = node.clone();
    let body = stream::once(async move {
        disk.add(Fault::always(Operation::Sync, Trouble::Error(io::ErrorKind::Other)));
        assert_eq!(refusal(&put(&other_writer, &at(id, 2), 500).await), Some(ShardRefusal::Io));
        Ok::<_, io::Error>(content)
    });
    let request = request.body(Body::from_stream(body)).unwrap();
    let answer = node.router().oneshot(request).await.unwrap();
    assert_eq!(refusal(&answer), Some(ShardRefusal::NotWritable));
    node.stop().await;
}
