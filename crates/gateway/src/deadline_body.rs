//! Keeps a request's deadline in force while its response is sent. Downloads and long copies still call the cluster then.

use ashlar_client::Deadline;
use http_body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};

pub(crate) struct DeadlineBody<B> {
    pub(crate) body: B,
    pub(crate) deadline: Deadline,
}

impl<B: Body + Unpin> Body for DeadlineBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let Self { body, deadline } = self.get_mut();
        deadline.enter(|| Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
