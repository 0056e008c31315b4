//! Publishes messages to Kafka, NATS JetStream, AMQP, Redis and PostgreSQL through their client libraries.
//!
//! The libraries open their own connections and tasks. They bypass `host` and the address guard, so only an operator may choose
//! their addresses, and the simulation does not run them.

mod address;
mod amqp;
mod compat;
mod connection;
mod kafka;
mod nats;
mod postgres;
mod redis;
#[cfg(test)]
mod tests;
mod tls;

use address::Address;
use anyhow::{Result, bail};
use bytes::Bytes;
use connection::{Connection, Connector, Deadline, Entry};
use rustls::sign::CertifiedKey;
use std::sync::Arc;

/// How the brokers see this client.
const CLIENT_NAME: &str = "ashlar";

/// The URL and credentials of a broker, as the operator gave them.
#[derive(Clone, Copy)]
pub struct Settings<'a> {
    /// The scheme selects the broker.
    pub url: &'a str,
    /// The topic, subject, routing key, stream or table.
    pub topic: &'a str,
    /// Takes precedence over a password in the URL.
    pub password: Option<&'a str>,
    /// Further certificate authorities to trust.
    pub ca_pem: Option<&'a str>,
}

/// One event.
#[derive(Debug, Clone)]
pub struct Message {
    /// The same for each repetition of the event. At most 100 ASCII letters, digits, hyphens and underscores.
    pub id: String,
    /// `BUCKET/KEY`. It may contain any character.
    pub key: String,
    /// The time of the event, in milliseconds since 1970.
    pub time_ms: u64,
    /// A JSON document.
    pub body: Bytes,
}

/// What became of one message. The texts contain no credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The broker has stored it.
    Accepted,
    /// The broker will not store this message, for example because of its size. It may accept others.
    Refused(String),
    /// It may or may not have been stored, and can be sent again.
    Failed(String),
}

/// Invalid settings or a failed attempt. The text contains no credentials.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BrokerError(String);

/// A broker, and the connection to it if there is one.
pub struct Broker {
    kind: Kind,
    endpoint: String,
    password: Option<String>,
    connector: Arc<dyn Connector>,
    connection: Option<Connection>,
}

impl Broker {
    /// Validates the settings, without any I/O.
    pub fn new(settings: Settings<'_>) -> Result<Self, BrokerError> {
        Self::with_client_certificate(settings, None)
    }

    /// Like [`Self::new`], with a certificate to present when the broker asks for one.
    pub fn with_client_certificate(
        settings: Settings<'_>,
        certificate: Option<Arc<CertifiedKey>>,
    ) -> Result<Self, BrokerError> {
        Self::validate(settings, certificate).map_err(|error| BrokerError(describe(&error, None)))
    }

    fn validate(settings: Settings<'_>, certificate: Option<Arc<CertifiedKey>>) -> Result<Self> {
        let address = Address::parse(settings, certificate)?;
        let (endpoint, password) = (address.endpoint(), address.password.clone());
        let (kind, topic) = (address.kind, settings.topic);
        if topic.is_empty() && kind != Kind::Amqp {
            bail!("the topic is empty: name the topic, subject, routing key, stream or table");
        }
        let connector: Arc<dyn Connector> = match kind {
            Kind::Kafka => Arc::new(kafka::Kafka::new(address, topic)?),
            Kind::Nats => Arc::new(nats::Nats::new(address, topic)?),
            Kind::Amqp => Arc::new(amqp::Amqp::new(address, topic)?),
            Kind::Redis => Arc::new(redis::Redis::new(address, topic)?),
            Kind::Postgres => Arc::new(postgres::Postgres::new(address, topic)?),
        };
        Ok(Self { kind, endpoint, password, connector, connection: None })
    }

    /// `kafka`, `nats`, `amqp`, `redis` or `postgresql`.
    pub fn kind(&self) -> &'static str {
        self.kind.name()
    }

    /// The scheme, hosts and ports of the URL.
    pub fn endpoint(&self) -> String {
        self.endpoint.clone()
    }

    /// Connects if necessary, and returns the outcomes in the order of `messages`. The broker may store them in any order.
    ///
    /// Returns within 25 seconds. After a connection error or a cancellation, the next call uses a new connection.
    pub async fn publish_each(&mut self, messages: &[Message]) -> Vec<Outcome> {
        let entries: Vec<_> = messages.iter().cloned().map(Entry::new).collect();
        let error = self.send(&entries).await.err();
        let password = self.password.as_deref();
        let failure = error.map_or_else(
            || "the broker did not acknowledge the message".to_owned(),
            |error| describe(&error, password),
        );
        let outcomes = entries.iter().map(|entry| match entry.outcome() {
            Some(Outcome::Accepted) => Outcome::Accepted,
            Some(Outcome::Refused(text)) => Outcome::Refused(redact(text, password)),
            Some(Outcome::Failed(text)) => Outcome::Failed(redact(text, password)),
            None => Outcome::Failed(failure.clone()),
        });
        outcomes.collect()
    }

    async fn send(&mut self, entries: &[Entry]) -> Result<()> {
        let deadline = Deadline::start();
        // Brokers close idle connections, so messages that get no outcome on an old connection are sent on a new one.
        if let Some(connection) = self.connection.take() {
            match connection.publish(entries, deadline).await {
                Ok(()) => {
                    self.connection = Some(connection);
                    return Ok(());
                }
                Err(error) if deadline.has_passed() => return Err(error),
                Err(_) => {}
            }
        }
        let connection = Connection::start(self.connector.clone())?;
        connection.publish(entries, deadline).await?;
        self.connection = Some(connection);
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Kafka,
    Nats,
    Amqp,
    Redis,
    Postgres,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::Nats => "nats",
            Self::Amqp => "amqp",
            Self::Redis => "redis",
            Self::Postgres => "postgresql",
        }
    }
}

/// Joins an error and its causes on one line. It omits causes that a library has already quoted, and the password, which a
/// server may echo.
fn describe(error: &anyhow::Error, password: Option<&str>) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    redact(&text, password)
}

fn redact(text: &str, password: Option<&str>) -> String {
    let text = password.map_or_else(|| text.to_owned(), |password| text.replace(password, "***"));
    text.replace(char::is_control, " ")
}
