//! A view that follows pointers and hides the usage rows.

use super::batch::Batch;
use super::format::{Pointer, USAGE_PREFIX};
use super::{Files, failed};
use ashlar_catalog::{MapError, View, Visit, VisitSize};
use std::ops::ControlFlow;
use std::sync::Arc;

pub(super) struct ResolvingView {
    pub(super) rows: Box<dyn View>,
    pub(super) files: Arc<Files>,
    /// Keeps the files that `rows` points to.
    pub(super) _epoch: Arc<()>,
}

impl ResolvingView {
    fn scan_rows(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), MapError> {
        self.rows.scan(from, to, &mut |key, stored| {
            if key.starts_with(USAGE_PREFIX) {
                ControlFlow::Continue(())
            } else {
                visit(key, stored)
            }
        })
    }
}

impl View for ResolvingView {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MapError> {
        let Some(mut value) = self.rows.get(key)? else { return Ok(None) };
        if let Some(pointer) = Pointer::decode(key, &value) {
            let length = self.files.read(key, pointer, &mut value).map_err(failed)?.len();
            value.drain(..value.len() - length);
        }
        Ok(Some(value))
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), MapError> {
        self.scan_batched(from, to, 1, visit)
    }

    fn scan_batched(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        batch_rows: usize,
        visit: Visit<'_>,
    ) -> Result<(), MapError> {
        let (mut batch, mut count, mut result) = (Batch::default(), 0_usize, Ok(()));
        self.scan_rows(from, to, &mut |key, stored| {
            count += 1;
            if batch.is_empty() && Pointer::decode(key, stored).is_none() {
                return visit(key, stored);
            }
            batch.push(key, stored);
            if !batch.is_full() && !count.is_multiple_of(batch_rows.max(1)) {
                return ControlFlow::Continue(());
            }
            batch.drain(&self.files, visit).unwrap_or_else(|error| {
                result = Err(error);
                ControlFlow::Break(())
            })
        })?;
        result.and_then(|()| batch.drain(&self.files, visit)).map(drop).map_err(failed)
    }

    fn scan_sizes(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitSize<'_>,
    ) -> Result<(), MapError> {
        self.scan_rows(from, to, &mut |key, stored| {
            let pointer = Pointer::decode(key, stored);
            visit(key, pointer.map_or(stored.len(), |pointer| pointer.value_bytes(key)))
        })
    }
}
