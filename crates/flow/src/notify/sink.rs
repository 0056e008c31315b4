//! The connection to one target, of any kind.

use super::targets::printable;
use super::webhook::Webhook;
use anyhow::{Context, Result, ensure};
use ashlar_brokers::{Broker, Message, Outcome, Settings};
use ashlar_host::{Host, Monotonic};
use ashlar_outbound::Outbound;
use ashlar_types::notification::Target;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const BROKER_TIMEOUT: Duration = Duration::from_secs(30);

/// The content of [`Target::sealed_secrets`], as JSON. A field that is added later needs a default.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Secrets {
    pub(crate) url: String,
    pub(crate) password: Option<String>,
    pub(crate) signing_secret: Option<String>,
    /// Set for an S3 store, whose secret key is the password.
    pub(crate) access_key: Option<String>,
    pub(crate) region: Option<String>,
    /// In bytes per second.
    pub(crate) bandwidth: Option<u64>,
    pub(crate) client_cert_pem: Option<String>,
    pub(crate) client_key_pem: Option<String>,
}

pub(super) struct Sink {
    /// The settings that it was built from.
    pub(super) target: Target,
    host: Host,
    client: Client,
}

enum Client {
    Webhook(Box<Webhook>),
    Broker(Box<Broker>),
}

/// The result of an attempt. It omits the messages that were not sent.
#[derive(Default)]
pub(super) struct Sent {
    /// Indexes of messages.
    pub(super) acknowledged: Vec<usize>,
    /// The target objects to these messages, and may accept others.
    pub(super) refused: Vec<(usize, String)>,
    pub(super) failed: Vec<(usize, String)>,
    /// The last error of either kind.
    pub(super) error: Option<String>,
}

impl Sent {
    pub(super) fn add(&mut self, index: usize, outcome: Outcome) {
        let (list, error) = match outcome {
            Outcome::Accepted => return self.acknowledged.push(index),
            Outcome::Refused(error) => (&mut self.refused, error),
            Outcome::Failed(error) => (&mut self.failed, error),
        };
        list.push((index, printable(&error)));
        self.error = Some(error);
    }
}

impl Secrets {
    pub(super) fn is_webhook(&self) -> bool {
        let scheme = self.url.split_once("://").map_or("", |(scheme, _)| scheme);
        self.access_key.is_none()
            && ["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known))
    }
}

impl Sink {
    /// Validates the settings without contacting the target, and sets the kind and endpoint in [`Sink::target`].
    pub(super) fn new(
        host: &Host,
        mut target: Target,
        secrets: &Secrets,
        mut outbound: Outbound,
    ) -> Result<Self> {
        ensure!(!target.is_store(), "the target is an S3 store, and receives no notifications");
        ensure!(
            secrets.region.is_none() && secrets.bandwidth.is_none(),
            "only an S3 store has a region or a bandwidth limit; it needs an access key"
        );
        let client = if secrets.is_webhook() {
            ensure!(target.topic.is_none(), "a webhook has no topic");
            if let Some(pem) = &target.ca_pem {
                outbound = outbound.trusting(pem.as_bytes()).context("cannot use the CA file")?;
            }
            let webhook = Webhook::new(host, outbound, secrets)?;
            (target.kind, target.endpoint) = ("webhook".to_owned(), webhook.endpoint());
            Client::Webhook(Box::new(webhook))
        } else {
            ensure!(
                target.is_operator_target,
                "the URL must start with https:// or http://; only the cluster's operator can add a broker"
            );
            ensure!(
                secrets.signing_secret.is_none(),
                "only a webhook has a signing secret, and its URL starts with https:// or http://"
            );
            let settings = Settings {
                url: &secrets.url,
                topic: target.topic.as_deref().unwrap_or_default(),
                password: secrets.password.as_deref(),
                ca_pem: target.ca_pem.as_deref(),
            };
            let certificate = super::targets::client_certificate(secrets)?;
            let broker = Broker::with_client_certificate(settings, certificate)?;
            (target.kind, target.endpoint) = (broker.kind().to_owned(), broker.endpoint());
            Client::Broker(Box::new(broker))
        };
        Ok(Self { target, host: host.clone(), client })
    }

    pub(super) fn into_webhook(self) -> Option<Webhook> {
        match self.client {
            Client::Webhook(webhook) => Some(*webhook),
            Client::Broker(_) => None,
        }
    }

    /// Fails if the address guard would refuse the target now.
    pub(super) async fn check_address(&self) -> Result<()> {
        match &self.client {
            Client::Webhook(webhook) => webhook.check_address().await,
            Client::Broker(_) => Ok(()),
        }
    }

    /// Sends messages with distinct keys, in any order. No request starts after `deadline`, except the first.
    pub(super) async fn send(&mut self, messages: &[Message], deadline: Monotonic) -> Sent {
        let broker = match &mut self.client {
            Client::Webhook(webhook) => return webhook.send(messages, deadline).await,
            Client::Broker(broker) => broker,
        };
        let publishing = Box::pin(broker.publish_each(messages));
        let outcomes = self.host.clock.timeout(BROKER_TIMEOUT, publishing).await;
        let outcomes = outcomes.unwrap_or_else(|_| {
            let error =
                format!("the broker did not acknowledge within {} s", BROKER_TIMEOUT.as_secs());
            vec![Outcome::Failed(error); messages.len()]
        });
        let mut sent = Sent::default();
        outcomes.into_iter().enumerate().for_each(|(index, outcome)| sent.add(index, outcome));
        sent
    }
}
