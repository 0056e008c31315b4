//! The longest inline content that each metadata node accepts. Only nodes below the maximum have a row.

use super::Root;
use super::rows::{field, row_key};
use crate::txn::Txn;
use ashlar_types::{INLINE_BYTES_MAX, NodeId, RootAnswer, Versioned};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(super) struct InlineLimitRow(pub(super) u64);

impl Versioned for InlineLimitRow {
    const NAME: &'static str = "inline limit row";
    const VERSION: u8 = 1;
}

const DEFAULT: u64 = INLINE_BYTES_MAX as u64;

impl Root {
    pub(super) fn set_inline_limit(&mut self, txn: &mut Txn<'_>, node: NodeId, bytes: u64) {
        let row = row_key(field::INLINE_LIMIT, &node.0.to_be_bytes());
        if bytes < DEFAULT {
            self.inline_limits.insert(node, bytes);
            txn.put(row, &InlineLimitRow(bytes));
        } else if self.inline_limits.remove(&node).is_some() {
            txn.remove(row);
        }
    }

    /// Nodes that have left the cluster do not count.
    pub(super) fn inline_limit(&self, node: NodeId) -> RootAnswer {
        let members = self.inline_limits.iter().filter(|(id, _)| self.map.nodes.contains_key(*id));
        RootAnswer::InlineLimit {
            cluster: members.map(|(_, bytes)| *bytes).min().unwrap_or(DEFAULT),
            node: self.inline_limits.get(&node).copied().unwrap_or(DEFAULT),
        }
    }
}
