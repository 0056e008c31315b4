//! Turns the broker's replies into the outcomes of a channel's messages.

use crate::Outcome;
use crate::connection::Entry;
use amqprs::callbacks::{ChannelCallback, ConnectionCallback};
use amqprs::channel::Channel;
use amqprs::connection::Connection;
use amqprs::error::Error;
use amqprs::{Ack, BasicProperties, Cancel, Close, CloseChannel, Nack, Return};
use anyhow::{Result, bail};
use async_trait::async_trait;
use std::collections::BTreeMap;
use tokio::sync::mpsc;

pub(super) enum Event {
    /// With `is_multiple`, it also covers all unconfirmed messages before `tag`.
    Confirmed {
        tag: u64,
        is_multiple: bool,
        outcome: Outcome,
    },
    /// The broker returns an unroutable message, and then acknowledges it.
    Returned {
        id: String,
        reason: String,
    },
    Closed(String),
}

#[derive(Default)]
pub(super) struct Confirms {
    /// The delivery tag of the latest message.
    sent: u64,
    /// By delivery tag.
    unconfirmed: BTreeMap<u64, Entry>,
}

impl Confirms {
    /// Registers the channel's next message.
    pub(super) fn add(&mut self, entry: Entry) {
        self.sent += 1;
        self.unconfirmed.insert(self.sent, entry);
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Lets repetitions of unconfirmed messages take the outcome of their first attempt.
    pub(super) fn resume(&mut self, entries: &[Entry]) {
        for earlier in self.unconfirmed.values_mut() {
            if let Some(entry) =
                entries.iter().find(|entry| entry.message().id == earlier.message().id)
            {
                *earlier = entry.clone();
            }
        }
    }

    /// Fails if the channel can no longer be used.
    pub(super) fn apply(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Confirmed { tag, is_multiple, outcome } => {
                let first = if is_multiple { 0 } else { tag };
                while let Some((&found, entry)) = self.unconfirmed.range(first..=tag).next() {
                    entry.settle(outcome.clone());
                    self.unconfirmed.remove(&found);
                }
            }
            Event::Returned { id, reason } => {
                for entry in self.unconfirmed.values().filter(|entry| entry.message().id == id) {
                    entry.settle(Outcome::Failed(reason.clone()));
                }
                self.unconfirmed.retain(|_, entry| entry.message().id != id);
            }
            Event::Closed(reason) => {
                let limit = size_limit(&reason).unwrap_or(usize::MAX);
                for entry in
                    self.unconfirmed.values().filter(|entry| entry.message().body.len() > limit)
                {
                    entry.settle(Outcome::Refused(format!(
                        "the message exceeds the broker's limit of {limit} bytes"
                    )));
                }
                bail!("{reason}");
            }
        }
        Ok(())
    }
}

/// RabbitMQ reports an oversized message only in the text with which it closes the channel.
fn size_limit(reason: &str) -> Option<usize> {
    reason
        .split_once("PRECONDITION_FAILED - message size ")?
        .1
        .rsplit_once("max size ")?
        .1
        .parse()
        .ok()
}

pub(super) struct Listener(pub(super) mpsc::Sender<Event>);

impl Listener {
    async fn report(&self, event: Event) {
        self.0.send(event).await.ok();
    }

    /// The error keeps the library from replying, which panics if the connection has been lost in the meantime.
    async fn end(&self, reason: String) -> Error {
        self.report(Event::Closed(reason.clone())).await;
        Error::ChannelUseError(reason)
    }
}

#[async_trait]
impl ConnectionCallback for Listener {
    async fn close(&mut self, _: &Connection, close: Close) -> Result<(), Error> {
        let reason = format!("the broker closed the connection: {}", close.reply_text());
        self.report(Event::Closed(reason)).await;
        Ok(())
    }

    async fn blocked(&mut self, _: &Connection, _: String) {}

    async fn unblocked(&mut self, _: &Connection) {}

    async fn secret_updated(&mut self, _: &Connection) {}
}

