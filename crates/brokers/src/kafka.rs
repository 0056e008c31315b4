//! Kafka: one record for each message, acknowledged by all in-sync replicas.
#![expect(clippy::disallowed_types, reason = "the client libraries run outside `host`")]

mod leader;
mod protocol;

use crate::address::Address;
use crate::connection::{Connector, Entry, Session};
use anyhow::{Result, bail, ensure};
use async_trait::async_trait;
use futures::future;
use leader::{Leader, Routed};
use protocol::Dialer;
use rskafka::client::{Credentials, SaslConfig};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const TOPIC_BYTES_MAX: usize = 249;
/// How long new partitions may go unnoticed. It is the default of Kafka's own producer.
const METADATA_AGE_MAX: Duration = Duration::from_secs(300);

pub(crate) struct Kafka {
    address: Address,
    sasl: Option<SaslConfig>,
    topic: String,
}

impl Kafka {
    pub(crate) fn new(address: Address, topic: &str) -> Result<Self> {
        address.refuse_path()?;
        let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        ensure!(
            topic.len() <= TOPIC_BYTES_MAX
                && topic.chars().all(is_legal)
                && !matches!(topic, "." | ".."),
            "a Kafka topic has up to {TOPIC_BYTES_MAX} ASCII letters, digits, dots, underscores and hyphens, and is not `.` or `..`"
        );
        Ok(Self { sasl: sasl(&address)?, address, topic: topic.to_owned() })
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
        let tls = self.address.is_tls.then(|| self.address.trust.connector()).transpose()?;
        let dialer = Dialer { tls, sasl: self.sasl.clone() };
        let attempts = self.address.servers.iter().map(|server| Box::pin(dialer.connect(server)));
        let link = future::select_ok(attempts).await?.0;
        let layout = link.layout(&self.topic).await?;
        let brokers = layout.brokers.into_iter().map(|(id, server)| (id, Leader::new(server)));
        Ok(Box::new(Producer {
            dialer,
            topic: self.topic.clone(),
            partitions: layout.partitions,
            brokers: brokers.collect(),
            opened: Instant::now(),
        }))
    }
}

/// Uses the metadata from its start. After an error, the next session reads it again.
struct Producer {
    dialer: Dialer,
    topic: String,
    /// See [`protocol::Layout::partitions`].
    partitions: Vec<(i32, i32)>,
    brokers: BTreeMap<i32, Leader>,
    opened: Instant,
}

#[async_trait(?Send)]
impl Session for Producer {
    async fn publish(&mut self, entries: &[Entry]) -> Result<()> {
        ensure!(self.opened.elapsed() < METADATA_AGE_MAX, "the metadata has expired");
        let mut by_leader = BTreeMap::<i32, Vec<Routed<'_>>>::new();
        for entry in entries {
            let index = partition_of(entry.message().key.as_bytes(), self.partitions.len());
            let (partition, leader) = self.partitions[index];
            by_leader.entry(leader).or_default().push(Routed { partition, entry });
        }
        let mut sends = Vec::new();
        for (id, leader) in &mut self.brokers {
            if let Some(routed) = by_leader.remove(id) {
                sends.push(leader.publish(&self.dialer, &self.topic, routed));
            }
        }
        // One leader's failure must not cancel the requests to the others.
        future::join_all(sends).await.into_iter().collect::<Result<()>>()?;
        ensure!(by_leader.is_empty(), "a partition has no leader");
        Ok(())
    }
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
}
