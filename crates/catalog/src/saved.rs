//! Counts the bytes that compression saves. They are part of a bucket's usage, and equal the sum over its referenced extents.

use crate::CatalogError;
use crate::history::HiddenRow;
use crate::key::{self, family};
use crate::row::{ExtentsRow, ObjectContent, ObjectRow, PartRow, UsageRow, VersionRow};
use crate::step::{Step, put_usage};
use ashlar_types::{BucketId, Extent, decode};

pub(crate) fn saved_bytes(extents: &[Extent]) -> u64 {
    extents.iter().map(Extent::saved_bytes).fold(0, u64::saturating_add)
}

/// The sum over the extents that a row of an object family owns.
pub(crate) fn saved_in_row(row: &[u8], value: &[u8]) -> Result<u64, CatalogError> {
    let of_object = |object: &ObjectRow| match &object.content {
        ObjectContent::Plain(content) => saved_bytes(&content.extents),
        ObjectContent::Parts(_) => 0,
    };
    Ok(match row.first() {
        Some(&family::CURRENT) => of_object(&decode(value)?),
        Some(&family::VERSION) if !key::is_null_pointer(row) => {
            VersionRow::read(value)?.as_older().object().map_or(0, of_object)
        }
        Some(&family::HIDDEN) => HiddenRow::read(value)?.into_owner().as_ref().map_or(0, of_object),
        Some(&family::PART) => saved_bytes(&decode::<PartRow>(value)?.content.extents),
        Some(&family::EXTENTS) => saved_bytes(&decode::<ExtentsRow>(value)?.extents),
        _ => 0,
    })
}

impl Step<'_, '_> {
    /// Updates usage for replacing extents that save `old` bytes with ones that save `new` bytes.
    pub(crate) fn count_saved(
        &mut self,
        bucket: BucketId,
        old: u64,
        new: u64,
    ) -> Result<(), CatalogError> {
        if old == new {
            return Ok(());
        }
        let before = self.usage(bucket)?;
        let saved = before.saved.checked_sub(old).and_then(|rest| rest.checked_add(new));
        let saved =
            saved.ok_or(CatalogError::Inconsistent("usage is not the sum of the extents"))?;
        put_usage(self.txn, key::usage(self.range, bucket), &UsageRow { saved, ..before });
        Ok(())
    }
}
