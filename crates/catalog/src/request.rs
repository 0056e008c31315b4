//! Dispatches the commands that clients send for an object or an upload.

use crate::change::{Cause, Edit};
use crate::step::{Step, Stop};
use ashlar_types::lock::LockCheck;
use ashlar_types::{Applied, Attributes, RangeOp, Refusal};

impl Step<'_, '_> {
    /// Refuses every other command, which also limits what [`RangeOp::Attributed`] may contain.
    pub(crate) fn request(&mut self, op: &RangeOp) -> Result<Applied, Stop> {
        match op {
            RangeOp::Put(op) => self.put(op, &Attributes::default()),
            RangeOp::PutWith(op, attributes) => self.put(op, attributes),
            RangeOp::Delete(op) => self.delete(op, Cause::Delete),
            RangeOp::DeleteVersion(op) => {
                self.delete_version(op, LockCheck::default(), Cause::DeleteVersion)
            }
            RangeOp::DeleteVersionWith(op, check) => {
                self.delete_version(op, *check, Cause::DeleteVersion)
            }
            RangeOp::CreateUpload(op) => self.create_upload(op, &Attributes::default()),
            RangeOp::CreateUploadWith(op, attributes) => self.create_upload(op, attributes),
            RangeOp::PutPart(op) => self.put_part(op),
            RangeOp::CompleteUpload(op) => self.complete_upload(op, None),
            RangeOp::CompleteUploadWith(op, default) => self.complete_upload(op, Some(*default)),
            RangeOp::AbortUpload(op) => self.abort_upload(op),
            RangeOp::Redescribe(op) => self.redescribe(op, None),
            RangeOp::RedescribeWith(op, attributes) => self.redescribe(op, Some(attributes)),
            RangeOp::ChangeAttribute(op) => {
                self.change_attribute(op, LockCheck::default(), Edit::Attribute)
            }
            RangeOp::ChangeRetention(op, check) => {
                self.change_attribute(op, *check, Edit::Attribute)
            }
            RangeOp::Replicate(op) => self.replicate(op),
            RangeOp::RestoreKey(op) => self.restore_key(op),
            _ => Err(Refusal::Unsupported.into()),
        }
    }
}
