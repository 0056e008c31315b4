//! Publishes messages to Kafka, NATS JetStream, AMQP, Redis and PostgreSQL through their client libraries.
//!
//! The libraries open their own connections and tasks. They bypass `host` and the address guard, so only an operator may choose
//! their addresses, and the simulation does not run them.

mod address;
mod amqp;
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
use connection::{Connection, Connector};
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
        Self::validate(settings).map_err(|error| BrokerError(describe(&error, None)))
    }

    fn validate(settings: Settings<'_>) -> Result<Self> {
        let address = Address::parse(settings)?;
        let (endpoint, password) = (address.endpoint(), address.password.clone());
        let (kind, topic) = (address.kind, settings.topic);
        if topic.is_empty() {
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

    /// Connects if necessary, and succeeds once the broker has stored all messages. Their order is not kept.
    ///
    /// The caller limits the time. After an error or a cancellation, the next call uses a new connection.
    pub async fn publish(&mut self, messages: &[Message]) -> Result<(), BrokerError> {
        let result = self.send(messages.into()).await;
        result.map_err(|error| BrokerError(describe(&error, self.password.as_deref())))
    }

    /// Like [`Self::publish`], but returns one outcome for each message, in the order of `messages`.
    pub async fn publish_each(&mut self, messages: &[Message]) -> Vec<Outcome> {
        let outcome = match self.publish(messages).await {
            Ok(()) => Outcome::Accepted,
            Err(error) => Outcome::Failed(error.0),
        };
        vec![outcome; messages.len()]
    }

    async fn send(&mut self, messages: Arc<[Message]>) -> Result<()> {
        // Brokers close idle connections, so only a failure on a new connection is reported.
        if let Some(connection) = self.connection.take()
            && connection.publish(messages.clone()).await.is_ok()
        {
            self.connection = Some(connection);
            return Ok(());
        }
        let connection = Connection::start(self.connector.clone())?;
        connection.publish(messages).await?;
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
    if let Some(password) = password {
        text = text.replace(password, "***");
    }
    text.replace(char::is_control, " ")
}
