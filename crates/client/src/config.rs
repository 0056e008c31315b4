//! The client's settings and their defaults.

use ashlar_types::NodeId;
use std::time::Duration;

/// The settings of a client.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// Addresses (host:port) to contact until the cluster map is known, and whenever no node in the
    /// map responds.
    pub seeds: Vec<String>,
    /// The node in which this client runs. Sessions are opened in its name.
    pub node: NodeId,
    /// The incarnation of that node.
    pub incarnation: u64,
    /// The memory budget of all content streams. A stream waits until its share is available.
    pub memory_bytes: u64,
    /// How long an operation is retried before it fails. Calls under one [`crate::Deadline`] share
    /// this timeout.
    pub patience: Duration,
    /// A shard read is hedged (another shard is requested too) after the 95th percentile latency of
    /// a typical disk, but not before this.
    pub hedge_after_min: Duration,
    /// The maximum percentage of shard reads that are hedges, so that hedging cannot worsen an
    /// overload. Reads that replace a stalled shard are exempt.
    pub hedge_percent_max: u32,
    /// A write gives up on a disk that makes no progress while enough others do. It waits for the
    /// greater of this and four times the 90th percentile latency.
    pub stall_after_min: Duration,
    /// How often data nodes are pinged. An idle client pings only unhealthy ones.
    pub ping_every: Duration,
    /// How often the cluster map is polled. Evidence of a stale map triggers an earlier refresh.
    pub map_every: Duration,
    /// A session is replaced at this age, so that the ranges can drop it from their retry tables.
    pub session_age_max: Duration,
}

impl ClientConfig {
    /// The defaults for a client in `node`.
    pub fn new(seeds: Vec<String>, node: NodeId, incarnation: u64) -> Self {
        Self {
            seeds,
            node,
            incarnation,
            memory_bytes: 256 << 20,
            patience: Duration::from_secs(10),
            hedge_after_min: Duration::from_millis(20),
            hedge_percent_max: 5,
            stall_after_min: Duration::from_millis(300),
            ping_every: Duration::from_millis(500),
            map_every: Duration::from_secs(1),
            session_age_max: Duration::from_secs(24 * 3600),
        }
    }
}
