//! Encrypts and decrypts content in frames of AES-256-GCM. Each byte is copied once, into the buffer
//! of its frame, and transformed there.
//!
//! Every attempt to write an object or part has its own salt, and so its own key. Each frame repeats
//! the salt, so a range can be read without fetching the start of its part.

use crate::{AesGcm, AesLibrary, Key, Salt};
use ashlar_types::encryption::{OVERHEAD_BYTES, PAYLOAD_BYTES, Segment};
use bytes::{Buf, Bytes};
use std::collections::VecDeque;

const SALT_BYTES: usize = size_of::<Salt>();

/// Turns the plaintext of one object or part into frames.
pub struct Encryptor {
    cipher: AesGcm,
    salt: Salt,
    index: u64,
    capacity: usize,
    /// Empty, or the salt and some plaintext.
    frame: Vec<u8>,
}

impl Encryptor {
    /// `part` is 0 for a whole object. `size_hint` only sizes the buffer.
    pub fn new(data_key: &Key, salt: Salt, part: u16, size_hint: u64) -> Self {
        let capacity = in_frame(size_hint.min(PAYLOAD_BYTES) + OVERHEAD_BYTES);
        Self { cipher: cipher(data_key, &salt, part), salt, index: 0, capacity, frame: Vec::new() }
    }

    /// Consumes `input` until a frame is complete. A full frame is held back until more input shows
    /// that it is not the last.
    pub fn push(&mut self, input: &mut Bytes) -> Option<Bytes> {
        if self.frame.is_empty() && !input.is_empty() {
            self.frame.reserve_exact(self.capacity);
            self.frame.extend(self.salt);
        }
        fill(&mut self.frame, SALT_BYTES + in_frame(PAYLOAD_BYTES), input);
        (!input.is_empty()).then(|| self.seal(false))
    }

    /// The last frame, unless the content is empty.
    pub fn finish(mut self) -> Option<Bytes> {
        (!self.frame.is_empty()).then(|| self.seal(true))
    }

    fn seal(&mut self, is_last: bool) -> Bytes {
        let mut frame = std::mem::take(&mut self.frame);
        let tag = self.cipher.seal(nonce(self.index, is_last), &[], &mut frame[SALT_BYTES..]);
        frame.extend(tag);
        self.index += 1;
        frame.into()
    }
}

/// A frame was altered, moved, or encrypted with another key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("frame {index} of part {part} of an encrypted object failed authentication")]
pub struct FrameError {
    part: u16,
    index: u64,
}

/// Turns the frames that cover a span into its plaintext.
pub struct Decryptor {
    data_key: Key,
    /// What remains to be returned.
    segments: VecDeque<Segment>,
    /// Of the first frame that was read in the current part.
    cipher: Option<(Salt, AesGcm)>,
    frame: Vec<u8>,
}

impl Decryptor {
    /// Expects the stored bytes from the start of the frame in which the first segment begins.
    pub fn new(data_key: Key, segments: Vec<Segment>) -> Self {
        Self { data_key, segments: segments.into(), cipher: None, frame: Vec::new() }
    }

    /// Whether the whole span has been returned.
    pub fn is_finished(&self) -> bool {
        self.segments.is_empty()
    }

    /// Consumes `input` until a frame is complete, authenticates it, and returns its wanted bytes.
    pub fn push(&mut self, input: &mut Bytes) -> Result<Option<Bytes>, FrameError> {
        let Some(&Segment { part, size, from, to, .. }) = self.segments.front() else {
            return Ok(None);
        };
        let index = from / PAYLOAD_BYTES;
        let start = index * PAYLOAD_BYTES;
        let end = size.min(start + PAYLOAD_BYTES);
        let length = in_frame(end - start + OVERHEAD_BYTES);
        self.frame.reserve_exact(length - self.frame.len());
        fill(&mut self.frame, length, input);
        if self.frame.len() < length {
            return Ok(None);
        }
        let plain = self.open(part, nonce(index, end == size)).ok_or(FrameError { part, index })?;
        if end < to {
            self.segments[0].from = end;
        } else {
            self.segments.pop_front();
            self.cipher = None;
        }
        Ok(Some(plain.slice(in_frame(from - start)..in_frame(to.min(end) - start))))
    }

    fn open(&mut self, part: u16, nonce: [u8; 12]) -> Option<Bytes> {
        let mut frame = std::mem::take(&mut self.frame);
        let (salt, sealed) = frame.split_first_chunk_mut::<SALT_BYTES>()?;
        let (first_salt, cipher) =
            self.cipher.get_or_insert_with(|| (*salt, cipher(&self.data_key, salt, part)));
        if salt != first_salt {
            return None;
        }
        let length = cipher.open(nonce, &[], sealed)?.len();
        Some(Bytes::from(frame).slice(SALT_BYTES..SALT_BYTES + length))
    }
}

fn fill(frame: &mut Vec<u8>, length: usize, input: &mut Bytes) {
    let count = input.len().min(length - frame.len());
    frame.extend_from_slice(&input[..count]);
    input.advance(count);
}

fn cipher(data_key: &Key, salt: &Salt, part: u16) -> AesGcm {
    data_key.cipher(AesLibrary::for_this_cpu(), salt, "frames", &part.to_le_bytes())
}

fn nonce(index: u64, is_last: bool) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(&index.to_le_bytes());
    nonce[8] = u8::from(is_last);
    nonce
}

fn in_frame(bytes: u64) -> usize {
    usize::try_from(bytes).expect("a frame has at most 64 KiB")
}
