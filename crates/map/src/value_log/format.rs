//! Records, pointers and usage rows, as described in `docs/formats/value-log.md`.

use ashlar_catalog::is_inline_content;
use std::io;

pub(super) const HEADER_BYTES: usize = 12;
/// No key of the catalog starts like this.
pub(super) const USAGE_PREFIX: &[u8] = b"\xffvalue-log";
/// The catalog's inline rows start with their format number, 1.
const POINTER_TAG: u8 = 0xff;
const FORMAT: u8 = 1;

/// The location of a record. The checksum also exposes an intact record in the wrong place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pointer {
    pub(super) file: u64,
    pub(super) offset: u64,
    pub(super) bytes: u32,
    pub(super) checksum: u32,
}

impl Pointer {
    pub(super) fn encode(self) -> Vec<u8> {
        let (file, offset) = (self.file.to_le_bytes(), self.offset.to_le_bytes());
        let (bytes, checksum) = (self.bytes.to_le_bytes(), self.checksum.to_le_bytes());
        [&[POINTER_TAG][..], &file, &offset, &bytes, &checksum].concat()
    }

    /// Returns `None` if the row holds its value itself.
    pub(super) fn decode(key: &[u8], value: &[u8]) -> Option<Self> {
        let mut rest = value.strip_prefix(&[POINTER_TAG]).filter(|_| is_inline_content(key))?;
        let (file, offset) = (take_u64(&mut rest)?, take_u64(&mut rest)?);
        let (bytes, checksum) = (take_u32(&mut rest)?, take_u32(&mut rest)?);
        rest.is_empty().then_some(Self { file, offset, bytes, checksum })
    }

    /// The pointer to the record whose header starts `rest`.
    pub(super) fn from_header(file: u64, offset: u64, mut rest: &[u8]) -> Option<Self> {
        let (checksum, bytes) = (take_u32(&mut rest)?, take_u32(&mut rest)?);
        Some(Self { file, offset, bytes, checksum })
    }

    /// Verifies the record, and returns its key and value.
    pub(super) fn parse(self, mut record: &[u8]) -> Option<(&[u8], &[u8])> {
        let is_intact = take_u32(&mut record)? == self.checksum
            && crc32c::crc32c(record) == self.checksum
            && take_u32(&mut record)? == self.bytes;
        let key_bytes = take_u32(&mut record).filter(|_| is_intact)?;
        record.split_at_checked(key_bytes as usize)
    }

    pub(super) fn end(self) -> u64 {
        self.offset.saturating_add(self.bytes.into())
    }

    pub(super) fn value_bytes(self, key: &[u8]) -> usize {
        (self.bytes as usize).saturating_sub(HEADER_BYTES + key.len())
    }
}

/// Appends a record, and returns its checksum and length.
pub(super) fn put_record(out: &mut Vec<u8>, key: &[u8], value: &[u8]) -> io::Result<(u32, u32)> {
    let narrow = |length: usize| u32::try_from(length).map_err(io::Error::other);
    let (start, bytes) = (out.len(), narrow(HEADER_BYTES + key.len() + value.len())?);
    for part in [&[0; 4][..], &bytes.to_le_bytes(), &narrow(key.len())?.to_le_bytes(), key, value] {
        out.extend_from_slice(part);
    }
    let checksum = crc32c::crc32c(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
    Ok((checksum, bytes))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Usage {
    /// The end of the file's last committed record.
    pub(super) length: u64,
    /// The size of the records that rows point to.
    pub(super) live_bytes: u64,
}

impl Usage {
    pub(super) fn encode(self) -> Vec<u8> {
        [&[FORMAT][..], &self.length.to_le_bytes(), &self.live_bytes.to_le_bytes()].concat()
    }

    /// Also returns the file number.
    pub(super) fn decode(key: &[u8], value: &[u8]) -> Option<(u64, Self)> {
        let number = u64::from_be_bytes(key.strip_prefix(USAGE_PREFIX)?.try_into().ok()?);
        let mut rest = value.strip_prefix(&[FORMAT])?;
        let (length, live_bytes) = (take_u64(&mut rest)?, take_u64(&mut rest)?);
        (rest.is_empty() && live_bytes <= length).then_some((number, Self { length, live_bytes }))
    }
}

pub(super) fn usage_key(number: u64) -> Vec<u8> {
    [USAGE_PREFIX, &number.to_be_bytes()].concat()
}

fn take_u32(bytes: &mut &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?))
}

fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_these_bytes() {
        let mut record = Vec::new();
        let (checksum, bytes) = put_record(&mut record, b"dk", b"value").unwrap();
        assert_eq!(record, b"\xb5\x06\xc0\x2d\x13\0\0\0\x02\0\0\0dkvalue");
        let pointer = Pointer { file: 3, offset: 256, bytes, checksum };
        assert_eq!(pointer.parse(&record), Some((&b"dk"[..], &b"value"[..])));
        let row = b"\xff\x03\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\x13\0\0\0\xb5\x06\xc0\x2d";
        assert_eq!(pointer.encode(), row);
        assert_eq!([b"dk", b"ck"].map(|key| Pointer::decode(key, row)), [Some(pointer), None]);

        let usage = Usage { length: 275, live_bytes: 19 };
        let key = b"\xffvalue-log\0\0\0\0\0\0\0\x03";
        let row = b"\x01\x13\x01\0\0\0\0\0\0\x13\0\0\0\0\0\0\0";
        assert_eq!((usage_key(3), usage.encode()), (key.to_vec(), row.to_vec()));
        assert_eq!(Usage::decode(key, row), Some((3, usage)));
    }
}
