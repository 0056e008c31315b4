//! The index of a sealed log file: its records without the payloads of entries (`docs/formats/wal.md`).
//!
//! Replaying an index has the same result as replaying the intact file. An index is only a cache: recovery reads the file itself if
//! the index is missing, damaged or made for other contents.

use crate::format::{BATCH_HEADER_BYTES, BatchHeader, BodyRecord, Kind};
use ashlar_host::{Disk, OpenMode};
use ashlar_types::RangeId;
use bytes::{Buf, Bytes};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

/// Includes the format number.
const MAGIC: &[u8; 8] = b"ashidx\x01\0";

/// What recovery needs of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Outline {
    pub(crate) kind: Kind,
    pub(crate) group: RangeId,
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// Of the record in its file.
    pub(crate) offset: u64,
    pub(crate) payload_bytes: u32,
    /// Empty for an entry.
    pub(crate) payload: Bytes,
}

impl Outline {
    /// Copies the payload, so that a vote does not keep its whole batch in memory.
    pub(crate) fn of((header, offset, payload): &BodyRecord, batch_offset: u64) -> Self {
        Self {
            kind: header.kind,
            group: header.group,
            index: header.index,
            term: header.term,
            offset: batch_offset + BATCH_HEADER_BYTES as u64 + offset,
            payload_bytes: u32::try_from(payload.len()).expect("its length came from a u32"),
            payload: Bytes::copy_from_slice(if header.kind.is_entry() { &[] } else { payload }),
        }
    }

    fn decode(bytes: &mut &[u8], previous_offset: u64) -> Option<Self> {
        let kind = Kind::from_number(bytes.try_get_u8().ok()?)?;
        let group = RangeId(take_number(bytes)?);
        let (index, term) = (take_number(bytes)?, take_number(bytes)?);
        let offset = previous_offset.checked_add(take_number(bytes)?)?;
        let payload_bytes = u32::try_from(take_number(bytes)?).ok()?;
        let stored = if kind.is_entry() { 0 } else { payload_bytes as usize };
        let payload = Bytes::copy_from_slice(bytes.split_off(..stored)?);
        Some(Self { kind, group, index, term, offset, payload_bytes, payload })
    }
}

/// The records of consecutive valid batches from the start of a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Index {
    pub(crate) first: BatchHeader,
    /// The offset after the last batch.
    pub(crate) end: u64,
    pub(crate) next_lsn: u64,
    pub(crate) records: Vec<Outline>,
}

impl Index {
    /// `None`: there is no usable index.
    pub(crate) fn load(disk: &(dyn Disk + 'static), dir: &Path, generation: u64) -> Option<Self> {
        Self::decode(&disk.read(&path(dir, generation)).ok()?)
    }

    /// Writes in place, because the checksum exposes a partial file.
    pub(crate) fn store(mut self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        self.drop_superseded_commits();
        let file = disk.open(&path(dir, self.first.generation), OpenMode::CreateNew)?;
        file.write_at(&self.encode(), 0)?;
        file.sync_data()?;
        disk.sync_dir(dir)
    }

    /// Nearly every append comes with a commit record, and only a group's last one has an effect.
    fn drop_superseded_commits(&mut self) {
        let mut groups = BTreeSet::new();
        self.records.reverse();
        self.records.retain(|record| record.kind != Kind::Committed || groups.insert(record.group));
        self.records.reverse();
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = [&MAGIC[..], &self.first.encode()].concat();
        bytes.extend(self.end.to_le_bytes());
        bytes.extend(self.next_lsn.to_le_bytes());
        let mut previous_offset = 0;
        for Outline { kind, group, index, term, offset, payload_bytes, payload } in &self.records {
            bytes.push(*kind as u8);
            let distance = offset - std::mem::replace(&mut previous_offset, *offset);
            for number in [group.0, *index, *term, distance, u64::from(*payload_bytes)] {
                put_number(&mut bytes, number);
            }
            bytes.extend_from_slice(payload);
        }
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (bytes, checksum) = bytes.split_last_chunk()?;
        if crc32c::crc32c(bytes) != u32::from_le_bytes(*checksum) {
            return None;
        }
        let mut bytes = bytes.strip_prefix(MAGIC)?;
        let first = BatchHeader::decode(bytes.split_off(..BATCH_HEADER_BYTES)?).ok()?;
        let (end, next_lsn) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
        let mut records: Vec<Outline> = Vec::new();
        while !bytes.is_empty() {
            let previous_offset = records.last().map_or(0, |record| record.offset);
            records.push(Outline::decode(&mut bytes, previous_offset)?);
        }
        Some(Self { first, end, next_lsn, records })
    }
}

/// Whether `file` is a log file with an index. Such a file is durable, and its next change replaces its first sector.
pub fn is_indexed_log_file(disk: &dyn Disk, file: &Path) -> io::Result<bool> {
    let (Some(dir), Some(_)) = (file.parent(), crate::files::number(file)) else {
        return Ok(false);
    };
    let mut header = [0; BATCH_HEADER_BYTES];
    disk.open(file, OpenMode::Read)?.read_at(&mut header, 0)?;
    Ok(BatchHeader::decode(&header).is_ok_and(|first| disk.exists(&path(dir, first.generation))))
}

pub(crate) fn path(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("index-{generation:010}"))
}

/// `None`: the path is not that of an index.
pub(crate) fn generation(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix("index-")?.parse().ok()
}

/// Removes an index if it exists.
pub(crate) fn remove(disk: &dyn Disk, dir: &Path, generation: u64) {
    let path = path(dir, generation);
    if disk.exists(&path)
        && let Err(error) = disk.remove_file(&path)
    {
        tracing::warn!(path = %path.display(), %error, "cannot delete a log index");
    }
}

/// Unsigned LEB128.
fn put_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    bytes.push(number.to_le_bytes()[0]);
}

fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = bytes.try_get_u8().ok()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::tests::{HEADER, hex};

    #[test]
    fn bytes_of_format_1() {
        let entry = Outline {
            kind: Kind::Entry,
            group: RangeId(u64::MAX),
            index: 300,
            term: 2,
            offset: 72,
            payload_bytes: 1,
            payload: Bytes::new(),
        };
        let (group, payload) = (RangeId(7), Bytes::from_static(b"v"));
        let vote =
            Outline { kind: Kind::Vote, group, index: 0, term: 0, offset: 121, payload, ..entry };
        let index = Index { first: HEADER, end: 512, next_lsn: 11, records: vec![entry, vote] };
        let bytes = index.encode();
        let parts = [
            "6173686964780100",
            &hex(&HEADER.encode()),
            "00020000000000000b00000000000000",
            "01ffffffffffffffffff01ac02024801",
            "02070000310176",
            "73578285",
        ];
        assert_eq!(hex(&bytes), parts.concat());
        assert_eq!(Index::decode(&bytes), Some(index));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!((Index::decode(&damaged), Index::decode(&bytes[..at])), (None, None));
        }
    }
}
