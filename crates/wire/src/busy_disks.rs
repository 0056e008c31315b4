//! The headers in which a ping reply lists the disks that are saturated but make progress, and those that are stalled.
//!
//! An entry is a 16-byte disk ID, big endian. Older releases neither send nor read the headers.

use ashlar_types::DiskId;
use tonic::metadata::{MetadataMap, MetadataValue};

const BUSY_HEADER: &str = "ashlar-busy-bin";
const STALLED_HEADER: &str = "ashlar-stalled-bin";
/// These headers and that of [`crate::devices`] share HTTP/2's default limit of 16 KiB.
const HEADERS_BYTES_MAX: usize = 15 << 10;
const ENCODED_ENTRY_BYTES: usize = 22;

/// Adds the busy disks, as many as the other headers leave room for.
pub fn write(headers: &mut MetadataMap, disks: impl IntoIterator<Item = DiskId>) {
    write_list(headers, BUSY_HEADER, disks);
}

/// Adds the stalled disks, as many as the other headers leave room for.
pub fn write_stalled(headers: &mut MetadataMap, disks: impl IntoIterator<Item = DiskId>) {
    write_list(headers, STALLED_HEADER, disks);
}

/// Reads the busy disks. Empty if the header is absent.
pub fn read(headers: &MetadataMap) -> Vec<DiskId> {
    read_list(headers, BUSY_HEADER)
}

/// Reads the stalled disks. Empty if the header is absent.
pub fn read_stalled(headers: &MetadataMap) -> Vec<DiskId> {
    read_list(headers, STALLED_HEADER)
}

fn write_list(
    headers: &mut MetadataMap,
    name: &'static str,
    disks: impl IntoIterator<Item = DiskId>,
) {
    let used: usize = headers.as_ref().values().map(http::HeaderValue::len).sum();
    let disks =
        disks.into_iter().take(HEADERS_BYTES_MAX.saturating_sub(used) / ENCODED_ENTRY_BYTES);
    let bytes: Vec<u8> = disks.flat_map(|disk| disk.0.to_be_bytes()).collect();
    if !bytes.is_empty() {
        headers.insert_bin(name, MetadataValue::from_bytes(&bytes));
    }
}

fn read_list(headers: &MetadataMap, name: &'static str) -> Vec<DiskId> {
    let bytes = headers.get_bin(name).and_then(|value| value.to_bytes().ok()).unwrap_or_default();
    bytes.as_chunks().0.iter().map(|&id| DiskId(u128::from_be_bytes(id))).collect()
}
