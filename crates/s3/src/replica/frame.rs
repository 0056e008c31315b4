//! The frames of a POST: two lengths, a message, its content, and the CRC-64 of all that.
//!
//! A signature does not cover a streamed body, so the checksum is what detects damage on the way.

use super::Message;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::storage::upload::Upload;
use crate::storage::{Content, Failure};
use ashlar_crc::crc64;
use ashlar_types::{decode, encode};
use bytes::{Buf as _, Bytes};
use futures::{StreamExt as _, TryStreamExt as _, stream};

/// A body up to this size is read whole, and may have many frames. A longer one has exactly one.
pub const BATCH_BYTES_MAX: u64 = 2 << 20;
const MESSAGE_BYTES_MAX: usize = 64 << 10;
const LENGTHS_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 8;

fn head(message: &Message, content_bytes: u64) -> Vec<u8> {
    let message = encode(message);
    [&(message.len() as u64).to_be_bytes()[..], &content_bytes.to_be_bytes(), &message].concat()
}

/// Adds a frame to a batch.
pub fn append_frame(batch: &mut Vec<u8>, message: &Message, content: &[u8]) {
    let start = batch.len();
    batch.extend(head(message, content.len() as u64));
    batch.extend_from_slice(content);
    let checksum = crc64(0, &batch[start..]);
    batch.extend(checksum.to_be_bytes());
}

/// A body with one frame, and its length.
pub fn streamed_frame(message: &Message, length: u64, content: Content) -> (u64, Content) {
    let head = Bytes::from(head(message, length));
    let total = length + (head.len() + CHECKSUM_BYTES) as u64;
    let pieces = stream::iter([Ok(head)]).chain(content).boxed();
    let next = |state: Option<(Content, u64)>| async move {
        let Some((mut pieces, checksum)) = state else { return Ok(None) };
        Ok::<_, Failure>(Some(match pieces.try_next().await? {
            Some(piece) => (piece.clone(), Some((pieces, crc64(checksum, &piece)))),
            None => (Bytes::copy_from_slice(&checksum.to_be_bytes()), None),
        }))
    };
    (total, stream::try_unfold(Some((pieces, 0)), next).boxed())
}

/// The lengths of the head and the content.
fn lengths(mut bytes: &[u8]) -> S3Result<(usize, u64)> {
    let message = bytes.try_get_u64().ok().and_then(|length| usize::try_from(length).ok());
    let message = message.filter(|length| *length <= MESSAGE_BYTES_MAX);
    let lengths = message.map(|length| LENGTHS_BYTES + length).zip(bytes.try_get_u64().ok());
    lengths.ok_or_else(|| malformed("a length is not valid"))
}

fn message_of(head: &[u8]) -> S3Result<Message> {
    decode(&head[LENGTHS_BYTES..]).map_err(|error| malformed(&error.to_string()))
}

/// Takes the first frame from a batch.
pub(crate) fn split_frame(batch: &mut Bytes) -> S3Result<(Message, Bytes)> {
    let (head, content) = lengths(batch)?;
    let end = usize::try_from(content).ok().and_then(|content| content.checked_add(head));
    let end = end.filter(|end| *end <= batch.len().saturating_sub(CHECKSUM_BYTES));
    let frame = batch.split_to(end.ok_or_else(|| malformed("a frame is truncated"))?);
    if batch.get_u64() != crc64(0, &frame) {
        return Err(damaged());
    }
    Ok((message_of(&frame[..head])?, frame.slice(head..)))
}

/// Reads the head of a body with one frame. The content fails at its end unless the frame and the request are intact.
pub(crate) async fn open_frame(body: Upload) -> S3Result<(Message, u64, Content)> {
    let total = body.length();
    let mut reader = FrameReader { body, buffered: Bytes::new(), checksum: 0 };
    let mut head = reader.exactly(LENGTHS_BYTES).await?;
    let (head_bytes, length) = lengths(&head)?;
    if total.checked_sub((head_bytes + CHECKSUM_BYTES) as u64) != Some(length) {
        return Err(malformed("a large body must have exactly one frame"));
    }
    head.extend(reader.exactly(head_bytes - LENGTHS_BYTES).await?);
    let next = |(mut reader, left): (FrameReader, u64)| async move {
        if left == 0 {
            return reader.finish().await.map(|()| None).map_err(Failure::from);
        }
        let piece = reader.some(usize::try_from(left).unwrap_or(usize::MAX)).await?;
        let left = left - piece.len() as u64;
        Ok(Some((piece, (reader, left))))
    };
    Ok((message_of(&head)?, length, stream::try_unfold((reader, length), next).boxed()))
}

