//! The key and the content that a range command refers to.

use crate::migration::ImportAction;
use crate::replication::{Location, ReplicaChange, ReplicaContent};
use crate::{Content, Epoch, KeyPoint, RangeOp};

/// What a command for one key is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subject<'o> {
    /// The key.
    pub at: &'o KeyPoint,
    /// The content written for the command, which the range must from now on reference or delete.
    pub content: Option<&'o Content>,
}

impl RangeOp {
    /// The key and content; `None` unless this is a caller's command for one key.
    pub fn subject(&self) -> Option<Subject<'_>> {
        let (at, content) = match self {
            Self::Put(op) | Self::PutWith(op, _) => (&op.at, Some(&op.content)),
            Self::PutPart(op) => (&op.at, Some(&op.content)),
            Self::Abandon(op) => (&op.at, Some(&op.content)),
            Self::Recode(op) => (op.owner.at(), Some(&op.content)),
            Self::MoveInline(owner, content) => (owner.at(), Some(content)),
            Self::RestoreKey(op) => (&op.at, None),
            Self::Delete(op) => (&op.at, None),
            Self::DeleteVersion(op) | Self::DeleteVersionWith(op, _) => (&op.at, None),
            Self::CreateUpload(op) => (&op.at, None),
            Self::CompleteUpload(op) | Self::CompleteUploadWith(op, _) => (&op.at, None),
            Self::AbortUpload(op) => (&op.at, None),
            Self::Redescribe(op) | Self::RedescribeWith(op, _) => (&op.at, None),
            Self::CreateUploadWith(op, _) => (&op.at, None),
            Self::ChangeAttribute(op) | Self::ChangeRetention(op, _) => (&op.at, None),
            Self::MarkLost(op) => (op.owner.at(), None),
            Self::MarkIncompressible(op) => (op.0.at(), None),
            Self::ChangeSlice(step) => (&step.at, None),
            Self::Import(op) => match &op.action {
                ImportAction::Object(put, _) => (&op.at, Some(&put.content)),
                ImportAction::Part(part) => (&op.at, Some(&part.content)),
                _ => (&op.at, None),
            },
            Self::Replicate(op) => match &op.change {
                ReplicaChange::Version(
                    _,
                    Some(ReplicaContent { location: Location::Plain(content), .. }),
                ) => (&op.at, Some(content)),
                _ => (&op.at, None),
            },
            Self::Attributed(_, op) => return op.subject(),
            Self::SetBucket(_)
            | Self::Replication(..)
            | Self::History(..)
            | Self::Feed(_)
            | Self::SetMode(_)
            | Self::FenceBucket { .. }
            | Self::UnfenceBucket { .. }
            | Self::RaiseSessionFloor { .. }
            | Self::CollectDone { .. }
            | Self::RaiseApplyVersion { .. }
            | Self::ReportHash
            | Self::Lifecycle(_)
            | Self::Summary(_)
            | Self::Repaired { .. }
            | Self::QueueOrphans { .. }
            | Self::PrepareSplit(_)
            | Self::StepSplit
            | Self::Split(_)
            | Self::SplitTold { .. }
            | Self::End(_)
            | Self::Join(_)
            | Self::SetCursor(..)
            | Self::EndWithRows(_)
            | Self::JoinWithRows(..)
            | Self::JoinTold { .. }
            | Self::RefuseBucket { .. } => return None,
        };
        Some(Subject { at, content })
    }

    /// The command inside [`RangeOp::Attributed`], or else this one.
    pub fn unattributed(&self) -> &Self {
        match self {
            Self::Attributed(_, op) => op,
            other => other,
        }
    }

    /// The key that it is for.
    pub fn key(&self) -> Option<&KeyPoint> {
        self.subject().map(|subject| subject.at)
    }

    /// The content that it names.
    pub fn content(&self) -> Option<&Content> {
        self.subject().and_then(|subject| subject.content)
    }

    /// Sets the bucket epoch that the command carries. Apply refuses a stale one.
    pub fn set_bucket_epoch(&mut self, epoch: Epoch) {
        let known = match self {
            Self::Put(op) | Self::PutWith(op, _) => &mut op.bucket_epoch,
            Self::RestoreKey(op) => &mut op.bucket_epoch,
            Self::Delete(op) => &mut op.bucket_epoch,
            Self::DeleteVersion(op) | Self::DeleteVersionWith(op, _) => &mut op.bucket_epoch,
            Self::CreateUpload(op) => &mut op.bucket_epoch,
            Self::PutPart(op) => &mut op.bucket_epoch,
            Self::CompleteUpload(op) | Self::CompleteUploadWith(op, _) => &mut op.bucket_epoch,
            Self::AbortUpload(op) => &mut op.bucket_epoch,
            Self::Redescribe(op) | Self::RedescribeWith(op, _) => &mut op.bucket_epoch,
            Self::CreateUploadWith(op, _) => &mut op.bucket_epoch,
            Self::ChangeAttribute(op) | Self::ChangeRetention(op, _) => &mut op.bucket_epoch,
            Self::Import(op) => &mut op.bucket_epoch,
            Self::Replicate(op) => &mut op.bucket_epoch,
            Self::Attributed(_, op) => return op.set_bucket_epoch(epoch),
            Self::Abandon(_)
            | Self::Replication(..)
            | Self::History(..)
            | Self::Feed(_)
            | Self::SetMode(_)
            | Self::SetBucket(_)
            | Self::FenceBucket { .. }
            | Self::UnfenceBucket { .. }
            | Self::RaiseSessionFloor { .. }
            | Self::CollectDone { .. }
            | Self::RaiseApplyVersion { .. }
            | Self::ReportHash
            | Self::Lifecycle(_)
            | Self::Summary(_)
            | Self::Repaired { .. }
            | Self::Recode(_)
            | Self::MoveInline(..)
            | Self::MarkLost(_)
            | Self::MarkIncompressible(_)
            | Self::PrepareSplit(_)
            | Self::StepSplit
            | Self::Split(_)
            | Self::SplitTold { .. }
            | Self::ChangeSlice(_)
            | Self::End(_)
            | Self::Join(_)
            | Self::SetCursor(..)
            | Self::EndWithRows(_)
            | Self::JoinWithRows(..)
            | Self::JoinTold { .. }
            | Self::RefuseBucket { .. }
            | Self::QueueOrphans { .. } => return,
        };
        *known = epoch;
    }
}
