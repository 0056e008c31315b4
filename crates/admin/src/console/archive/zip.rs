//! The records of an uncompressed ZIP archive that is written without seeking (PKWARE's APPNOTE, section 4.3).
//!
//! The `zip` crate cannot stream a file over 4 GiB, or tell the length of an archive in advance.
//!
//! Content is wrapped in uncompressed deflate blocks (RFC 1951, section 3.2.4). Streaming readers such as Java's
//! `ZipInputStream` accept a checksum after the content only for deflated files.

use bytes::BufMut as _;
use jiff::Timestamp;
use jiff::tz::Offset;

/// The checksum follows the content, and the name is in UTF-8.
const FLAGS: u16 = 0x0808;
const VERSION: u16 = 20;
const VERSION_ZIP64: u16 = 45;
const MADE_ON_UNIX: u16 = 0x0300;
const DEFLATE: u16 = 8;
const BLOCK_BYTES: u64 = 65_535;
const BLOCK_HEADER_BYTES: u64 = 5;

pub(super) struct File {
    /// At most 64 KiB. It ends with a slash for a directory.
    pub(super) name: String,
    pub(super) size: u64,
    pub(super) modified: Timestamp,
}

impl File {
    /// The bytes before the content.
    pub(super) fn header(&self) -> Vec<u8> {
        let packed = self.packed_size();
        let extra = if is_large(packed) { zip64_field(&[self.size, packed]) } else { Vec::new() };
        [&b"PK\x03\x04"[..], &self.fields(0, &extra), self.name.as_bytes(), &extra].concat()
    }

    /// Adds block headers to the piece of content at `offset`. The piece must lie within the file.
    pub(super) fn pack(&self, mut offset: u64, mut piece: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(piece.len() + piece.len() / 1024 + 16);
        while !piece.is_empty() {
            if offset.is_multiple_of(BLOCK_BYTES) {
                out.extend(block_header(short(self.size - offset), false));
            }
            let room = usize::from(short(BLOCK_BYTES - offset % BLOCK_BYTES));
            let (part, rest) = piece.split_at(room.min(piece.len()));
            out.put_slice(part);
            offset += part.len() as u64;
            piece = rest;
        }
        out
    }

    /// The empty blocks that end the content.
    fn last_blocks(&self) -> Vec<u8> {
        // Readers disagree on whether exactly this size has a ZIP64 descriptor.
        if self.blocks_size() + BLOCK_HEADER_BYTES == u64::from(u32::MAX) {
            return [block_header(0, false), block_header(0, true)].concat();
        }
        block_header(0, true).to_vec()
    }

    fn blocks_size(&self) -> u64 {
        self.size + self.size.div_ceil(BLOCK_BYTES) * BLOCK_HEADER_BYTES
    }

    fn packed_size(&self) -> u64 {
        self.blocks_size() + self.last_blocks().len() as u64
    }

    /// The fields that the header and the directory share.
    fn fields(&self, crc: u32, extra: &[u8]) -> Vec<u8> {
        let (version, packed, size) = if extra.is_empty() {
            (VERSION, narrow(self.packed_size()), narrow(self.size))
        } else {
            (VERSION_ZIP64, u32::MAX, u32::MAX)
        };
        let mut out = Vec::new();
        out.put_u16_le(version);
        out.put_u16_le(FLAGS);
        out.put_u16_le(DEFLATE);
        out.put_u32_le(dos_time(self.modified));
        out.put_u32_le(crc);
        out.put_u32_le(packed);
        out.put_u32_le(size);
        out.put_u16_le(short(self.name.len()));
        out.put_u16_le(short(extra.len()));
        out
    }
}

/// The central directory of the files written so far.
#[derive(Default)]
pub(super) struct Directory {
    records: Vec<u8>,
    files: usize,
    offset: u64,
}

impl Directory {
    /// Records a file, and returns the bytes that follow its content.
    pub(super) fn add(&mut self, file: &File, crc: u32) -> Vec<u8> {
        let packed = file.packed_size();
        let (offset, extra) = match is_large(packed) || is_large(self.offset) {
            true => (u32::MAX, zip64_field(&[file.size, packed, self.offset])),
            false => (narrow(self.offset), Vec::new()),
        };
        let mode: u32 = if file.name.ends_with('/') { 0o040_755 } else { 0o100_644 };
        let out = &mut self.records;
        out.put_slice(b"PK\x01\x02");
        out.put_u16_le(MADE_ON_UNIX | VERSION_ZIP64);
        out.extend(file.fields(crc, &extra));
        out.put_bytes(0, 6); // comment length, disk, internal attributes
        out.put_u32_le(mode << 16);
        out.put_u32_le(offset);
        out.put_slice(file.name.as_bytes());
        out.extend(extra);

        let width = if is_large(packed) { 8 } else { 4 };
        let sizes = [packed, file.size].map(u64::to_le_bytes);
        let descriptor =
            [&b"PK\x07\x08"[..], &crc.to_le_bytes(), &sizes[0][..width], &sizes[1][..width]]
                .concat();
        self.files += 1;
        self.offset += (file.header().len() + descriptor.len()) as u64 + packed;
        [file.last_blocks(), descriptor].concat()
    }

