//! Object lock: retention periods and legal holds on object versions.

use crate::metering::DAY_MS;
use crate::{Attribute, AttributeKind, Attributes};
use serde::{Deserialize, Serialize};

/// Who may end a retention period early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockMode {
    /// Callers with `s3:BypassGovernanceRetention`.
    Governance,
    /// Nobody.
    Compliance,
}

/// Protects a version until a fixed time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The mode.
    pub mode: LockMode,
    /// Milliseconds since 1970.
    pub until_ms: u64,
}

/// The retention of new versions that specify none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultRetention {
    /// The mode.
    pub mode: LockMode,
    /// The number of days or years.
    pub period: u32,
    /// Whether `period` counts years.
    pub in_years: bool,
}

impl DefaultRetention {
    /// The retention of a version that is committed at `start_ms`. Years include every possible leap day.
    pub fn starting(self, start_ms: u64) -> Retention {
        let period = u64::from(self.period);
        let days = if self.in_years { period * 365 + period.div_ceil(4) } else { period };
        Retention {
            mode: self.mode,
            until_ms: start_ms.saturating_add(days.saturating_mul(DAY_MS)),
        }
    }
}

/// The proposer's input to a lock decision. With the default, every retention period holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockCheck {
    /// The proposer's clock.
    pub now_ms: u64,
    /// Whether the caller asked to bypass governance mode, and is authorised to.
    pub bypass_governance: bool,
}

impl Attributes {
    /// The retention that is in force at `check.now_ms` and is not bypassed.
    pub fn active_retention(&self, check: LockCheck) -> Option<Retention> {
        let Some(Attribute::Retention(retention)) = self.get(AttributeKind::Retention) else {
            return None;
        };
        let is_bypassed = check.bypass_governance && retention.mode == LockMode::Governance;
        (check.now_ms < retention.until_ms && !is_bypassed).then_some(*retention)
    }

    /// Whether a legal hold or a retention period forbids removing the version.
    pub fn is_locked(&self, check: LockCheck) -> bool {
        self.get(AttributeKind::LegalHold) == Some(&Attribute::LegalHold(true))
            || self.active_retention(check).is_some()
    }
}
