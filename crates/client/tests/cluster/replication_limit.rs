//! The replication limit trades space for the number of disks that a read needs.

use crate::fake::{BUCKET, FakeCluster, Fault};
use crate::{content_of, read, write};

#[tokio::test(start_paused = true)]
async fn an_object_within_the_limit_is_read_from_one_disk() {
    const LENGTH: usize = 256 << 10;
    for (limit, disks, stored) in [(LENGTH - 1, 4, LENGTH * 3 / 2), (LENGTH, 1, LENGTH * 3)] {
        let (cluster, bytes) = (FakeCluster::start_in_memory().await, content_of(LENGTH));
        cluster.client.set_replication_limit(limit as u64);
        let (content, _ticket) = write(&cluster, &bytes).await.unwrap();
        assert_eq!(read(&cluster, &content, 0, LENGTH).await.unwrap(), bytes);
        let holders: Vec<_> = cluster.with(|shared| {
            assert_eq!(shared.gets.values().sum::<u64>(), disks);
            assert_eq!(shared.shards.values().map(bytes::Bytes::len).sum::<usize>(), stored);
            shared.shards.keys().map(|(disk, ..)| (*disk, Fault::Dead)).take(2).collect()
        });
        let wanted = cluster.client.wanted_profile(BUCKET, LENGTH as u64);
        assert_eq!(wanted, Some(content.extents[0].profile), "re-encoding leaves it alone");
        cluster.with(|shared| shared.faults.extend(holders));
        assert_eq!(read(&cluster, &content, 0, LENGTH).await.unwrap(), bytes);
    }
}
