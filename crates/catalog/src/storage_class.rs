//! Finds the storage class of the object that an extent belongs to.

use crate::CatalogError;
use crate::history::Entries;
use crate::row::{ObjectContent, ObjectRow, VersionRow};
use crate::txn::Txn;
use ashlar_types::{ExtentOwner, KeyPoint, STANDARD_CLASS, UploadId};
use std::collections::BTreeMap;

/// Parts of open uploads count as `STANDARD`. The class of an owner that no longer exists is
/// arbitrary, which is harmless because re-encoding it is refused.
pub(crate) fn of_owners<'a>(
    txn: &Txn<'_>,
    owners: impl Iterator<Item = &'a ExtentOwner>,
) -> Result<Vec<String>, CatalogError> {
    let (mut scanned, mut uploads) = (None, BTreeMap::new());
    let mut classes = Vec::new();
    for owner in owners {
        let class = match owner {
            ExtentOwner::Object { at, .. } => txn.current(at)?.as_ref().map(class_of),
            ExtentOwner::Version { at, generation, object } => {
                txn.object_at(at, *generation, *object)?.as_ref().map(class_of)
            }
            ExtentOwner::Part { at, upload, .. } => {
                if scanned.replace(at) != Some(at) {
                    uploads = of_uploads(txn, at)?;
                }
                uploads.get(upload).cloned()
            }
        };
        classes.push(class.unwrap_or_else(|| STANDARD_CLASS.to_owned()));
    }
    Ok(classes)
}

/// Scans the versions of a key, because the row that links a completed upload to its object expires.
fn of_uploads(txn: &Txn<'_>, at: &KeyPoint) -> Result<BTreeMap<UploadId, String>, CatalogError> {
    let mut versions = Entries::of_key(txn, at);
    let mut classes = BTreeMap::new();
    while let Some(found) = versions.next()? {
        if let VersionRow::Object(row) = &found.row
            && let ObjectContent::Parts(upload) = &row.content
        {
            classes.insert(*upload, class_of(row));
        }
    }
    Ok(classes)
}

fn class_of(row: &ObjectRow) -> String {
    row.attributes.storage_class().to_owned()
}
