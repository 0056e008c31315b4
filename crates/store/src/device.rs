//! Access to the device: open files, aligned buffers, threads and read errors.

pub(crate) mod activity;
pub(crate) mod bad_reads;
pub(crate) mod buffer;
pub(crate) mod chores;
pub(crate) mod files;
mod huge_pages;
pub(crate) mod probe;
pub(crate) mod read_ahead;
pub(crate) mod read_policy;
pub(crate) mod recent;
pub(crate) mod transfers;
pub(crate) mod visits;
