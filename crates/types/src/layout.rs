//! How the content of an extent is stored.
//!
//! The fields of [`Extent`] are fixed, so the two highest bits of its cell size state the encoding. Releases without
//! compression reject such a cell size, and so never misread the extent.

use crate::devices::{DeviceClass, Table};
use crate::{CELL_BYTES_MAX, EXTENT_BYTES_MAX, Extent, Profile};
use serde::{Deserialize, Serialize};

/// The lower bits are the stored length, and the cells have the greatest size.
const COMPRESSED: u32 = 1 << 31;
/// The lower bits are the cell size.
const INCOMPRESSIBLE: u32 = 1 << 30;

/// Whether the shards of an extent hold its content as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Encoding {
    /// They do, and compression has not been tried.
    Plain,
    /// They do, because compression saves too little.
    Incompressible,
    /// They hold it in zstd frames.
    Zstd,
}

impl Extent {
    /// Its encoding.
    pub fn encoding(&self) -> Encoding {
        match self.cell_bytes & (COMPRESSED | INCOMPRESSIBLE) {
            COMPRESSED => Encoding::Zstd,
            INCOMPRESSIBLE => Encoding::Incompressible,
            _ => Encoding::Plain,
        }
    }

    /// The number of bytes that are erasure-coded.
    pub fn stored_length(&self) -> u64 {
        match self.encoding() {
            Encoding::Zstd => u64::from(self.cell_bytes & !COMPRESSED),
            Encoding::Plain | Encoding::Incompressible => self.length,
        }
    }

    /// The cell size of its full stripes, for any encoding.
    pub fn stored_cell_bytes(&self) -> u32 {
        match self.encoding() {
            Encoding::Plain => self.cell_bytes,
            Encoding::Incompressible => self.cell_bytes & !INCOMPRESSIBLE,
            Encoding::Zstd => CELL_BYTES_MAX,
        }
    }

    /// The bytes that compression saves, before erasure coding.
    pub fn saved_bytes(&self) -> u64 {
        self.length.saturating_sub(self.stored_length())
    }

    /// Declares that the bytes of this plain extent are the compressed form of a content with this length and checksum.
    ///
    /// # Panics
    /// If the extent is too long, or its cells do not have the greatest size.
    #[must_use]
    pub fn into_compressed(self, length: u64, crc64: u64) -> Self {
        assert!(self.cell_bytes == CELL_BYTES_MAX && self.length <= EXTENT_BYTES_MAX);
        let stored = u32::try_from(self.length).expect("the length was checked");
        Self { cell_bytes: COMPRESSED | stored, length, crc64, ..self }
    }

    /// Marks a plain extent as incompressible. Other extents are unchanged.
    #[must_use]
    pub fn into_incompressible(self) -> Self {
        match self.encoding() {
            Encoding::Plain => Self { cell_bytes: self.cell_bytes | INCOMPRESSIBLE, ..self },
            Encoding::Incompressible | Encoding::Zstd => self,
        }
    }

    /// Its table and encoding.
    pub fn layout(&self) -> Layout {
        Layout::new(Table::new(self.profile, self.pg.device()), self.encoding())
    }
}

/// The properties of an extent that re-encoding can change.
///
/// It is stored as a profile whose two highest bits in each byte hold the device class and the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "[u8; 2]", try_from = "[u8; 2]")]
#[non_exhaustive]
pub struct Layout {
    /// The profile and device class.
    pub table: Table,
    /// The encoding.
    pub encoding: Encoding,
}

/// In the order of their stored numbers.
const ENCODINGS: [Encoding; 3] = [Encoding::Plain, Encoding::Incompressible, Encoding::Zstd];

impl Layout {
    /// Combines the two.
    pub fn new(table: Table, encoding: Encoding) -> Self {
        Self { table, encoding }
    }
}

impl From<Layout> for [u8; 2] {
    fn from(Layout { table, encoding }: Layout) -> Self {
        let device = table.device.map_or(0, DeviceClass::number);
        [table.profile.data | device << 6, table.profile.parity | (encoding as u8) << 6]
    }
}

impl TryFrom<[u8; 2]> for Layout {
    type Error = &'static str;

    fn try_from([first, second]: [u8; 2]) -> Result<Self, Self::Error> {
        let profile = Profile { data: first & 63, parity: second & 63 };
        let device = DeviceClass::with_number((first >> 6).into());
        let encoding = ENCODINGS.get(usize::from(second >> 6)).ok_or("unknown encoding")?;
        let layout = Self::new(Table::new(profile, device), *encoding);
        let is_valid = profile.data > 0 && profile.width() <= 32 && first >> 6 < 3;
        is_valid.then_some(layout).ok_or("invalid profile or device class")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ExtentId, Ownership, PgId, SessionId, SlotSet};

    #[test]
    fn bytes_of_each_encoding() {
        let plain = Extent {
            id: ExtentId { session: SessionId(1), counter: 2 },
            pg: PgId(1_000_000_002),
            profile: Profile::RS_4_2,
            cell_bytes: CELL_BYTES_MAX,
            length: 300,
            missing: SlotSet::EMPTY,
            ownership: Ownership::Owned,
            crc64: 7,
        };
        let all =
            [plain.clone(), plain.clone().into_incompressible(), plain.into_compressed(1000, 8)];
        let found = all.map(|extent| {
            let stored = postcard::to_vec(&extent.layout()).unwrap();
            assert_eq!(postcard::from_bytes(&stored), Ok(extent.layout()));
            assert_eq!((extent.stored_length(), extent.stored_cell_bytes()), (300, CELL_BYTES_MAX));
            (extent.cell_bytes, extent.saved_bytes(), stored)
        });
        let expected = [
            (0x0004_0000, 0, vec![0x84, 0x02]),
            (0x4004_0000, 0, vec![0x84, 0x42]),
            (0x8000_012c, 700, vec![0x84, 0x82]),
        ];
        assert_eq!(found, expected);
    }
}
