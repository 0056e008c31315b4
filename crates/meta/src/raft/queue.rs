//! openraft's channels: tokio's, with each message boxed to save memory.
//!
//! Tokio allocates slots in blocks of 32. A group has four channels with messages of several
//! hundred bytes, so even an idle group would hold tens of KiB. A box costs tens of nanoseconds,
//! while handling a message takes microseconds.

use crate::raft::rt::{
    Mpsc, MpscReceiver, MpscSender, MpscWeakSender, OptionalSend, SendError, TryRecvError,
};
use std::ops::RangeInclusive;
use tokio::sync::{Semaphore, mpsc};

/// The channel implementation given to openraft.
#[derive(Debug)]
pub(crate) struct Queues;

/// The sending half.
pub(crate) struct BoxedSender<T>(mpsc::Sender<Box<T>>);

/// The receiving half.
pub(crate) struct BoxedReceiver<T>(mpsc::Receiver<Box<T>>);

/// A sender that does not keep the channel open.
pub(crate) struct WeakBoxedSender<T>(mpsc::WeakSender<Box<T>>);

impl<T> Clone for BoxedSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Clone for WeakBoxedSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl Mpsc for Queues {
    type Sender<T: OptionalSend> = BoxedSender<T>;
    type Receiver<T: OptionalSend> = BoxedReceiver<T>;
    type WeakSender<T: OptionalSend> = WeakBoxedSender<T>;

    fn channel<T: OptionalSend>(buffer: usize) -> (BoxedSender<T>, BoxedReceiver<T>) {
        let (entrance, exit) = mpsc::channel(buffer);
        (BoxedSender(entrance), BoxedReceiver(exit))
    }

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=Semaphore::MAX_PERMITS
    }
}

impl<T: OptionalSend> MpscSender<Queues, T> for BoxedSender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        self.0.send(Box::new(message)).await.map_err(|closed| SendError(*closed.0))
    }

    fn downgrade(&self) -> WeakBoxedSender<T> {
        WeakBoxedSender(self.0.downgrade())
    }
}

impl<T: OptionalSend> MpscReceiver<T> for BoxedReceiver<T> {
    async fn recv(&mut self) -> Option<T> {
        self.0.recv().await.map(|message| *message)
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        let taken = self.0.try_recv().map(|message| *message);
        taken.map_err(|error| match error {
            mpsc::error::TryRecvError::Empty => TryRecvError::Empty,
            mpsc::error::TryRecvError::Disconnected => TryRecvError::Disconnected,
        })
    }
}

impl<T: OptionalSend> MpscWeakSender<Queues, T> for WeakBoxedSender<T> {
    fn upgrade(&self) -> Option<BoxedSender<T>> {
        self.0.upgrade().map(BoxedSender)
    }
}
