//! Kafka's requests, on rskafka's protocol layer.
//!
//! The library's own client discards a response that has a throttle time, and repeats the request without limit.

use crate::address::Server;
use crate::{CLIENT_NAME, Message};
use anyhow::{Context, Result, bail, ensure};
use rskafka::client::SaslConfig;
use rskafka::client::error::ProtocolError;
use rskafka::messenger::Messenger;
use rskafka::protocol::messages::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, ProduceRequest,
    ProduceRequestPartitionData, ProduceRequestTopicData,
};
use rskafka::protocol::primitives::{Int16, Int32, NullableString, Records, String_};
use rskafka::protocol::record::{
    ControlBatchOrRecords, Record, RecordBatch, RecordBatchCompression, RecordBatchTimestampType,
    RecordHeader,
};
use rustls_pki_types::ServerName;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncRead, AsyncWrite, BufStream};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const RESPONSE_BYTES_MAX: usize = 16 << 20;
const ALL_REPLICAS: Int16 = Int16(-1);
const REPLICATION_TIMEOUT_MS: Int32 = Int32(20_000);
/// How often and how long to wait for the creation of a topic.
const CREATION_PAUSES: usize = 3;
const CREATION_PAUSE: Duration = Duration::from_millis(500);

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

pub(super) struct Dialer {
    pub(super) tls: Option<TlsConnector>,
    pub(super) sasl: Option<SaslConfig>,
}

impl Dialer {
    pub(super) async fn connect(&self, server: &Server) -> Result<Link> {
        let socket = TcpStream::connect(server.to_string()).await?;
        socket.set_nodelay(true)?;
        let socket: Box<dyn Socket> = match &self.tls {
            Some(tls) => {
                Box::new(tls.connect(ServerName::try_from(server.host.clone())?, socket).await?)
            }
            None => Box::new(socket),
        };
        let mut messenger =
            Messenger::new(BufStream::new(socket), RESPONSE_BYTES_MAX, CLIENT_NAME.into());
        messenger.sync_versions().await?;
        if let Some(sasl) = self.sasl.clone() {
            messenger.do_sasl(sasl).await?;
        }
        Ok(Link(messenger))
    }
}

/// An authenticated connection to one broker.
pub(super) struct Link(Messenger<BufStream<Box<dyn Socket>>>);

/// Where the partitions of a topic are.
pub(super) struct Layout {
    /// The number of each partition and the id of its leader, in ascending order. Never empty.
    pub(super) partitions: Vec<(i32, i32)>,
    /// The live brokers by id.
    pub(super) brokers: BTreeMap<i32, Server>,
}

pub(super) struct Produced {
    /// By partition. `None` means that its batch was stored.
    pub(super) errors: BTreeMap<i32, Option<ProtocolError>>,
    pub(super) throttle: Duration,
}

impl Link {
    /// The request creates the topic if the cluster has `auto.create.topics.enable`.
    #[expect(clippy::disallowed_methods, reason = "the client libraries run outside `host`")]
    pub(super) async fn layout(&self, topic: &str) -> Result<Layout> {
        let mut pauses = 0;
        loop {
            let topics = Some(vec![MetadataRequestTopic { name: String_(topic.to_owned()) }]);
            let response =
                self.0.request(MetadataRequest { topics, allow_auto_topic_creation: None }).await?;
            let layout = layout_of(response);
            if layout.is_ok() || pauses == CREATION_PAUSES {
                return layout
                    .context("the topic is not available: create it and allow writes to it");
            }
            pauses += 1;
            tokio::time::sleep(CREATION_PAUSE).await;
        }
    }

    /// Sends one request with a batch for each partition, and never repeats it.
    pub(super) async fn produce(
        &self,
        topic: &str,
        batches: &BTreeMap<i32, Vec<&Message>>,
    ) -> Result<Produced> {
        let mut partition_data = Vec::new();
        for (&partition, messages) in batches {
            let records = Records(vec![record_batch(messages)?]);
            partition_data.push(ProduceRequestPartitionData { index: Int32(partition), records });
        }
        let request = ProduceRequest {
            transactional_id: NullableString(None),
            acks: ALL_REPLICAS,
            timeout_ms: REPLICATION_TIMEOUT_MS,
            topic_data: vec![ProduceRequestTopicData {
                name: String_(topic.to_owned()),
                partition_data,
            }],
        };
        let response = self.0.request(request).await?;
        let throttle_ms = response.throttle_time_ms.and_then(|time| u64::try_from(time.0).ok());
        let partitions = response.responses.into_iter().flat_map(|one| one.partition_responses);
        Ok(Produced {
            errors: partitions.map(|one| (one.index.0, one.error)).collect(),
            throttle: Duration::from_millis(throttle_ms.unwrap_or(0)),
        })
    }
}

fn layout_of(response: MetadataResponse) -> Result<Layout> {
    let topic = response.topics.first().context("the response omits it")?;
    if let Some(error) = topic.error {
        bail!("{error}");
    }
    let mut partitions: Vec<_> =
        topic.partitions.iter().map(|one| (one.partition_index.0, one.leader_id.0)).collect();
    ensure!(!partitions.is_empty(), "it has no partitions");
    partitions.sort_unstable();
    let brokers = response.brokers.into_iter().filter_map(|broker| {
        let port = u16::try_from(broker.port.0).ok()?;
        Some((broker.node_id.0, Server { host: broker.host.0, port }))
    });
    Ok(Layout { partitions, brokers: brokers.collect() })
}

fn record_batch(messages: &[&Message]) -> Result<RecordBatch> {
    // Kafka may refuse or soon delete a record that carries the time of an old event.
    let now_ms = i64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_millis())?;
    let records = (0..).zip(messages).map(|(offset_delta, message)| Record {
        timestamp_delta: 0,
        offset_delta,
        key: Some(message.key.clone().into_bytes()),
        value: Some(message.body.to_vec()),
        headers: vec![RecordHeader {
            key: "id".to_owned(),
            value: message.id.clone().into_bytes(),
        }],
    });
    Ok(RecordBatch {
        base_offset: 0,
        partition_leader_epoch: 0,
        last_offset_delta: i32::try_from(messages.len())? - 1,
        first_timestamp: now_ms,
        max_timestamp: now_ms,
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        records: ControlBatchOrRecords::Records(records.collect()),
        compression: RecordBatchCompression::NoCompression,
        is_transactional: false,
        timestamp_type: RecordBatchTimestampType::CreateTime,
    })
}