struct FrameReader {
    body: Upload,
    buffered: Bytes,
    checksum: u64,
}

impl FrameReader {
    async fn some(&mut self, limit: usize) -> S3Result<Bytes> {
        if self.buffered.is_empty() {
            self.buffered = self.body.next().await?.ok_or(Code::IncompleteBody)?;
        }
        let piece = self.buffered.split_to(limit.min(self.buffered.len()));
        self.checksum = crc64(self.checksum, &piece);
        Ok(piece)
    }

    async fn exactly(&mut self, length: usize) -> S3Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while bytes.len() < length {
            bytes.extend_from_slice(&self.some(length - bytes.len()).await?);
        }
        Ok(bytes)
    }

    async fn finish(mut self) -> S3Result<()> {
        let expected = self.checksum.to_be_bytes();
        if self.exactly(CHECKSUM_BYTES).await? != expected {
            return Err(damaged());
        }
        // The lengths match, so this is the end. Reading it verifies the request's signature and authorisation.
        self.body.next().await?;
        crate::storage::failure::done(self.body.finish([0; 16])).map(drop)
    }
}

fn malformed(problem: &str) -> S3Error {
    S3Error::new(Code::InvalidRequest, format!("the replication request is malformed: {problem}"))
}

fn damaged() -> S3Error {
    S3Error::new(Code::BadDigest, "a replica was damaged on its way")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::Action;
    use ashlar_types::UploadId;

    fn message() -> Message {
        Message { key: "k".into(), resync_ms: 3, action: Action::Part(UploadId(1), 2, None) }
    }

    fn content(bytes: &[u8]) -> Content {
        stream::iter(Vec::from_iter(bytes.chunks(5).map(|it| Ok(Bytes::copy_from_slice(it)))))
            .boxed()
    }

    async fn collect(content: Content) -> Result<Vec<u8>, Failure> {
        Ok(content.try_collect::<Vec<_>>().await?.concat())
    }

    async fn read(body: &[u8]) -> Option<(Message, Vec<u8>)> {
        let (message, _, rest) =
            open_frame(Upload::copied(content(body), body.len() as u64)).await.ok()?;
        Some((message, collect(rest).await.ok()?))
    }

    #[tokio::test]
    async fn both_writers_give_the_documented_bytes_and_both_readers_accept_them() {
        let mut batch = Vec::new();
        append_frame(&mut batch, &message(), b"some text");
        assert_eq!(hex::encode(&batch[..24]), "0000000000000008000000000000000901016b0304010200");
        let (length, streamed) = streamed_frame(&message(), 9, content(b"some text"));
        assert_eq!((length, collect(streamed).await.unwrap()), (batch.len() as u64, batch.clone()));
        assert_eq!(read(&batch).await, Some((message(), b"some text".to_vec())));
        assert_eq!(split_frame(&mut batch.into()).unwrap(), (message(), "some text".into()));
    }

    #[test]
    fn the_variants_of_apply_version_16_keep_their_bytes() {
        use crate::replica::{Response, SiteFingerprint};
        use ashlar_types::replication::Tombstone;
        use ashlar_types::{Generation, VersionName};
        let (position, hold_position) = (Generation(4), Generation(5));
        let tombstone =
            Tombstone { position, name: VersionName::Null, hold_position, is_expiration: false };
        let action = Action::RemoveBypassed(tombstone, Generation(6));
        let all = (
            action,
            Response::SiteVersions(Vec::new(), None),
            SiteFingerprint { acl: 8, class: 9 },
        );
        assert_eq!(hex::encode(postcard::to_vec(&all).unwrap()), "0704000500060300000809");
    }

    #[tokio::test]
    async fn any_changed_or_missing_byte_is_detected() {
        let mut batch = Vec::new();
        append_frame(&mut batch, &message(), b"some text");
        for index in 0..batch.len() {
            let mut changed = batch.clone();
            changed[index] ^= 0x81;
            for body in [changed, batch[..index].to_vec()] {
                assert_eq!(read(&body).await, None, "{index}");
                assert!(split_frame(&mut body.into()).is_err(), "{index}");
            }
        }
    }
}
