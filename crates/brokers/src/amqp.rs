//! AMQP 0-9-1: one persistent, mandatory message for each event, with publisher confirms.
#![expect(clippy::disallowed_types, reason = "the client libraries run outside `host`")]

mod confirms;

use crate::address::{Address, Server};
use crate::connection::{Connector, Entry, Session};
use crate::{CLIENT_NAME, Message, Outcome};
use amqprs::BasicProperties;
use amqprs::channel::{BasicPublishArguments, Channel, ConfirmSelectArguments};
use amqprs::connection::{Connection, OpenConnectionArguments};
use amqprs::error::Error;
use amqprs::security::SecurityCredentials;
use amqprs::tls::TlsAdaptor;
use anyhow::{Context, Result, anyhow, ensure};
use async_trait::async_trait;
use confirms::{Confirms, Event, Listener};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// The limit of a short string. The library panics beyond it.
const NAME_BYTES_MAX: usize = 255;
/// Short, because the library does not flush TLS: after a full socket, only the next write sends the end of a batch.
const HEARTBEAT_SECONDS: u16 = 10;
/// How the library describes a connection that the peer has closed.
const CLOSED: [&str; 3] = ["peer shutdown", "reset by peer", "close_notify"];
/// The most messages that await their confirms.
const WINDOW: usize = 1000;
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Amqp {
    address: Address,
    server: Server,
    login: (String, String),
    virtual_host: String,
    route: BasicPublishArguments,
}

impl Amqp {
    pub(crate) fn new(address: Address, routing_key: &str) -> Result<Self> {
        let exchange = address.only_parameter("exchange")?.unwrap_or_default();
        let virtual_host = address.path.as_deref().unwrap_or("/").to_owned();
        ensure!(
            !(routing_key.is_empty() && exchange.is_empty()),
            "the topic is empty: name a queue, or add `?exchange=NAME` to the URL"
        );
        check_name("routing key", routing_key)?;
        check_name("exchange", exchange)?;
        check_name("virtual host", &virtual_host)?;
        let route = BasicPublishArguments::new(exchange, routing_key).mandatory(true).finish();
        let login = address.login()?.unwrap_or_else(|| ("guest".to_owned(), "guest".to_owned()));
        Ok(Self { server: address.single_server()?, address, login, virtual_host, route })
    }

    async fn open(&self) -> Result<Connection> {
        let (server, (user, password)) = (&self.server, &self.login);
        let mut arguments =
            OpenConnectionArguments::new(&server.url_host(), server.port, user, password);
        arguments
            .virtual_host(&self.virtual_host)
            .connection_name(CLIENT_NAME)
            .heartbeat(HEARTBEAT_SECONDS);
        if self.address.user.is_none() && self.address.trust.has_client_certificate() {
            arguments.credentials(SecurityCredentials::new_external());
        }
        if self.address.is_tls {
            arguments
                .tls_adaptor(TlsAdaptor::new(self.address.trust.connector()?, server.host.clone()));
        }
        Connection::open(&arguments).await.map_err(|error| match error {
            // RabbitMQ gives this library no reason for a refused login.
            Error::NetworkError(cause) if CLOSED.iter().any(|text| cause.contains(text)) => {
                anyhow!("the broker closed the connection: check the user, password and scheme")
            }
            error => error.into(),
        })
    }
}

fn check_name(what: &str, name: &str) -> Result<()> {
    ensure!(
        name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control),
        "an AMQP {what} has up to {NAME_BYTES_MAX} bytes and no control characters"
    );
    Ok(())
}

#[async_trait(?Send)]
impl Connector for Amqp {
    async fn connect(&self) -> Result<Box<dyn Session>> {
        // Each message causes at most two events.
        let (sender, events) = mpsc::channel(2 * WINDOW);
        let connection = self.open().await?;
        connection.register_callback(Listener(sender.clone())).await?;
        let channel = connection.open_channel(None).await?;
        channel.register_callback(Listener(sender)).await?;
        channel.confirm_select(ConfirmSelectArguments::default()).await?;
        let (route, confirms) = (self.route.clone(), Confirms::default());
        Ok(Box::new(Publisher { channel, _connection: connection, route, events, confirms }))
    }
}

struct Publisher {
    channel: Channel,
    _connection: Connection,
    route: BasicPublishArguments,
    /// It closes when the library's tasks end and drop the listeners.
    events: mpsc::Receiver<Event>,
    confirms: Confirms,
}

impl Publisher {
    async fn send(&mut self, window: &[Entry]) {
        for entry in window.iter().filter(|entry| entry.outcome().is_none()) {
            let message = entry.message();
            self.confirms.add(entry.clone());
            let publish = self.channel.basic_publish(
                properties(message),
                message.body.to_vec(),
                self.route.clone(),
            );
            if publish.await.is_err() {
                // The remaining events have the earlier confirms and the reason.
                break;
            }
        }
    }

    /// Returns whether all confirms have arrived in time.
    async fn await_confirms(&mut self, deadline: Instant) -> Result<bool> {
        while self.confirms.is_waiting() {
            let Ok(event) = timeout_at(deadline, self.events.recv()).await else {
                return Ok(false);
            };
            self.confirms.apply(event.context("the connection was lost")?)?;
        }
        Ok(true)
    }
}

#[async_trait(?Send)]
impl Session for Publisher {
    /// During a resource alarm, RabbitMQ stops reading, and stores the messages later. Each new connection would add a copy, so
    /// late confirms do not end the session. Heartbeats detect a dead broker.
    async fn publish(&mut self, entries: &[Entry]) -> Result<()> {
        let (deadline, mut windows) = (Instant::now() + CONFIRM_TIMEOUT, entries.chunks(WINDOW));
        self.confirms.resume(entries);
        while self.await_confirms(deadline).await? {
            let Some(window) = windows.next() else { return Ok(()) };
            self.send(window).await;
        }
        let reason = "the broker does not confirm messages: check its memory and disk alarms";
        entries.iter().for_each(|entry| entry.settle(Outcome::Failed(reason.to_owned())));
        Ok(())
    }
}

fn properties(message: &Message) -> BasicProperties {
    BasicProperties::default()
        .with_persistence(true)
        .with_content_type("application/json")
        .with_message_id(&message.id)
        .with_timestamp(message.time_ms / 1000)
        .finish()
}
