//! Long reads that the receiver verifies.

use super::fleet::{Fleet, extent};
use super::*;
use ashlar_wire::shard::{BLOCK_CRCS_HEADER, format_block_crcs};

fn block_crcs(content: &[u8]) -> HeaderValue {
    let blocks = content.chunks(ashlar_types::BLOCK_BYTES as usize);
    format_block_crcs(&blocks.map(crc32c::crc32c).collect::<Vec<_>>())
}

fn get_from(path: ShardPath, offset: usize) -> http::request::Builder {
    Request::get(path.to_string()).header("range", format!("bytes={offset}-"))
}

/// Repeated reads move the shard into the page cache.
#[tokio::test]
async fn cold_and_cached_shards_arrive_with_checksums_if_the_range_has_whole_blocks() {
    let (fixture, content) = (start().await, bytes(4 * CELL + 77));
    fixture.put(1, content.clone()).await;
    for offset in [CELL, CELL + 1].repeat(20) {
        let request = get_from(fixture.path(1), offset).header(BLOCK_CRCS_HEADER, "1");
        let response = fixture.send(request.body(Body::empty()).unwrap()).await;
        let expected = (offset == CELL).then(|| block_crcs(&content[offset..]));
        assert_eq!(response.headers().get(BLOCK_CRCS_HEADER), expected.as_ref());
        assert!(response.into_body().collect().await.unwrap().to_bytes() == content[offset..]);
    }
}

#[tokio::test]
async fn d5_damaged_bytes_go_only_to_a_receiver_that_gets_the_stored_checksums() {
    let (fleet, slot) = (Fleet::start(Profile::RS_2_1, 3).await, Slot(0));
    fleet.put_extent(1, 2 * CELL).await;
    fleet.rot_unseen(0, 1, slot, CELL + 5);
    let stored = block_crcs(&Fleet::cells(Profile::RS_2_1, 1, 2 * CELL)[0]);
    let path = ShardPath { disk: fleet.disks[0], extent: extent(1), slot };
    let send = async |request: http::request::Builder| {
        fleet.nodes[0].router().oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
    };
    let unverified = send(get_from(path, 0).header(BLOCK_CRCS_HEADER, "1")).await;
    assert_eq!(unverified.headers()[BLOCK_CRCS_HEADER], stored);
    assert_ne!(block_crcs(&unverified.into_body().collect().await.unwrap().to_bytes()), stored);

    assert_eq!(refusal(&send(get_from(path, CELL)).await), Some(ShardRefusal::Corrupt));
    assert_eq!(fleet.store(path.disk).damaged_shards().len(), 1);
    assert!(send(get_from(path, 0)).await.into_body().collect().await.is_err());
    fleet.stop().await;
}
