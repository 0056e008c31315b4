//! The bytes of a journal file: a header, then records that each hold a stream and one of its segments.

use super::format::{SEGMENT_BYTES_MAX, Segment, Stream, invalid};
use ashlar_host::{Disk, File, OpenMode};
use ashlar_types::{ClusterId, RangeId};
use bytes::{Buf, Bytes};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The magic bytes and the format.
const HEADER: &[u8] = b"ashlarjn\x02\x00";
const STREAM_BYTES: usize = 40;

/// The records of each stream, in the order in which they were written.
pub(super) type Records = BTreeMap<Stream, Vec<Record>>;

/// The location of a verified segment.
#[derive(Debug, Clone)]
pub(super) struct Record {
    path: Arc<Path>,
    offset: u64,
    stream: Stream,
    first: u64,
    pub(super) last: u64,
    pub(super) time_ms: u64,
}

impl Record {
    pub(super) fn segment(&self, disk: &dyn Disk) -> io::Result<Segment> {
        let (stream, segment) = read_record(&*disk.open(&self.path, OpenMode::Read)?, self.offset)?;
        if (stream, segment.first, segment.last) != (self.stream, self.first, self.last) {
            return Err(invalid("the journal changed after it was verified"));
        }
        Ok(segment)
    }
}

/// Refuses a corrupt segment, which would hide all later records.
pub(super) fn encode(segments: &[(Stream, Bytes)], starts_file: bool) -> io::Result<Vec<u8>> {
    let mut bytes = if starts_file { HEADER.to_vec() } else { Vec::new() };
    for (stream, segment) in segments {
        if Segment::decode(*stream, segment.clone()).is_none() {
            return Err(invalid("received a corrupt segment"));
        }
        bytes.extend(stream.encode());
        bytes.extend_from_slice(segment);
    }
    Ok(bytes)
}

/// Adds the valid prefix of a file to `records`. Fails if that is not the whole file.
pub(super) fn read(disk: &dyn Disk, path: &Path, records: &mut Records) -> io::Result<()> {
    let (file, mut header) = (disk.open(path, OpenMode::Read)?, [0_u8; HEADER.len()]);
    file.read_exact_at(&mut header, 0)?;
    if header.as_slice() != HEADER {
        return Err(invalid("the journal header is corrupt or has a newer format"));
    }
    let (path, length) = (Arc::<Path>::from(path), file.len()?);
    let mut offset = HEADER.len() as u64;
    while offset < length {
        let (stream, Segment { first, last, time_ms, bytes, .. }) = read_record(&*file, offset)?;
        let record = Record { path: path.clone(), offset, stream, first, last, time_ms };
        records.entry(stream).or_default().push(record);
        offset += (STREAM_BYTES + bytes.len()) as u64;
    }
    Ok(())
}

/// The records that extend a log which ends at `index`, without a gap.
pub(super) fn continuation(records: &[Record], mut index: u64) -> Vec<Record> {
    let mut chosen = Vec::new();
    for record in records {
        if index < record.last && record.first <= index + 1 {
            index = record.last;
            chosen.push(record.clone());
        }
    }
    chosen
}

fn read_record(file: &dyn File, offset: u64) -> io::Result<(Stream, Segment)> {
    let corrupt = || invalid(&format!("incomplete or corrupt at byte {offset}"));
    // The stream, and the segment's length and first index.
    let mut head = [0_u8; STREAM_BYTES + 12];
    if file.read_at(&mut head, offset)? < head.len() {
        return Err(corrupt());
    }
    let mut fields = head.as_slice();
    let (cluster, life) = (ClusterId(fields.get_u128_le()), fields.get_u128_le());
    let (range, length) = (RangeId(fields.get_u64_le()), fields.get_u32_le() as usize);
    let stream = Stream::at(cluster, life, range, fields.get_u64_le());
    let start = offset + STREAM_BYTES as u64;
    if length > SEGMENT_BYTES_MAX || start + length as u64 > file.len()? {
        return Err(corrupt());
    }
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, start)?;
    Ok((stream, Segment::decode(stream, bytes.into()).ok_or_else(corrupt)?))
}
