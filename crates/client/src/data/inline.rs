//! The limit up to which content is stored in the metadata, and the move of longer content to the data disks.

use super::source::Source;
use super::writer::Form;
use crate::{Client, Failure};
use ashlar_types::devices::Table;
use ashlar_types::{
    ExtentOwner, INLINE_BYTES_MAX, INLINE_BYTES_MIN, NodeId, RangeOp, Refusal, RootAnswer, RootOp,
    RootQuery, SCALE_VERSIONS,
};
use bytes::Bytes;
use std::sync::atomic::Ordering;

impl Client {
    /// Sets this node's limit for inline content. The default and maximum is [`INLINE_BYTES_MAX`].
    pub fn set_inline_limit(&self, bytes: u64) {
        self.0
            .inline_limits
            .configured
            .store(bytes.min(INLINE_BYTES_MAX as u64), Ordering::Relaxed);
    }

    /// The longest content that this client stores inline.
    pub fn inline_limit(&self) -> u64 {
        self.0.inline_limits.configured.load(Ordering::Relaxed).min(self.cluster_inline_limit())
    }

    /// The lowest limit of all metadata nodes at the last [`Self::refresh_inline_limit`].
    pub fn cluster_inline_limit(&self) -> u64 {
        self.0.inline_limits.cluster.load(Ordering::Relaxed)
    }

    /// How often [`Self::cluster_inline_limit`] has changed.
    #[doc(hidden)]
    pub fn cluster_inline_limit_changes(&self) -> u64 {
        self.0.inline_limits.cluster_changes.load(Ordering::Acquire)
    }

    /// Reads the cluster's limit, and reports that of `node` if it has changed. `is_filling` is whether the node's
    /// metadata disk is filling up, and is `None` if it has none.
    pub async fn refresh_inline_limit(
        &self,
        node: NodeId,
        is_filling: Option<bool>,
    ) -> Result<(), Failure> {
        if !self.0.uses_versions(SCALE_VERSIONS).await? {
            return Ok(());
        }
        let answer = self.root_query(RootQuery::InlineLimit(node)).await?;
        let RootAnswer::InlineLimit { cluster, node: reported } = answer else {
            return Err(Failure::other_answer("the inline limit"));
        };
        let configured = self.0.inline_limits.configured.load(Ordering::Relaxed);
        let bytes = match is_filling {
            Some(true) => configured.min(INLINE_BYTES_MIN as u64),
            Some(false) => configured,
            None => INLINE_BYTES_MAX as u64,
        };
        let (limits, lowest) = (&self.0.inline_limits, cluster.min(bytes));
        if limits.cluster.swap(lowest, Ordering::Relaxed) != lowest {
            limits.cluster_changes.fetch_add(1, Ordering::Release);
        }
        if bytes != reported {
            self.root(RootOp::SetInlineLimit { node, bytes }).await?;
        }
        Ok(())
    }

    /// Moves the inline `bytes` of a content to an extent. Returns `false` if the content has changed meanwhile.
    pub async fn move_inline(
        &self,
        owner: ExtentOwner,
        bytes: Bytes,
        table: Table,
    ) -> Result<bool, Failure> {
        let at = owner.at().clone();
        let length = bytes.len() as u64;
        let mut writer = self.writer(at.bucket, Some(length)).await?;
        Box::pin(writer.copy_from((Source::Memory([bytes].into()), length), table, Form::Plain))
            .await?;
        let (content, ticket) = writer.finish().await?;
        match self.execute(Some(ticket), &at, RangeOp::MoveInline(Box::new(owner), content)).await {
            Ok(_) => Ok(true),
            Err(Failure::Refused(Refusal::ExtentChanged)) => Ok(false),
            Err(failure) => Err(failure),
        }
    }
}
