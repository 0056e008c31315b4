//! Bucket notifications: manages targets, and delivers the events of the ranges that this node leads.
//!
//! `docs/internals/notifications.md` describes the protocol.

mod answer_cache;
mod backlog;
mod delivery;
mod dispatch;
mod message;
mod queue;
mod ranges;
mod refused;
mod retry;
mod sink;
mod targets;
mod webhook;

pub(crate) use answer_cache::AnswerCache;
pub use backlog::merge;
pub use dispatch::Notifier;
pub(crate) use ranges::LocalRanges;
pub use refused::{RefusedAction, keep_first};
pub(crate) use sink::Secrets;
pub(crate) use targets::{CA_BYTES_MAX, LastError, TEXT_BYTES_MAX, binding, printable};
pub use targets::{NewOutbound, Targets};
pub(crate) use webhook::Webhook;
