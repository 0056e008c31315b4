//! AMQP 0-9-1: one persistent, mandatory message for each event, with publisher confirms.

use crate::address::{Address, Server};
use crate::connection::{Connector, Session};
use crate::{CLIENT_NAME, Message};
use amqprs::callbacks::{ChannelCallback, ConnectionCallback};
use amqprs::channel::{BasicPublishArguments, Channel, ConfirmSelectArguments};
use amqprs::connection::{Connection, OpenConnectionArguments};
use amqprs::error::Error;
use amqprs::tls::TlsAdaptor;
use amqprs::{Ack, BasicProperties, Cancel, Close, CloseChannel, Nack, Return};
use anyhow::{Context, Result, anyhow, bail, ensure};
use async_trait::async_trait;
use std::collections::BTreeSet;
use tokio::sync::watch;

/// The limit of a short string. The library panics beyond it.
const NAME_BYTES_MAX: usize = 255;
/// Short, because the library does not flush TLS: after a full socket, only the next write sends the end of a batch.
const HEARTBEAT_SECONDS: u16 = 10;
/// How the library describes a connection that the peer has closed.
const CLOSED: [&str; 3] = ["peer shutdown", "reset by peer", "close_notify"];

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
        let (sender, confirms) = watch::channel(Confirms::default());
        let connection = self.open().await?;
        connection.register_callback(Listener(sender.clone())).await?;
        let channel = connection.open_channel(None).await?;
        channel.register_callback(Listener(sender)).await?;
        channel.confirm_select(ConfirmSelectArguments::default()).await?;
        let route = self.route.clone();
        Ok(Box::new(Publisher { channel, _connection: connection, route, confirms, sent: 0 }))
    }
}

struct Publisher {
    channel: Channel,
    _connection: Connection,
    route: BasicPublishArguments,
    /// It closes when the library's tasks end and drop the listeners.
    confirms: watch::Receiver<Confirms>,
    /// The delivery tag of the latest message.
    sent: u64,
}

#[async_trait(?Send)]
impl Session for Publisher {
    async fn publish(&mut self, messages: &[Message]) -> Result<()> {
        for message in messages {
            let properties = BasicProperties::default()
                .with_persistence(true)
                .with_content_type("application/json")
                .with_message_id(&message.id)
                .with_timestamp(message.time_ms / 1000)
                .finish();
            let publish =
                self.channel.basic_publish(properties, message.body.to_vec(), self.route.clone());
            publish.await.context("the connection was lost")?;
            self.sent += 1;
        }
        let is_settled = |state: &Confirms| state.failure.is_some() || state.through >= self.sent;
        let state =
            self.confirms.wait_for(is_settled).await.ok().context("the connection was lost")?;
        match &state.failure {
            Some(failure) => bail!("{failure}"),
            None => Ok(()),
        }
    }
}

/// What the broker has said about the messages of a channel.
#[derive(Default)]
struct Confirms {
    /// All delivery tags up to this one are acknowledged.
    through: u64,
    /// Tags that were acknowledged out of order.
    later: BTreeSet<u64>,
    /// The first failure. The broker returns an unroutable message before it acknowledges it.
    failure: Option<String>,
}

impl Confirms {
    fn acknowledge(&mut self, tag: u64, is_multiple: bool) {
        if is_multiple {
            self.through = self.through.max(tag);
            self.later.retain(|&later| later > tag);
        } else {
            self.later.insert(tag);
        }
        while self.later.remove(&(self.through + 1)) {
            self.through += 1;
        }
    }
}

struct Listener(watch::Sender<Confirms>);

impl Listener {
    fn fail(&self, failure: String) {
        self.0.send_modify(|state| {
            state.failure.get_or_insert(failure);
        });
    }

    /// Also keeps the library from replying, which panics if the connection has been lost in the meantime.
    fn refuse<T>(&self, failure: String) -> Result<T, Error> {
        self.fail(failure.clone());
        Err(Error::ChannelUseError(failure))
    }
}

#[async_trait]
impl ConnectionCallback for Listener {
    async fn close(&mut self, _: &Connection, close: Close) -> Result<(), Error> {
        self.fail(format!("the broker closed the connection: {}", close.reply_text()));
        Ok(())
    }

    async fn blocked(&mut self, _: &Connection, reason: String) {
        self.fail(format!("the broker blocks publishers: {reason}"));
    }

    async fn unblocked(&mut self, _: &Connection) {}

    async fn secret_updated(&mut self, _: &Connection) {}
}

#[async_trait]
impl ChannelCallback for Listener {
    async fn close(&mut self, _: &Channel, close: CloseChannel) -> Result<(), Error> {
        self.refuse(format!("the broker closed the channel: {}", close.reply_text()))
    }

    async fn cancel(&mut self, _: &Channel, _: Cancel) -> Result<(), Error> {
        self.refuse("the broker cancelled a consumer that does not exist".to_owned())
    }

    async fn flow(&mut self, _: &Channel, _: bool) -> Result<bool, Error> {
        self.refuse("the broker paused the channel".to_owned())
    }

    async fn publish_ack(&mut self, _: &Channel, ack: Ack) {
        self.0.send_modify(|state| state.acknowledge(ack.delivery_tag(), ack.mutiple()));
    }

    async fn publish_nack(&mut self, _: &Channel, _: Nack) {
        self.fail("the broker rejected a message: check whether the queue is full".to_owned());
    }

    async fn publish_return(
        &mut self,
        _: &Channel,
        returned: Return,
        _: BasicProperties,
        _: Vec<u8>,
    ) {
        let (key, reason) = (returned.routing_key(), returned.reply_text());
        self.fail(format!(
            "no queue receives the routing key `{key}` ({reason}): declare or bind one"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_in_the_confirms_holds_back_later_ones() {
        let mut confirms = Confirms::default();
        let steps = [
            (2, false, 0),
            (5, false, 0),
            (1, false, 2),
            (7, false, 2),
            (4, true, 5),
            (8, true, 8),
        ];
        for (tag, is_multiple, through) in steps {
            confirms.acknowledge(tag, is_multiple);
            assert_eq!(confirms.through, through, "after {tag}");
        }
        assert!(confirms.later.is_empty());
    }
}
