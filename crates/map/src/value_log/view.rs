//! A view that follows pointers and hides the usage rows.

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
        let (mut buffer, mut result) = (Vec::new(), Ok(()));
        self.scan_rows(from, to, &mut |key, stored| {
            let Some(pointer) = Pointer::decode(key, stored) else { return visit(key, stored) };
            match self.files.read(key, pointer, &mut buffer) {
                Ok(value) => visit(key, value),
                Err(error) => {
                    result = Err(failed(error));
                    ControlFlow::Break(())
                }
            }
        })?;
        result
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
