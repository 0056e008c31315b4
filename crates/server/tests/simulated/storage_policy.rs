//! Compression and device classes on three data nodes with two disks each.

use crate::cluster::{Cluster, GATEWAY, put, until};
use ashlar_api::Empty;
use ashlar_api::buckets::LIST_BUCKET_DETAILS;
use ashlar_api::devices::{SET_DEVICE_RULE, SET_DISK_CLASS, SetDeviceRule, SetDiskClass};
use ashlar_api::status::STATUS_DETAILS;
use ashlar_client::{Client, ContentName, ObjectWriter, ReadAhead};
use ashlar_host::{Fault, Operation, Random, SeededRandom, Trouble};
use ashlar_server::operator::Member;
use ashlar_types::devices::DeviceClass::{self, Hdd, Ssd};
use ashlar_types::layout::Encoding::{self, Incompressible, Plain, Zstd};
use ashlar_types::storage_policy::{Compression, PolicyOp};
use ashlar_types::*;
use ashlar_wire::Security;
use bytes::Bytes;

const MIB: usize = 1 << 20;

struct Fixture {
    cluster: Cluster,
    client: Client,
    member: Member,
    bucket: BucketId,
}

/// Random bytes of which only the bits of `mask` vary.
fn bytes(length: usize, mask: u8) -> Vec<u8> {
    let random = SeededRandom::new(length as u64);
    let words = std::iter::repeat_with(|| {
        (random.next_u64() & u64::from_le_bytes([mask; 8])).to_le_bytes()
    });
    let mut bytes = Vec::from_iter(words.take(length.div_ceil(8))).into_flattened();
    bytes.truncate(length);
    bytes
}

impl Fixture {
    async fn new() -> Self {
        let cluster = Cluster::start_configured(1, None, |config| {
            if !config.data.disks.is_empty() {
                config.data.disks.push("/second".into());
            }
        })
        .await;
        let address = cluster.machines[GATEWAY].config.address();
        let member = Member::at(&cluster.operator, &address, &Security::Plain);
        let (client, bucket) = (cluster.client().clone(), cluster.create_bucket("bucket").await);
        client.await_versions(STORAGE_POLICY_VERSIONS).await.unwrap();
        Self { cluster, client, member, bucket }
    }

    async fn compress(&self, setting: Compression) {
        let op = PolicyOp::SetCompression(self.bucket, Some(setting));
        self.client.root(RootOp::Policy(op)).await.unwrap();
        self.client.map_now().await.unwrap();
    }

    async fn writer(&self, length: usize) -> ObjectWriter {
        self.client.writer(self.bucket, Some(length as u64)).await.unwrap()
    }

    async fn put(&self, key: &str, content: &[u8]) {
        let mut writer = self.writer(content.len()).await;
        for piece in content.chunks(100_000) {
            writer.write(Bytes::copy_from_slice(piece)).await.unwrap();
        }
        self.commit(key, writer).await;
    }

    async fn commit(&self, key: &str, writer: ObjectWriter) {
        let (content, ticket) = writer.finish().await.unwrap();
        put(&self.client, &KeyPoint::new(self.bucket, key), content, Some(ticket)).await.unwrap();
    }

    async fn pieces(&self, key: &str) -> Vec<Piece> {
        let at = KeyPoint::new(self.bucket, key);
        let query = RangeQuery::Object { at: at.clone(), bucket_epoch: Epoch(1), span: Span::All };
        self.client.query(&at, query).await.unwrap().into_object().unwrap().pieces
    }

    async fn extents(&self, key: &str) -> Vec<Extent> {
        let extents = self.pieces(key).await.into_iter().filter_map(|piece| match piece {
            Piece::Extent { extent, .. } => Some(extent),
            Piece::Inline { .. } => None,
        });
        extents.collect()
    }

    async fn encodings(&self, key: &str) -> Vec<Encoding> {
        self.extents(key).await.iter().map(Extent::encoding).collect()
    }

    /// Reads with changing read-ahead.
    async fn read(&self, key: &str, from: usize, to: usize) -> Vec<u8> {
        let name =
            ContentName { at: KeyPoint::new(self.bucket, key), object: ObjectId(0), version: None };
        let (read, pieces) = (self.client.open_read(), self.pieces(key).await);
        let mut reader = self.client.object_reader(read, name, pieces, from as u64, to as u64);
        let mut content = Vec::new();
        for step in 0.. {
            let ahead = if step % 8 == 3 { ReadAhead::Bytes(5000) } else { ReadAhead::Full };
            let Some(piece) = reader.next(ahead).await.unwrap() else { break };
            content.extend_from_slice(&piece);
            if step % 8 == 3 {
                reader.release();
            }
        }
        content
    }