#[async_trait]
impl ChannelCallback for Listener {
    async fn close(&mut self, _: &Channel, close: CloseChannel) -> Result<(), Error> {
        let reason = format!("the broker closed the channel: {}", close.reply_text());
        Err(self.end(reason).await)
    }

    async fn cancel(&mut self, _: &Channel, _: Cancel) -> Result<(), Error> {
        Err(self.end("the broker cancelled a consumer that does not exist".to_owned()).await)
    }

    async fn flow(&mut self, _: &Channel, _: bool) -> Result<bool, Error> {
        Err(self.end("the broker paused the channel".to_owned()).await)
    }

    async fn publish_ack(&mut self, _: &Channel, ack: Ack) {
        let (tag, is_multiple) = (ack.delivery_tag(), ack.mutiple());
        self.report(Event::Confirmed { tag, is_multiple, outcome: Outcome::Accepted }).await;
    }

    async fn publish_nack(&mut self, _: &Channel, nack: Nack) {
        let (tag, is_multiple) = (nack.delivery_tag(), nack.multiple());
        let reason = "the broker rejected a message: check whether the queue is full".to_owned();
        self.report(Event::Confirmed { tag, is_multiple, outcome: Outcome::Failed(reason) }).await;
    }

    async fn publish_return(
        &mut self,
        _: &Channel,
        returned: Return,
        properties: BasicProperties,
        _: Vec<u8>,
    ) {
        let (key, text) = (returned.routing_key(), returned.reply_text());
        let reason =
            format!("no queue receives the routing key `{key}` ({text}): declare or bind one");
        let event = match properties.message_id().cloned() {
            Some(id) => Event::Returned { id, reason },
            None => Event::Closed(reason),
        };
        self.report(event).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::message;

    fn sent(sizes: &[usize]) -> (Confirms, Vec<Entry>) {
        let entries: Vec<_> =
            (1..).zip(sizes).map(|(id, &bytes)| Entry::new(message(id, bytes))).collect();
        let mut confirms = Confirms::default();
        entries.iter().for_each(|entry| confirms.add(entry.clone()));
        (confirms, entries)
    }

    #[test]
    fn a_rejected_or_returned_message_does_not_affect_the_others() {
        let (mut confirms, entries) = sent(&[1; 5]);
        let (accepted, failed) = (Outcome::Accepted, Outcome::Failed("no".to_owned()));
        for event in [
            Event::Confirmed { tag: 2, is_multiple: false, outcome: failed.clone() },
            Event::Returned { id: "3".to_owned(), reason: "no".to_owned() },
            Event::Confirmed { tag: 4, is_multiple: true, outcome: accepted.clone() },
        ] {
            confirms.apply(event).unwrap();
        }
        let outcomes: Vec<_> = entries.iter().map(Entry::outcome).collect();
        assert_eq!(
            outcomes,
            [Some(&accepted), Some(&failed), Some(&failed), Some(&accepted), None]
        );
        assert!(confirms.is_waiting());
    }

    #[test]
    fn a_late_confirm_settles_the_repetition() {
        let (mut confirms, _) = sent(&[1]);
        let entries = [1, 2].map(|id| Entry::new(message(id, 1)));
        confirms.resume(&entries);
        confirms
            .apply(Event::Confirmed { tag: 1, is_multiple: true, outcome: Outcome::Accepted })
            .unwrap();
        assert_eq!(entries.each_ref().map(Entry::outcome), [Some(&Outcome::Accepted), None]);
    }

    #[test]
    fn a_closed_channel_refuses_only_oversized_messages() {
        let (mut confirms, entries) = sent(&[10, 11]);
        let reason = "PRECONDITION_FAILED - message size 11 is larger than configured max size 10";
        assert!(confirms.apply(Event::Closed(reason.to_owned())).is_err());
        assert_eq!(entries[0].outcome(), None);
        assert!(matches!(entries[1].outcome(), Some(Outcome::Refused(_))));
    }
}
