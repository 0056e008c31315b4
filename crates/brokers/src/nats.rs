//! NATS JetStream: one message for each event, acknowledged by the stream that captures the subject.

use crate::address::Address;
use crate::connection::{Connector, Entry, Session};
use crate::{CLIENT_NAME, Outcome};
use anyhow::{Result, bail, ensure};
use async_nats::jetstream::ErrorCode;
use async_nats::jetstream::context::{PublishError, PublishErrorKind};
use async_nats::jetstream::message::PublishMessage;
use async_nats::{ConnectOptions, Event, Subject, jetstream};
use async_trait::async_trait;
use std::error::Error as _;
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
    async fn publish(&mut self, entries: &[Entry]) -> Result<()> {
        tokio::select! {
            biased;
            Some(event) = self.failures.recv() => bail!("the connection failed: {event}"),
            result = send(&self.context, &self.subject, entries) => result,
        }
    }
}

async fn send(context: &jetstream::Context, subject: &Subject, entries: &[Entry]) -> Result<()> {
    // The library blocks at 5,000 acknowledgements that nobody has awaited.
    for window in entries.chunks(1000) {
        let sends = window.iter().map(|entry| send_one(context, subject, entry));
        futures::future::join_all(sends).await.into_iter().collect::<Result<()>>()?;
    }
    Ok(())
}

async fn send_one(context: &jetstream::Context, subject: &Subject, entry: &Entry) -> Result<()> {
    let message = entry.message();
    let publish = PublishMessage::build().message_id(&message.id).payload(message.body.clone());
    let acknowledged = match context.send_publish(subject.clone(), publish).await {
        Ok(ack) => ack.await,
        Err(error) => Err(error),
    };
    entry.settle(match acknowledged {
        Ok(_) => Outcome::Accepted,
        Err(error) => outcome_of(error, subject)?,
    });
    Ok(())
}

/// Fails if the error concerns the connection.
fn outcome_of(error: PublishError, subject: &Subject) -> Result<Outcome> {
    let reply = error.source().and_then(|source| source.downcast_ref::<jetstream::Error>());
    Ok(match (error.kind(), reply.map(jetstream::Error::error_code)) {
        (PublishErrorKind::MaxPayloadExceeded, _)
        | (_, Some(ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM)) => {
            Outcome::Refused(error.to_string())
        }
        (PublishErrorKind::StreamNotFound, _) => Outcome::Failed(format!(
            "no JetStream stream captures the subject `{subject}`: create one"
        )),
        (_, Some(_)) => Outcome::Failed(error.to_string()),
        (_, None) => return Err(error.into()),
    })
}