    async fn assert_has(&self, key: &str, content: &[u8]) {
        let (length, edge) = (content.len(), content.len().min(MIB / 2));
        for (from, to) in [(0, length), (edge - 1, length.min(edge + 1)), (length / 3, length - 1)]
        {
            assert!(self.read(key, from, to).await == content[from..to], "{key}: {from}..{to}");
        }
    }

    async fn saved_bytes(&self) -> u64 {
        self.member.api().call(&LIST_BUCKET_DETAILS, &Empty {}).await.unwrap()[0].saved_bytes
    }

    async fn set_class(&self, disk: DiskId, class: DeviceClass) -> Result<(), String> {
        let mut request = SetDiskClass::default();
        (request.disk, request.device) = (disk.to_string(), class.to_string());
        self.member.api().call(&SET_DISK_CLASS, &request).await.map(drop).map_err(|it| it.message)
    }

    async fn set_rule(
        &self,
        device: DeviceClass,
        spill_to: Option<DeviceClass>,
    ) -> Result<(), String> {
        let mut rule = SetDeviceRule::default();
        (rule.bucket, rule.profile) = (Some("bucket".to_owned()), "2+1".to_owned());
        (rule.device, rule.spill_to) = (device.to_string(), spill_to.map(|it| it.to_string()));
        self.member.api().call(&SET_DEVICE_RULE, &rule).await.map(drop).map_err(|it| it.message)
    }

    /// The disks of the directory `/disk` or `/second`, with their numbers of shards.
    fn disks_in(&self, directory: &str) -> Vec<(DiskId, usize)> {
        let mut disks = Vec::new();
        for data in self.cluster.nodes().filter_map(|node| node.data()) {
            let stores = data.stores();
            let stores = stores.iter().filter(|(_, store)| store.dir().starts_with(directory));
            disks.extend(stores.map(|(disk, store)| (*disk, store.list(None, 100).len())));
        }
        disks
    }

    fn shards_in(&self, directory: &str) -> usize {
        self.disks_in(directory).iter().map(|(_, shards)| shards).sum()
    }

    async fn with_classes() -> Self {
        let it = Self::new().await;
        assert!(it.set_rule(Ssd, None).await.unwrap_err().contains("needs 3 disks, but only 0"));
        for (directory, class) in [("/disk", Ssd), ("/second", Hdd)] {
            for (disk, _) in it.disks_in(directory) {
                it.set_class(disk, class).await.unwrap();
            }
        }
        it
    }
}

#[tokio::test(start_paused = true)]
async fn new_content_is_compressed_where_that_saves_space() {
    let it = Fixture::new().await;
    it.compress(Compression::Zstd).await;
    let cases = [
        ("short", bytes(9000, 0x0f), vec![Zstd]),
        ("long", bytes(4 * MIB + 9000, 0x3f), vec![Zstd, Zstd]),
        ("random", bytes(MIB, 0xff), vec![Incompressible]),
        (
            "random end",
            [bytes(MIB / 2, 0x0f), bytes(MIB, 0xff)].concat(),
            vec![Zstd, Incompressible],
        ),
        ("random start", [bytes(70_000, 0xff), bytes(MIB, 0x0f)].concat(), vec![Plain]),
    ];
    it.client.pause_work(WorkKind::Recode, None, false).await.unwrap();
    let mut saved = 0;
    for (key, content, encodings) in cases {
        it.put(key, &content).await;
        assert_eq!(it.encodings(key).await, encodings, "{key}");
        it.assert_has(key, &content).await;
        saved += it.extents(key).await.iter().map(Extent::saved_bytes).sum::<u64>();
    }
    assert!(saved > MIB as u64);
    assert_eq!(it.saved_bytes().await, saved);
}

#[tokio::test(start_paused = true)]
async fn a_compressing_writer_can_be_suspended_and_truncated() {
    let (it, content) = (Fixture::new().await, Bytes::from(bytes(2 * MIB, 0x0f)));
    it.compress(Compression::Zstd).await;
    let mut writer = it.writer(3 * MIB).await;
    writer.write(content.slice(..600_000)).await.unwrap();
    assert!(writer.suspend().await.unwrap().concat() == content[MIB / 2..600_000]);
    writer.resume(Some(100_001)).await.unwrap();
    writer.write(content.slice(MIB / 2..MIB / 2 + 100_001)).await.unwrap();
    assert!(writer.suspend().await.unwrap().is_empty());
    writer.resume(None).await.unwrap();
    writer.write(content.slice(MIB / 2 + 100_001..)).await.unwrap();
    writer.truncate().await.unwrap();
    it.commit("key", writer).await;
    assert_eq!(it.encodings("key").await, [Zstd; 4]);
    it.assert_has("key", &content).await;
}

