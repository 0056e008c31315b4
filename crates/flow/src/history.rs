//! Restores from a bucket's history, and its scheduled snapshots. See `docs/internals/history.md`.

mod commands;
mod copy;
mod restore;
mod settings;
mod uploads;
mod worker;

pub use commands::{
    RestorePlan, StartedRestore, cancel_restore, restore_with_settings, start_restore,
};
pub use settings::{
    ChangedSetting, SettingOutcome, changed_settings, restore_settings, restore_warnings,
    settings_log,
};
pub use worker::HistoryWorker;
