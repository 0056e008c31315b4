//! The bytes of an archive log: a header, then segments of entries.

use ashlar_host::{Disk, File, OpenMode};
use ashlar_types::{ClusterId, Epoch, LOST, RangeId};
use ashlar_wal::Entry;
use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

const MAGIC: &[u8; 8] = b"ashlarch";
const FORMAT: u16 = 1;
pub(super) const HEADER_BYTES: usize = 86;
/// Length, first index and time.
const SEGMENT_HEAD_BYTES: usize = 20;
/// Writers close a segment at about 1 MiB, so a greater length is corrupt.
pub(super) const SEGMENT_BYTES_MAX: usize = 64 << 20;

/// One history of one range. Within a stream, an index always identifies the same entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stream {
    /// The cluster.
    pub cluster: ClusterId,
    /// The number of restores that the log index reflects.
    pub generation: u64,
    /// The random id of the last restore, or 0.
    pub life: u128,
    /// The range.
    pub range: RangeId,
}

impl Stream {
    pub(crate) fn at(cluster: ClusterId, life: u128, range: RangeId, index: u64) -> Self {
        Self { cluster, generation: index / LOST, life, range }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u128_le(self.cluster.0);
        bytes.put_u128_le(self.life);
        bytes.put_u64_le(self.range.0);
        bytes
    }

    /// Includes the stream, so that a segment is invalid in any other log.
    fn checksum(self, bytes: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&self.encode()), bytes)
    }
}

/// The start of a log, which describes its base.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Header {
    /// The history that the copy belongs to.
    pub stream: Stream,
    /// The range's epoch in the base.
    pub epoch: Epoch,
    /// The last entry that the base includes.
    pub base_index: u64,
    /// The length of the base.
    pub base_bytes: u64,
    /// The leader's wall clock when it took the base.
    pub time_ms: u64,
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u16_le(FORMAT);
        bytes.extend(self.stream.encode());
        for field in [self.epoch.0, self.base_index, self.base_bytes, self.time_ms] {
            bytes.put_u64_le(field);
        }
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes
    }

    fn decode(bytes: &[u8; HEADER_BYTES]) -> io::Result<Self> {
        let (body, mut sum) = bytes.split_at(HEADER_BYTES - 4);
        let fields = body.strip_prefix(MAGIC).filter(|_| crc32c::crc32c(body) == sum.get_u32_le());
        let mut fields = fields.ok_or_else(|| invalid("the log header is corrupt"))?;
        if fields.get_u16_le() != FORMAT {
            return Err(invalid("the log has a newer format: upgrade this binary"));
        }
        let (cluster, life) = (ClusterId(fields.get_u128_le()), fields.get_u128_le());
        let [range, epoch, base_index, base_bytes, time_ms] =
            std::array::from_fn(|_| fields.get_u64_le());
        let stream = Stream::at(cluster, life, RangeId(range), base_index);
        Ok(Self { stream, epoch: Epoch(epoch), base_index, base_bytes, time_ms })
    }
}

/// One or more consecutive entries.
pub(super) struct Segment {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) time_ms: u64,
    pub(super) entries: Vec<Entry>,
    pub(super) bytes: Bytes,
}

impl Segment {
    /// `entries` must not be empty.
    pub(super) fn encode(stream: Stream, time_ms: u64, entries: &[Entry]) -> Bytes {
        let short = |length| u32::try_from(length).expect("a segment is far below 4 GiB");
        let body: usize = entries.iter().map(|entry| 12 + entry.payload.len()).sum();
        let length = SEGMENT_HEAD_BYTES + body + 4;
        let mut bytes = Vec::with_capacity(length);
        bytes.put_u32_le(short(length));
        bytes.put_u64_le(entries[0].index);
        bytes.put_u64_le(time_ms);
        for entry in entries {
            bytes.put_u64_le(entry.term);
            bytes.put_u32_le(short(entry.payload.len()));
            bytes.put_slice(&entry.payload);
        }
        bytes.put_u32_le(stream.checksum(&bytes));
        bytes.into()
    }

    /// Returns `None` if the bytes are not a segment of this stream.
    pub(super) fn decode(stream: Stream, bytes: Bytes) -> Option<Self> {
        let mut body = bytes.clone();
        let sum = body.split_off(bytes.len().checked_sub(4)?).get_u32_le();
        if stream.checksum(&body) != sum || body.try_get_u32_le().ok()? as usize != bytes.len() {
            return None;
        }
        let (first, time_ms) = (body.try_get_u64_le().ok()?, body.try_get_u64_le().ok()?);
        let mut entries = Vec::new();
        while !body.is_empty() {
            let (term, length) =
                (body.try_get_u64_le().ok()?, body.try_get_u32_le().ok()? as usize);
            let payload = (length <= body.len()).then(|| body.split_to(length))?;
            entries.push(Entry { index: first.checked_add(entries.len() as u64)?, term, payload });
        }
        Some(Self { first, last: entries.last()?.index, time_ms, entries, bytes })
    }

    /// Whether it contains the entry after `index`.
    pub(super) fn continues(&self, index: u64) -> bool {
        index < self.last && self.first <= index + 1
    }
}

/// Reads the valid prefix of a log.
pub(super) struct LogReader {
    file: Box<dyn File>,
    pub(super) header: Header,
    pub(super) length: u64,
    /// The end, last index and time of what has been read.
    pub(super) offset: u64,
    pub(super) last: u64,
    pub(super) time_ms: u64,
}

impl LogReader {
    pub(super) fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let (file, mut bytes) = (disk.open(path, OpenMode::Read)?, [0; HEADER_BYTES]);
        file.read_exact_at(&mut bytes, 0)?;
        let (header, length) = (Header::decode(&bytes)?, file.len()?);
        let (last, time_ms) = (header.base_index, header.time_ms);
        Ok(Self { file, header, length, offset: HEADER_BYTES as u64, last, time_ms })
    }

    /// Returns `None` at the end of the file, and at an incomplete or corrupt segment.
    pub(super) fn next_segment(&mut self) -> io::Result<Option<Segment>> {
        let (left, mut length) = (self.length.saturating_sub(self.offset), [0; 4]);
        if left < 4 {
            return Ok(None);
        }
        self.file.read_exact_at(&mut length, self.offset)?;
        let length = u32::from_le_bytes(length) as usize;
        if length > SEGMENT_BYTES_MAX || length as u64 > left {
            return Ok(None);
        }
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, self.offset)?;
        let segment = Segment::decode(self.header.stream, bytes.into());
        let Some(segment) = segment.filter(|segment| segment.continues(self.last)) else {
            return Ok(None);
        };
        self.offset += length as u64;
        (self.last, self.time_ms) = (segment.last, segment.time_ms);
        Ok(Some(segment))
    }

    pub(super) fn read_to_end(&mut self) -> io::Result<()> {
        while self.next_segment()?.is_some() {}
        Ok(())
    }
}

pub(super) fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
