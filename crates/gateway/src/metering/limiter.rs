//! One gateway's part of a cluster-wide rate limit.

use std::time::Duration;

/// A leaky bucket that allows a burst of one second's worth of the limit.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Limiter {
    /// Units per second in the whole cluster.
    limit: Option<f64>,
    /// This gateway's fraction of the limit, once the demand of the others is known.
    share: Option<f64>,
    level: f64,
    /// Units requested since the last call of `take_demand`.
    requested: u64,
    /// The last result of `take_demand`.
    demand: u64,
}

impl Limiter {
    pub(super) fn set_limit(&mut self, limit: Option<u64>) {
        let limit = limit.map(|limit| limit as f64);
        if limit != self.limit {
            *self = Self { limit, ..Self::default() };
        }
    }

    pub(super) fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    fn rate(&self) -> f64 {
        self.limit.unwrap_or(0.0) * self.share.unwrap_or(1.0)
    }

    pub(super) fn drain(&mut self, elapsed: Duration) {
        self.level = (self.level - self.rate() * elapsed.as_secs_f64()).max(0.0);
    }

    /// Whether one more unit fits within this many seconds' worth of the limit.
    pub(super) fn has_capacity(&self, seconds: f64) -> bool {
        self.limit.is_none_or(|limit| self.level + 1.0 <= limit * seconds)
    }

    /// Charges for `units`, and returns the time until the excess over the burst has drained.
    pub(super) fn charge(&mut self, units: u64) -> Duration {
        let Some(limit) = self.limit else { return Duration::ZERO };
        self.requested += units;
        self.level += units as f64;
        Duration::try_from_secs_f64((self.level - limit) / self.rate()).unwrap_or_default()
    }

    /// Takes back one unit, which still counts as demand.
    pub(super) fn refund(&mut self) {
        self.level = (self.level - 1.0).max(0.0);
    }

    pub(super) fn take_demand(&mut self) -> u64 {
        self.demand = std::mem::take(&mut self.requested);
        self.demand
    }

    /// Divides the limit by demand. A small even part lets an idle gateway start.
    pub(super) fn set_share(&mut self, gateways: u32, total_demand: u64) {
        let (gateways, own) = (f64::from(gateways.max(1)), self.demand as f64);
        let even = self.limit.unwrap_or(0.0).max(1.0) / 20.0;
        self.share = Some((own + even / gateways) / (own.max(total_demand as f64) + even));
    }
}
