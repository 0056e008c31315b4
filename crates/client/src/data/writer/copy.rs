//! Writes copies of content that is already stored.

use super::{Form, ObjectWriter};
use crate::Failure;
use crate::cluster::deadline::note_progress;
use crate::cluster::inner::Inner;
use crate::data::extent::{ExtentFailed, ExtentWriter};
use crate::data::source::Source;
use ashlar_erasure::Geometry;
use ashlar_types::Extent;
use ashlar_types::devices::Table;
use std::sync::Arc;

/// Why an extent could not be copied.
pub(super) enum CopyFailed {
    /// The source could not be read.
    Source(Failure),
    /// The copy could not be written.
    Target(ExtentFailed),
}

impl ObjectWriter {
    /// Writes the `length` bytes of `source` as the whole content, in one extent of `table`. Fails unless every shard is stored.
    pub(in crate::data) async fn copy_from(
        &mut self,
        (source, length): (Source, u64),
        table: Table,
        form: Form,
    ) -> Result<(), Failure> {
        let (id, inner) = (self.next_extent(), self.inner.clone());
        let shard_bytes = Geometry::for_extent(table.profile, length).shard_bytes();
        let whole_group = || {
            let reason = || {
                format!(
                    "every {table} placement group has a disk that is offline or lacks free space"
                )
            };
            inner.whole_group(id, table, shard_bytes).ok_or_else(|| Failure::unavailable(reason()))
        };
        let mut turn = inner.throttle_background(&whole_group()?.homes, shard_bytes).await;
        // Choose again, because the map or disk health may have changed during the wait.
        let writer = self.extent_in(whole_group()?, id, length);
        let sends = |bytes: u64| turn.sends(bytes.div_ceil(u64::from(table.profile.data)));
        let copied = match copy(&inner, source, writer, sends).await {
            Ok(extent) => extent,
            Err(CopyFailed::Source(failure)) => return Err(failure),
            Err(CopyFailed::Target(failed)) => {
                return Err(Failure::unavailable(failed.to_string()));
            }
        };
        if !copied.missing.is_empty() {
            return Err(Failure::unavailable("a disk failed while the copy was being written"));
        }
        (self.written, self.form) = (self.length, form);
        self.append(copied);
        Ok(())
    }
}

/// Copies `source` through `writer` and verifies the result. The next piece is read once the connections have taken the previous
/// one (S5). `sends` receives the length of each piece.
pub(super) async fn copy(
    inner: &Arc<Inner>,
    mut source: Source,
    mut writer: ExtentWriter,
    mut sends: impl FnMut(u64),
) -> Result<Extent, CopyFailed> {
    while let Some(read) = Box::pin(source.next(inner)).await.map_err(CopyFailed::Source)? {
        sends(read.iter().map(|frame| frame.len() as u64).sum());
        for mut frame in read {
            writer.write(&mut frame).await.map_err(CopyFailed::Target)?;
        }
        writer.drained().await;
        note_progress();
    }
    let extent = writer.finish().await.map_err(CopyFailed::Target)?;
    source.check(extent.crc64).map_err(CopyFailed::Source)?;
    Ok(extent)
}
