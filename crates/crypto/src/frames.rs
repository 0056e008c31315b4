//! Encrypts and decrypts content in frames of AES-256-GCM. Each byte is copied once, into the buffer
//! of its frame, and transformed there.
//!
//! Every attempt to write an object or part has its own salt, and so its own key. Each frame repeats
//! the salt, so a range can be read without fetching the start of its part.
//!
//! A frame whose plaintext was compressed is padded with zeroes to its usual length. Offsets are therefore the same as without
//! compression, and the compression of the extent removes the padding.

use crate::{AesGcm, AesLibrary, Key, Salt};
use ashlar_types::encryption::{OVERHEAD_BYTES, PAYLOAD_BYTES, Segment};
use bytes::{Buf, Bytes};
use std::collections::VecDeque;

const SALT_BYTES: usize = size_of::<Salt>();
const TAG_BYTES: usize = 16;
/// A compressed frame ends with the length of its sealed part and this mark, where any other frame has its tag.
const COMPRESSED_MARK: [u8; 12] = [0; 12];
const TRAILER_BYTES: usize = size_of::<u32>() + COMPRESSED_MARK.len();
/// After an incompressible frame, so many are not tried.
const SKIPPED_FRAMES: u64 = 15;

/// Turns the plaintext of one object or part into frames.
pub struct Encryptor {
    cipher: AesGcm,
    salt: Salt,
    index: u64,
    capacity: usize,
    /// Empty, or the salt and some plaintext.
    frame: Vec<u8>,
    /// The next frame to try to compress.
    compress_from: u64,
    may_compress: bool,
}

impl Encryptor {
    /// `part` is 0 for a whole object. `size_hint` only sizes the buffer.
    pub fn new(data_key: &Key, salt: Salt, part: u16, size_hint: u64) -> Self {
        let capacity = in_frame(size_hint.min(PAYLOAD_BYTES) + OVERHEAD_BYTES);
        let (cipher, frame) = (cipher(data_key, &salt, part), Vec::new());
        Self {
            cipher,
            salt,
            index: 0,
            capacity,
            frame,
            compress_from: u64::MAX,
            may_compress: true,
        }
    }

    /// Compresses each frame before it is encrypted. The stored bytes then reveal how well each compresses.
    pub fn enable_compression(&mut self) {
        if self.may_compress {
            self.compress_from = 0;
        }
    }

    /// Makes [`Self::enable_compression`] have no effect, for frames that another cluster may have to read.
    pub fn forbid_compression(&mut self) {
        self.may_compress = false;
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
        let (length, block) = (frame.len() + TAG_BYTES, self.compress(&frame[SALT_BYTES..]));
        if let Some(block) = &block {
            frame.truncate(SALT_BYTES);
            frame.extend_from_slice(block);
        }
        let nonce = nonce(self.index, is_last, block.is_some());
        let tag = self.cipher.seal(nonce, &[], &mut frame[SALT_BYTES..]);
        frame.extend(tag);
        if block.is_some() {
            let sealed =
                u32::try_from(frame.len() - SALT_BYTES).expect("a frame has at most 64 KiB");
            frame.resize(length - TRAILER_BYTES, 0);
            frame.extend(sealed.to_le_bytes());
            frame.extend(COMPRESSED_MARK);
        }
        self.index += 1;
        frame.into()
    }

    fn compress(&mut self, plain: &[u8]) -> Option<Vec<u8>> {
        if self.index < self.compress_from {
            return None;
        }
        let block = ashlar_compress::compress(plain);
        if block.is_none() {
            self.compress_from = self.index + 1 + SKIPPED_FRAMES;
        }
        block.filter(|block| block.len() + TRAILER_BYTES <= plain.len())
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
        let plain = self.open(part, index, end == size).ok_or(FrameError { part, index })?;
        if end < to {
            self.segments[0].from = end;
        } else {
            self.segments.pop_front();
            self.cipher = None;
        }
        Ok(Some(plain.slice(in_frame(from - start)..in_frame(to.min(end) - start))))
    }

    fn open(&mut self, part: u16, index: u64, is_last: bool) -> Option<Bytes> {
        let mut frame = std::mem::take(&mut self.frame);
        let (salt, sealed) = frame.split_first_chunk_mut::<SALT_BYTES>()?;
        let (first_salt, cipher) =
            self.cipher.get_or_insert_with(|| (*salt, cipher(&self.data_key, salt, part)));
        if salt != first_salt {
            return None;
        }
        if sealed.ends_with(&COMPRESSED_MARK) {
            return open_compressed(cipher, nonce(index, is_last, true), sealed);
        }
        let length = cipher.open(nonce(index, is_last, false), &[], sealed)?.len();
        Some(Bytes::from(frame).slice(SALT_BYTES..SALT_BYTES + length))
    }
}

fn open_compressed(cipher: &AesGcm, nonce: [u8; 12], padded: &mut [u8]) -> Option<Bytes> {
    let mut plain = vec![0; padded.len() - TAG_BYTES];
    let (padded, trailer) = padded.split_last_chunk_mut::<TRAILER_BYTES>()?;
    let length = u32::from_le_bytes(*trailer.first_chunk()?);
    let (sealed, padding) = padded.split_at_mut_checked(length.try_into().ok()?)?;
    if padding.iter().fold(0, |all, byte| all | byte) != 0 {
        return None;
    }
    ashlar_compress::decompress(cipher.open(nonce, &[], sealed)?, &mut plain).then(|| plain.into())
}

fn fill(frame: &mut Vec<u8>, length: usize, input: &mut Bytes) {
    let count = input.len().min(length - frame.len());
    frame.extend_from_slice(&input[..count]);
    input.advance(count);
}

fn cipher(data_key: &Key, salt: &Salt, part: u16) -> AesGcm {
    data_key.cipher(AesLibrary::for_this_cpu(), salt, "frames", &part.to_le_bytes())
}

fn nonce(index: u64, is_last: bool, is_compressed: bool) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(&index.to_le_bytes());
    nonce[8] = u8::from(is_last);
    nonce[9] = u8::from(is_compressed);
    nonce
}

fn in_frame(bytes: u64) -> usize {
    usize::try_from(bytes).expect("a frame has at most 64 KiB")
}
