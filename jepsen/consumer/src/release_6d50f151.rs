//! Uses the API that commit 6d50f151 added.

mod flows;
mod hooks;
mod storage;
