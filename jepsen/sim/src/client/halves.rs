//! Uploads that pause halfway at a shared barrier, so that a fault can be timed between the halves.

use super::{Client, place};
use crate::content::content_of;
use ashlar_check::Action;
use ashlar_s3::{Failure, PutObject, Upload};
use ashlar_types::{Description, WriteCondition};
use bytes::Bytes;
use futures::StreamExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::watch;

/// The barrier. Clones share its state.
#[derive(Clone, Default)]
pub(crate) struct Halt {
    reached: Arc<AtomicUsize>,
    is_over: watch::Sender<bool>,
}

impl Halt {
    /// The number of uploads whose gateways have consumed the first half.
    pub(crate) fn reached(&self) -> usize {
        self.reached.load(Ordering::Relaxed)
    }

    /// Releases all current and future uploads.
    pub(crate) fn end(&self) {
        self.is_over.send_replace(true);
    }

    async fn stand(self) {
        self.reached.fetch_add(1, Ordering::Relaxed);
        // Cannot fail, because `self` holds a sender.
        drop(self.is_over.subscribe().wait_for(|is_over| *is_over).await);
    }
}

impl Client {
    /// Writes the next value, and holds back its second half until `halt` is released.
    pub(crate) async fn put_in_halves(
        &self,
        gateway: usize,
        key: &str,
        length: usize,
        halt: &Halt,
    ) {
        let value = self.recorder.new_value(length);
        let bytes = Some(length as u64);
        let action = Action::Put { key: key.to_owned(), value, bytes, version: None };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &action);
        let (place, condition) = (place(key), WriteCondition::Always);
        let put = PutObject { place, condition, description: Description::default(), token: None };
        let body = halves(&content_of(value, length), halt.clone());
        let reply = self.ask(gateway, move |backend| async move { backend.put(put, body).await });
        let end = self.end_of_write(&reply.await);
        self.recorder.end(operation, self.number, number, action, end);
    }
}

fn halves(content: &Bytes, halt: Halt) -> Upload {
    let middle = content.len() / 2;
    let (first, second) = (content.slice(..middle), content.slice(middle..));
    let first = futures::stream::once(async move { Ok::<_, Failure>(first) });
    let second = futures::stream::once(async move {
        halt.stand().await;
        Ok::<_, Failure>(second)
    });
    Upload::copied(first.chain(second).boxed(), content.len() as u64)
}