#[tokio::test(start_paused = true)]
async fn existing_content_is_converted_in_both_directions() {
    let it = Fixture::new().await;
    // The second is too long to be compressed in memory, and has a frame that does not compress.
    let long = [bytes(3 * MIB, 0x3f), bytes(MIB / 2, 0xff), bytes(9000, 0)].concat();
    let objects = [("short", bytes(9000, 0x0f)), ("long", long), ("random", bytes(200_000, 0xff))];
    for (key, content) in &objects {
        it.put(key, content).await;
    }
    let random = it.extents("random").await[0].id;
    for (setting, encoding) in [(Compression::Zstd, Zstd), (Compression::Off, Plain)] {
        it.compress(setting).await;
        for ((key, content), wanted) in objects.iter().zip([encoding, encoding, Incompressible]) {
            until("the object is converted", async || it.encodings(key).await == [wanted]).await;
            it.assert_has(key, content).await;
        }
        assert_eq!(it.saved_bytes().await > 0, encoding == Zstd);
    }
    assert_eq!(it.extents("random").await[0].id, random, "it was not copied");
}

#[tokio::test(start_paused = true)]
async fn compressed_content_survives_the_loss_of_a_node_and_is_repaired() {
    let (mut it, content) = (Fixture::new().await, bytes(MIB + 5, 0x0f));
    it.compress(Compression::Zstd).await;
    it.client.pause_work(WorkKind::Recode, None, false).await.unwrap();
    it.put("before", &content).await;
    it.cluster.machines[0].kill().await;
    until("the node is missed", async || !it.client.unhealthy_disks().is_empty()).await;
    it.put("during", &content).await;
    it.assert_has("before", &content).await;
    assert!(!it.extents("during").await[0].missing.is_empty());
    it.cluster.machines[0].boot().await;
    until("it is repaired", async || it.extents("during").await[0].missing.is_empty()).await;
    it.client.resume_work(WorkKind::Recode).await.unwrap();
    it.compress(Compression::ZstdWithEncrypted).await;
    until("it is re-encoded", async || it.extents("during").await[0].profile == Profile::RS_2_1)
        .await;
    assert_eq!(it.encodings("during").await, [Zstd]);
    it.assert_has("during", &content).await;
}

#[tokio::test(start_paused = true)]
async fn a_rule_places_new_content_and_moves_the_existing() {
    let (it, content) = (Fixture::with_classes().await, bytes(100_000, 0xff));
    it.set_rule(Ssd, None).await.unwrap();
    it.put("large", &content).await;
    it.put("small", &content[..9000]).await;
    assert_eq!([it.shards_in("/disk"), it.shards_in("/second")], [6, 0]);
    let refusal = it.set_class(it.disks_in("/disk")[0].0, Hdd).await.unwrap_err();
    assert!(refusal.contains("on ssd would have too few disks"), "{refusal}");
    let status = it.member.api().call(&STATUS_DETAILS, &Empty {}).await.unwrap();
    let classes = status.device_classes.iter();
    let classes = classes.map(|it| (it.disks, it.tolerance.as_ref().map(|it| it.nodes)));
    assert_eq!(Vec::from_iter(classes), [(3, Some(1)), (3, None)]);

    it.set_rule(Hdd, None).await.unwrap();
    until("the data has moved", async || it.shards_in("/disk") == 0).await;
    assert_eq!(it.shards_in("/second"), 6);
    it.assert_has("large", &content).await;
}

#[tokio::test(start_paused = true)]
async fn a_class_spills_only_if_its_rule_says_so() {
    let it = Fixture::with_classes().await;
    it.set_rule(Ssd, None).await.unwrap();
    for machine in &it.cluster.machines[..3] {
        let disk = machine.hardware.faulty().unwrap();
        disk.add(Fault::always(Operation::Write, Trouble::Device).on("/disk/seg"));
    }
    let write = async || it.writer(9000).await.write(vec![7; 9000].into()).await;
    assert!(write().await.is_err());
    assert_eq!(it.shards_in("/second"), 0);
    it.set_rule(Ssd, Some(Hdd)).await.unwrap();
    until("a write spills", async || write().await.is_ok()).await;
    let status = it.member.api().call(&STATUS_DETAILS, &Empty {}).await.unwrap().status;
    assert!(status.problems.iter().any(|it| it.summary.contains("spills to hdd")), "{status:?}");
}
