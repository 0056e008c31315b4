//! Kafka: one record for each message, acknowledged by all in-sync replicas.
#![expect(clippy::disallowed_types, reason = "the client libraries run outside `host`")]

use crate::address::{Address, Server};
use crate::connection::{Connector, Session};
use crate::{CLIENT_NAME, Message};
use anyhow::{Context, Result, anyhow, bail, ensure};
use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, future, stream};
use rskafka::chrono::DateTime;
use rskafka::client::error::{Error, ProtocolError};
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder, Credentials, SaslConfig};
use rskafka::record::Record;
use rskafka::{BackoffConfig, BackoffError, ConnectionError};
use rustls::ClientConfig;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

const TOPIC_BYTES_MAX: usize = 249;
/// Half of the default `message.max.bytes`.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// An upper bound for the framing of a record and its header.
const RECORD_OVERHEAD: usize = 40;
const CONCURRENT_PARTITIONS: usize = 32;
/// How long new partitions may go unnoticed. It is the default of Kafka's own producer.
const METADATA_AGE_MAX: Duration = Duration::from_secs(300);
/// Long enough for the creation of a topic. Without a deadline the library retries for ever.
const BACKOFF: BackoffConfig = BackoffConfig {
    init_backoff: Duration::from_millis(100),
    max_backoff: Duration::from_millis(400),
    base: 3.0,
    deadline: Some(Duration::from_secs(1)),
};

pub(crate) struct Kafka {
    address: Address,
    sasl: Option<SaslConfig>,
    topic: String,
}

impl Kafka {
    pub(crate) fn new(address: Address, topic: &str) -> Result<Self> {
        address.refuse_path()?;
        ensure!(
            !(address.is_tls && address.servers.iter().any(Server::is_ipv6)),
            "`kafkas://` cannot verify an IPv6 address: use a host name"
        );
        let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        ensure!(
            topic.len() <= TOPIC_BYTES_MAX
                && topic.chars().all(is_legal)
                && !matches!(topic, "." | ".."),
            "a Kafka topic has up to {TOPIC_BYTES_MAX} ASCII letters, digits, dots, underscores and hyphens, and is not `.` or `..`"
        );
        Ok(Self { sasl: sasl(&address)?, address, topic: topic.to_owned() })
    }

    fn builder(&self, server: &Server, tls: Option<&Arc<ClientConfig>>) -> ClientBuilder {
        let mut builder = ClientBuilder::new(vec![server.to_string()])
            .client_id(CLIENT_NAME)
            .backoff_config(BACKOFF);
        if let Some(tls) = tls {
            builder = builder.tls_config(tls.clone());
        }
        if let Some(sasl) = &self.sasl {
            builder = builder.sasl_config(sasl.clone());
        }
        builder
    }
}

fn sasl(address: &Address) -> Result<Option<SaslConfig>> {
    let name = address.only_parameter("sasl")?;
    let mechanism = match name {
        None | Some("plain") => SaslConfig::Plain,
        Some("scram-sha-256") => SaslConfig::ScramSha256,
        Some("scram-sha-512") => SaslConfig::ScramSha512,
        Some(_) => bail!("`sasl` must be `plain`, `scram-sha-256` or `scram-sha-512`"),
    };
    let login = address.login()?;
    ensure!(login.is_some() || name.is_none(), "`sasl` needs a user in the URL and a password");
    Ok(login.map(|(user, password)| mechanism(Credentials::new(user, password))))
}

#[async_trait(?Send)]
impl Connector for Kafka {
    async fn connect(&self) -> Result<Box<dyn Session>> {
        let tls = self.address.is_tls.then(|| self.address.trust.client_config().map(Arc::new));
        let tls = tls.transpose()?;
        // The library would try the servers in turn, and wait for one that does not respond.
        let attempt = |server| Box::pin(self.builder(server, tls.as_ref()).build());
        let first = future::select_ok(self.address.servers.iter().map(attempt));
        let (client, _) = first.await.map_err(connect_error)?;
        let (topic, partitions) = (self.topic.clone(), Vec::new());
        Ok(Box::new(Producer { client, topic, partitions, refreshed: None }))
    }
}

/// Keeps the cause, without the library's account of its retries.
fn connect_error(error: Error) -> anyhow::Error {
    match error {
        Error::Connection(ConnectionError::RetryFailed(BackoffError::DeadlineExceded {
            source,
            ..
        })) => anyhow!(source),
        error => error.into(),
    }
}

struct Producer {
    client: Client,
    topic: String,
    /// By partition number. Each has its own connection, which opens on first use.
    partitions: Vec<Option<PartitionClient>>,
    refreshed: Option<Instant>,
}

impl Producer {
    async fn refresh(&mut self) -> Result<()> {
        let mut count = self.partition_count().await?;
        if count == 0 {
            // A request for the topic creates it if the cluster has `auto.create.topics.enable`.
            let created = self.client.partition_client(&self.topic, 0, UnknownTopicHandling::Retry);
            created
                .await
                .context("the topic is not available: create it and allow writes to it")?;
            count = self.partition_count().await?;
        }
        ensure!(count > 0, "the topic has no partitions yet");
        self.partitions.resize_with(count, || None);
        self.refreshed = Some(Instant::now());
        Ok(())
    }

