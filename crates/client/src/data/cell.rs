//! One slot's part of a stripe, in the buffers in which it arrived.

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Consecutive pieces of a shard. As an HTTP body it has one frame for each piece.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cell(pub(crate) VecDeque<Bytes>);

impl From<Bytes> for Cell {
    fn from(bytes: Bytes) -> Self {
        Self([bytes].into())
    }
}

impl Body for Cell {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Poll::Ready(self.0.pop_front().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.iter().map(|piece| piece.len() as u64).sum())
    }
}
