//! The header in which a ping reply lists the disks that are saturated but make progress.
//!
//! An entry is a 16-byte disk ID, big endian. Older releases neither send nor read the header.

use ashlar_types::DiskId;
use tonic::metadata::{MetadataMap, MetadataValue};

const HEADER: &str = "ashlar-busy-bin";
/// This header and that of [`crate::devices`] share HTTP/2's default limit of 16 KiB.
const HEADERS_BYTES_MAX: usize = 15 << 10;
const ENCODED_ENTRY_BYTES: usize = 22;

/// Adds the header, with as many disks as the other headers leave room for.
pub fn write(headers: &mut MetadataMap, disks: impl IntoIterator<Item = DiskId>) {
    let used: usize = headers.as_ref().values().map(http::HeaderValue::len).sum();
    let disks =
        disks.into_iter().take(HEADERS_BYTES_MAX.saturating_sub(used) / ENCODED_ENTRY_BYTES);
    let bytes: Vec<u8> = disks.flat_map(|disk| disk.0.to_be_bytes()).collect();
    if !bytes.is_empty() {
        headers.insert_bin(HEADER, MetadataValue::from_bytes(&bytes));
    }
}

/// Reads the header. Empty if it is absent.
pub fn read(headers: &MetadataMap) -> Vec<DiskId> {
    let bytes = headers.get_bin(HEADER).and_then(|value| value.to_bytes().ok()).unwrap_or_default();
    bytes.as_chunks().0.iter().map(|&id| DiskId(u128::from_be_bytes(id))).collect()
}
