//! Adapters for the API of earlier releases.

use crate::{Broker, BrokerError, Message, Outcome, describe};

impl Broker {
    /// Succeeds if [`Self::publish_each`] reports that all messages were accepted. Without messages, it only connects.
    pub async fn publish(&mut self, messages: &[Message]) -> Result<(), BrokerError> {
        if messages.is_empty() {
            let result = self.send(&[]).await;
            return result.map_err(|error| BrokerError(describe(&error, self.password.as_deref())));
        }
        self.publish_each(messages).await.into_iter().try_for_each(|outcome| match outcome {
            Outcome::Accepted => Ok(()),
            Outcome::Refused(text) | Outcome::Failed(text) => Err(BrokerError(text)),
        })
    }
}
