//! Copies an object into an open multipart upload, and then completes or aborts the upload.
//!
//! Migrations, restores, mirrors and peers each create their own upload and supply the steps.

#[cfg(test)]
mod tests;

use futures::{StreamExt as _, TryStreamExt as _, stream};

/// The result of a step that did not fail.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step<T, R> {
    Done(T),
    /// The copy must not be completed, for example because its source is gone.
    Abandoned(R),
}

/// What the next attempt does after an error.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recovery {
    /// It creates a new upload, so an error aborts this one. A failed abort is ignored.
    Restart,
    /// It continues this upload, so an error leaves it open. The destination tracks the parts, so their order is not kept.
    Resume,
}

/// Calls `copy_part` with each index below `parts`, and `complete` with the results.
///
/// The first part that fails or is abandoned cancels the others. An abandoned upload is always aborted.
pub(crate) async fn copy<P, T, R, E, Part, Complete, Abort>(
    recovery: Recovery,
    parts: usize,
    parts_at_once: usize,
    copy_part: impl Fn(usize) -> Part,
    complete: impl FnOnce(Vec<P>) -> Complete,
    abort: impl FnOnce() -> Abort,
) -> Result<Step<T, R>, E>
where
    Part: Future<Output = Result<Step<P, R>, E>>,
    Complete: Future<Output = Result<Step<T, R>, E>>,
    Abort: Future<Output = Result<(), E>>,
{
    let attempt = async {
        let copies = stream::iter(0..parts).map(copy_part);
        let mut copies = match recovery {
            Recovery::Restart => copies.buffered(parts_at_once).left_stream(),
            Recovery::Resume => copies.buffer_unordered(parts_at_once).right_stream(),
        };
        let mut copied = Vec::with_capacity(parts);
        while let Some(step) = copies.try_next().await? {
            match step {
                Step::Done(part) => copied.push(part),
                Step::Abandoned(reason) => return Ok(Step::Abandoned(reason)),
            }
        }
        Box::pin(complete(copied)).await
    };
    let result = attempt.await;
    match (&result, recovery) {
        (Ok(Step::Done(_)), _) | (Err(_), Recovery::Resume) => {}
        (Ok(Step::Abandoned(_)), Recovery::Resume) => Box::pin(abort()).await?,
        (_, Recovery::Restart) => Box::pin(abort()).await.unwrap_or_default(),
    }
    result
}
