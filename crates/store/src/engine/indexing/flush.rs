//! Moves frozen buffers into the layer below, for a checkpoint.

use super::run_writer::RunWriter;
use crate::StoreError;
use crate::engine::Core;
use crate::format::{ENTRY_BYTES, PAGE};
use crate::index::item::{Order, SortKey};
use crate::index::manifest::Manifest;
use crate::index::run::Run;
use crate::index::table::Table;
use crate::index::{Frozen, Layers};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The rows that a checkpoint stores, or the runs that it references.
pub(crate) enum Flushed {
    Table(Arc<Table>),
    Runs(Manifest),
}

impl Core {
    /// After an error the buffers stay frozen, and the next flush includes them. Never runs at the same time as a merge step.
    /// Blocks.
    pub(crate) fn flush_index(
        &self,
        frozen: &Frozen,
        totals: Manifest,
    ) -> Result<Flushed, StoreError> {
        let mut inputs = Layers::clone(&self.index.read().layers);
        let mut runs = std::mem::take(&mut inputs.runs);
        let newest = inputs.frozen.iter().position(|buffer| Arc::ptr_eq(buffer, &frozen.newest));
        inputs.frozen.truncate(1 + newest.expect("frozen buffers are flushed in order"));
        if frozen.shards * Order::ALL.len() < inputs.frozen_items() {
            // The whole index is smaller than its changes. This lets a full disk shrink it without first adding a run.
            self.maintenance.lock().abandon(self);
            inputs.runs = std::mem::take(&mut runs);
        }
        if !runs.is_empty() || frozen.shards >= self.buffer_records() {
            match self.write_run(&inputs, runs.is_empty()) {
                // The rows may still fit in the space that is kept for a checkpoint.
                Err(StoreError::Full) if runs.is_empty() => {}
                written => runs.extend(written?),
            }
        }
        let (table, flushed) = if runs.is_empty() {
            let all = Order::Key.range();
            let rows = inputs.items(all.start, Vec::new()).rows(all.end, usize::MAX);
            let table = Arc::new(Table::new(rows.map_err(|error| self.run_failed(&error))?));
            assert_eq!(table.rows().len(), frozen.shards, "the index counts its shards");
            (table.clone(), Flushed::Table(table))
        } else {
            (Arc::default(), Flushed::Runs(totals.with_runs(&runs)))
        };
        // `inputs` outlives the lock, so commits do not wait while the old layers are freed.
        let mut index = self.index.write();
        let frozen = index.layers.frozen[inputs.frozen.len()..].to_vec();
        index.layers = Arc::new(Layers { frozen, table, runs });
        Ok(flushed)
    }

    pub(crate) fn buffer_records(&self) -> usize {
        self.buffer_records.load(Ordering::Relaxed)
    }

    /// Estimates the space that the index takes in the next checkpoint, and in a merge of all runs.
    pub(crate) fn index_space(&self) -> (u64, u64) {
        let index = self.index.read();
        if !index.is_on_disk() {
            return ((index.len() * ENTRY_BYTES) as u64, 0);
        }
        let rows = index.len().min(index.buffered_items() / Order::ALL.len());
        let runs: u64 = index.layers.runs.iter().map(|run| run.bytes()).sum();
        // The smallest run has three pages. The manifest has 32 bytes for each stripe of 72 KiB.
        ((rows * ENTRY_BYTES) as u64 + 3 * PAGE + runs / 2048, index.merged_bytes(0))
    }

    fn write_run(&self, inputs: &Layers, is_bottom: bool) -> Result<Option<Arc<Run>>, StoreError> {
        let mut writer = RunWriter::create(self, is_bottom)?;
        let path = writer.path().to_owned();
        let mut items = inputs.items(SortKey::default(), Vec::new());
        let written = items.try_for_each(|item| {
            writer.push(self, &item.map_err(|error| self.run_failed(&error))?)
        });
        let finished = written.and_then(|()| writer.finish(self));
        finished.inspect_err(|_| drop(self.host.disk.remove_file(&path)))
    }
}
