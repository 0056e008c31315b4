//! Reconciles the files of a value log with the engine's usage rows at startup.

use super::format::{USAGE_PREFIX, Usage, usage_key};
use super::{Files, Writer, failed};
use ashlar_catalog::{MapError, OrderedMap, View};
use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;

/// Fails if a file is missing or truncated, or if the newest one is damaged. Removes what no batch has committed.
pub(super) fn recover(engine: &dyn OrderedMap, files: &Files) -> Result<Writer, MapError> {
    let usage = read_usage(&*engine.view())?;
    let mut unused = files.list().map_err(failed)?;
    unused.retain(|number| !usage.contains_key(number));
    if !unused.is_empty() {
        // After a kill, the removal of their rows may be only in the page cache.
        engine.sync()?;
        unused.into_iter().try_for_each(|number| files.remove(number)).map_err(failed)?;
    }
    resume(files, usage).map_err(failed)
}

fn read_usage(view: &dyn View) -> Result<BTreeMap<u64, Usage>, MapError> {
    let mut rows = Vec::new();
    view.scan(USAGE_PREFIX, Some(&usage_key(u64::MAX)), &mut |key, value| {
        rows.push(Usage::decode(key, value));
        ControlFlow::Continue(())
    })?;
    let usage: Option<_> = rows.into_iter().collect();
    usage.ok_or_else(|| MapError::Broken("value log: unknown format".to_owned()))
}

fn resume(files: &Files, usage: BTreeMap<u64, Usage>) -> io::Result<Writer> {
    usage.iter().try_for_each(|(&number, usage)| files.check_length(number, usage.length))?;
    let Some((&newest, &Usage { length, .. })) = usage.last_key_value() else {
        return Ok(Writer::default());
    };
    let (mut offset, mut buffer) = (0, Vec::new());
    while offset < length {
        files.read_step(newest, &mut offset, length, &mut buffer)?;
    }
    let active = Some((newest, files.resume(newest, length)?));
    Ok(Writer { usage, active, next_number: newest + 1, ..Writer::default() })
}
