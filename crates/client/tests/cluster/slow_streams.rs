//! Readers and writers that release their memory in the middle of an object.

use super::*;
use ashlar_client::ReadAhead;

#[tokio::test(start_paused = true)]
async fn a_suspended_writer_holds_no_memory_and_loses_no_bytes() {
    // Enough memory for one writer.
    let cluster = FakeCluster::start_in_memory_as(|config| config.memory_bytes = 5 << 20).await;
    let all = content_of(5 * MIB);
    for (length, pause_at) in
        [(5 * MIB, 0), (5 * MIB, 1000), (5 * MIB, 3 * MIB + 9), (2 * MIB, MIB + 9)]
    {
        let bytes = all.slice(..length);
        let mut writer = cluster.client.writer(BUCKET, Some(length as u64)).await.unwrap();
        writer.write(bytes.slice(..pause_at)).await.unwrap();
        let unstored = writer.suspend().await.unwrap().concat();
        let stored = pause_at - unstored.len();
        assert!(unstored == bytes[stored..pause_at]);
        drop(cluster.client.writer(BUCKET, Some(1 << 30)).await.unwrap());

        writer.resume(Some(100_001)).await.unwrap();
        writer.write(bytes.slice(stored..stored + 100_001)).await.unwrap();
        assert!(writer.suspend().await.unwrap().is_empty());
        writer.resume(None).await.unwrap();
        writer.write(bytes.slice(stored + 100_001..)).await.unwrap();
        let (content, _ticket) = writer.finish().await.unwrap();
        assert!(read(&cluster, &content, 0, length).await.unwrap() == bytes, "{pause_at}");
    }
}

async fn read_with_releases(cluster: &FakeCluster, content: &Content) -> Result<Vec<u8>, Failure> {
    let (client, mut bytes) = (&cluster.client, Vec::new());
    let mut reader =
        client.object_reader(client.open_read(), the_key(), pieces(content), 0, content.length());
    let sizes = [ReadAhead::Full, ReadAhead::Bytes(1 << 16), ReadAhead::Bytes(5000)];
    for (step, ahead) in sizes.into_iter().cycle().enumerate() {
        let Some(frame) = reader.next(ahead).await? else { break };
        bytes.extend_from_slice(&frame);
        if step % 2 == 0 {
            reader.release();
        }
    }
    Ok(bytes)
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_releases_its_buffers_returns_and_verifies_every_byte() {
    let cluster = FakeCluster::start_in_memory().await;
    let bytes = content_of(MIB + 70_000);
    let (mut content, _ticket) = write(&cluster, &bytes).await.unwrap();
    content.extents.push(content.extents[0].clone());
    assert!(read_with_releases(&cluster, &content).await.unwrap() == bytes.repeat(2));
    content.extents[1].crc64 ^= 1;
    assert!(matches!(read_with_releases(&cluster, &content).await, Err(Failure::Corrupt { .. })));
}