    async fn partition_count(&self) -> Result<usize> {
        let topics = self.client.list_topics().await?;
        let topic = topics.iter().find(|topic| topic.name == self.topic);
        Ok(topic.map_or(0, |topic| topic.partitions.len()))
    }
}

#[async_trait(?Send)]
impl Session for Producer {
    async fn publish(&mut self, messages: &[Message]) -> Result<()> {
        if self.refreshed.is_none_or(|time| time.elapsed() > METADATA_AGE_MAX) {
            self.refresh().await?;
        }
        let groups = group_by_partition(messages, self.partitions.len())?;
        let (client, topic) = (&self.client, &self.topic);
        let work = (0..).zip(&mut self.partitions).zip(groups);
        stream::iter(work.filter(|(_, records)| !records.is_empty()))
            .map(|((number, slot), records)| async move {
                let open = client.partition_client(topic, number, UnknownTopicHandling::Error);
                let partition = match slot {
                    Some(partition) => partition,
                    None => slot.insert(Box::pin(open).await?),
                };
                produce(partition, &records).await
            })
            .buffer_unordered(CONCURRENT_PARTITIONS)
            .try_collect()
            .await
    }
}

fn group_by_partition(messages: &[Message], count: usize) -> Result<Vec<Vec<Record>>> {
    // Kafka may refuse or soon delete a record that carries the time of an old event.
    let now_ms = i64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_millis())?;
    let timestamp = DateTime::from_timestamp_millis(now_ms).context("the clock is out of range")?;
    let mut groups = vec![Vec::new(); count];
    for message in messages {
        groups[partition_of(message.key.as_bytes(), count)].push(Record {
            key: Some(message.key.clone().into_bytes()),
            value: Some(message.body.to_vec()),
            headers: BTreeMap::from([("id".to_owned(), message.id.clone().into_bytes())]),
            timestamp,
        });
    }
    Ok(groups)
}

/// Sends the records in batches, and halves the batches while the topic refuses their size.
async fn produce(partition: &PartitionClient, mut records: &[Record]) -> Result<()> {
    let mut count_max = records.len();
    while !records.is_empty() {
        let (batch, rest) = records.split_at(batch_len(records).min(count_max));
        match Box::pin(partition.produce(batch.to_vec(), Compression::NoCompression)).await {
            Ok(_) => records = rest,
            Err(Error::ServerError {
                protocol_error: ProtocolError::MessageTooLarge | ProtocolError::RecordListTooLarge,
                ..
            }) if batch.len() > 1 => count_max = batch.len() / 2,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// The number of leading records that fit in a batch, but at least one.
fn batch_len(records: &[Record]) -> usize {
    let mut bytes = 0;
    let fitting = records.iter().take_while(|record| {
        bytes += record.approximate_size() + RECORD_OVERHEAD;
        bytes <= BATCH_BYTES_MAX
    });
    fitting.count().max(1)
}

/// The partition that Kafka's own producer chooses.
fn partition_of(key: &[u8], count: usize) -> usize {
    (murmur2(key) & 0x7fff_ffff) as usize % count
}

/// The 32-bit MurmurHash2 with Kafka's seed.
fn murmur2(data: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    let multiply = |value: u32| value.wrapping_mul(0x5bd1_e995);
    let little_endian =
        |bytes: &[u8]| bytes.iter().rfold(0, |sum, &byte| sum << 8 | u32::from(byte));
    let initial = SEED ^ u32::try_from(data.len()).unwrap_or(u32::MAX);
    let hash = data.chunks(4).fold(initial, |hash, bytes| {
        let word = little_endian(bytes);
        if bytes.len() < 4 {
            return multiply(hash ^ word);
        }
        let word = multiply(word);
        multiply(hash) ^ multiply(word ^ (word >> 24))
    });
    let hash = multiply(hash ^ (hash >> 13));
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_matches_kafka() {
        let expected = [
            ("21", -973_932_308),
            ("abc", 479_470_107),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
        ];
        for (key, hash) in expected {
            assert_eq!(murmur2(key.as_bytes()).cast_signed(), hash, "{key}");
        }
    }

    #[test]
    fn a_batch_stays_within_the_size_limit_but_is_never_empty() {
        let records = |count, bytes| {
            let (value, timestamp) = (Some(vec![0; bytes]), DateTime::UNIX_EPOCH);
            vec![Record { key: None, value, headers: BTreeMap::new(), timestamp }; count]
        };
        assert_eq!(batch_len(&records(1000, 100)), 1000);
        assert_eq!(batch_len(&records(1000, 1024 - RECORD_OVERHEAD)), 512);
        assert_eq!(batch_len(&records(2, BATCH_BYTES_MAX)), 1);
    }
}
