//! NATS JetStream: one message for each event, acknowledged by the stream that captures the subject.

use crate::address::Address;
use crate::connection::{Connector, Session};
use crate::{CLIENT_NAME, Message};
use anyhow::{Result, bail, ensure};
use async_nats::jetstream::context::PublishErrorKind;
use async_nats::jetstream::message::PublishMessage;
use async_nats::{ConnectOptions, Event, Subject, jetstream};
use async_trait::async_trait;
use std::time::Duration;
use tokio::sync::mpsc;

const SUBJECT_BYTES_MAX: usize = 255;
const ACK_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Nats {
    address: Address,
    subject: Subject,
}

impl Nats {
    pub(crate) fn new(address: Address, subject: &str) -> Result<Self> {
        address.refuse_path()?;
        address.refuse_parameters()?;
        ensure!(
            address.user.is_none() || address.password.is_some(),
            "the URL names a user: give a password too, or give a token as the password without a user"
        );
        let is_illegal = |c: char| matches!(c, '*' | '>') || c.is_whitespace() || c.is_control();
        ensure!(
            subject.len() <= SUBJECT_BYTES_MAX
                && !subject.contains(is_illegal)
                && !subject.split('.').any(str::is_empty),
            "a NATS subject has up to {SUBJECT_BYTES_MAX} bytes: words separated by single dots, without whitespace, `*` or `>`"
        );
        Ok(Self { address, subject: subject.into() })
    }

    fn options(&self) -> Result<ConnectOptions> {
        let options = match (self.address.user.clone(), self.address.password.clone()) {
            (Some(user), Some(password)) => ConnectOptions::with_user_and_password(user, password),
            (None, Some(token)) => ConnectOptions::with_token(token),
            (_, None) => ConnectOptions::new(),
        };
        // A server can demand TLS whatever the scheme is.
        let options = options.tls_client_config(self.address.trust.client_config()?);
        let options =
            if self.address.is_tls { options.require_tls(true) } else { options.tls_optional() };
        // Zero would mean no limit.
        Ok(options.name(CLIENT_NAME).ignore_discovered_servers().max_reconnects(1))
    }
}

#[async_trait(?Send)]
impl Connector for Nats {
    async fn connect(&self) -> Result<Box<dyn Session>> {
        let (report, failures) = mpsc::channel(1);
        let options = self.options()?.event_callback(move |event| {
            if matches!(event, Event::Disconnected | Event::Closed | Event::ServerError(_)) {
                report.try_send(event).ok();
            }
            std::future::ready(())
        });
        let servers: Vec<_> = self.address.servers.iter().map(ToString::to_string).collect();
        let mut context = jetstream::new(options.connect(servers).await?);
        context.set_timeout(ACK_TIMEOUT);
        Ok(Box::new(Publisher { context, subject: self.subject.clone(), failures }))
    }
}

struct Publisher {
    context: jetstream::Context,
    subject: Subject,
    /// The first lost connection or refused permission. The library would report these only as a timeout.
    failures: mpsc::Receiver<Event>,
}

#[async_trait(?Send)]
impl Session for Publisher {
    async fn publish(&mut self, messages: &[Message]) -> Result<()> {
        tokio::select! {
            biased;
            Some(event) = self.failures.recv() => bail!("the connection failed: {event}"),
            result = send(&self.context, &self.subject, messages) => result,
        }
    }
}

async fn send(context: &jetstream::Context, subject: &Subject, messages: &[Message]) -> Result<()> {
    // The library blocks at 5,000 acknowledgements that nobody has awaited.
    for window in messages.chunks(1000) {
        let mut acks = Vec::with_capacity(window.len());
        for message in window {
            let publish =
                PublishMessage::build().message_id(&message.id).payload(message.body.clone());
            acks.push(context.send_publish(subject.clone(), publish).await?);
        }
        for ack in acks {
            match ack.await {
                Err(error) if error.kind() == PublishErrorKind::StreamNotFound => {
                    bail!("no JetStream stream captures the subject `{subject}`: create one")
                }
                result => result?,
            };
        }
    }
    Ok(())
}