    /// The bytes that end the archive.
    pub(super) fn finish(self) -> Vec<u8> {
        let Self { records: mut out, files, offset } = self;
        let size = out.len() as u64;
        if is_large(offset + size) || short(files) == u16::MAX {
            out.put_slice(b"PK\x06\x06");
            out.put_u64_le(44); // the rest of this record
            out.put_u16_le(MADE_ON_UNIX | VERSION_ZIP64);
            out.put_u16_le(VERSION_ZIP64);
            out.put_bytes(0, 8); // disks
            out.extend([files as u64, files as u64, size, offset].map(u64::to_le_bytes).concat());
            out.put_slice(b"PK\x06\x07");
            out.put_u32_le(0); // disk
            out.put_u64_le(offset + size);
            out.put_u32_le(1); // number of disks
        }
        out.put_slice(b"PK\x05\x06");
        out.put_bytes(0, 4); // disks
        out.put_u16_le(short(files));
        out.put_u16_le(short(files));
        out.put_u32_le(narrow(size));
        out.put_u32_le(narrow(offset));
        out.put_u16_le(0); // comment length
        out
    }
}

/// The length of an archive of these files.
pub(super) fn length<'a>(files: impl Iterator<Item = &'a File>) -> u64 {
    let mut directory = Directory::default();
    for file in files {
        directory.add(file, 0);
    }
    directory.offset + directory.finish().len() as u64
}

fn block_header(length: u16, is_last: bool) -> [u8; 5] {
    let [low, high] = length.to_le_bytes();
    [u8::from(is_last), low, high, !low, !high]
}

fn zip64_field(values: &[u64]) -> Vec<u8> {
    let mut out = vec![1, 0];
    out.put_u16_le(short(size_of_val(values)));
    out.extend(values.iter().flat_map(|value| value.to_le_bytes()));
    out
}

/// The format has no time zone, so the time stays in UTC.
fn dos_time(time: Timestamp) -> u32 {
    let time = Offset::UTC.to_datetime(time);
    let year = u32::from((time.year() - 1980).clamp(0, 127).unsigned_abs());
    [
        (time.month(), 4),
        (time.day(), 5),
        (time.hour(), 5),
        (time.minute(), 6),
        (time.second() / 2, 5),
    ]
    .into_iter()
    .fold(year, |packed, (value, bits)| (packed << bits) | u32::from(value.unsigned_abs()))
}

fn is_large(value: u64) -> bool {
    narrow(value) == u32::MAX
}

/// A field's maximum refers the reader to its ZIP64 counterpart.
fn narrow(value: u64) -> u32 {
    value.try_into().unwrap_or(u32::MAX)
}

fn short(value: impl TryInto<u16>) -> u16 {
    value.try_into().unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Cursor, Read as _, Seek as _, Write as _};

    #[test]
    fn content_inflates_however_it_is_divided() {
        for size in [0, 1, 65_534, 65_535, 65_536, 140_000] {
            let content: Vec<u8> = (0..251).cycle().take(size).collect();
            let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, &content);
            let file =
                File { name: "a".into(), size: size as u64, modified: Timestamp::UNIX_EPOCH };
            for step in [1000, 65_535, 1 << 20] {
                let (mut bytes, mut directory) = (file.header(), Directory::default());
                for (index, piece) in content.chunks(step).enumerate() {
                    bytes.extend(file.pack((index * step) as u64, piece));
                }
                bytes.extend(directory.add(&file, crc.try_into().unwrap()));
                bytes.extend(directory.finish());
                assert_eq!(bytes.len() as u64, length(std::iter::once(&file)));
                let mut archive = zip::ZipArchive::new(Cursor::new(bytes)).unwrap();
                let (mut entry, mut read) = (archive.by_index(0).unwrap(), Vec::new());
                assert_eq!(entry.compression(), zip::CompressionMethod::Deflated);
                entry.read_to_end(&mut read).unwrap();
                assert!(read == content, "{size} bytes in pieces of {step}");
            }
        }
    }

    #[test]
    fn another_implementation_reads_sizes_and_offsets_over_4_gib() {
        let modified = "2026-02-03T04:05:06Z".parse().unwrap();
        let files = [("ü/", 0), ("large", 5 << 30), ("last", 3)].map(|(name, size)| File {
            name: name.to_owned(),
            size,
            modified,
        });
        let (mut sparse, mut directory) = (tempfile::tempfile().unwrap(), Directory::default());
        for file in &files {
            sparse.write_all(&file.header()).unwrap();
            sparse.seek_relative(file.blocks_size().cast_signed()).unwrap();
            sparse.write_all(&directory.add(file, 7)).unwrap();
        }
        sparse.write_all(&directory.finish()).unwrap();
        assert_eq!(sparse.stream_position().unwrap(), length(files.iter()));
        let mut archive = zip::ZipArchive::new(sparse).unwrap();
        for file in &files {
            let read = archive.by_name(&file.name).unwrap();
            assert_eq!((read.size(), read.crc32()), (file.size, 7));
            assert_eq!(read.last_modified().unwrap().to_string(), "2026-02-03 04:05:06");
        }
    }
}
