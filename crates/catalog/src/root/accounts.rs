//! Counts the buckets and bucket settings of each account, and enforces their limits.
//!
//! The totals have no rows. They are derived when the root is loaded.

use super::Root;
use ashlar_types::account_quota::{AccountQuota, Resource};
use ashlar_types::identity::account_of_owner;
use ashlar_types::{RootRefusal, TENANT_VERSIONS};

impl Root {
    /// Whether `owner` may replace the amount `old` with `new`. An account above its limit may still shrink.
    pub(super) fn check_account_quota(
        &self,
        owner: &str,
        resource: Resource,
        old: u64,
        new: u64,
    ) -> Result<(), RootRefusal> {
        // A secondary must be able to copy an account that is above a lowered limit.
        if new <= old || self.versions.root < TENANT_VERSIONS.root || self.is_secondary() {
            return Ok(());
        }
        let account = account_of_owner(owner);
        let set = self
            .identities
            .get::<AccountQuota>(account)
            .and_then(|quota| quota.limits.get(&resource));
        let limit = set.copied().unwrap_or_else(|| resource.default_limit());
        let used = self.account_usage.get(account).and_then(|usage| usage.get(&resource));
        if used.unwrap_or(&0) + (new - old) > limit {
            return Err(RootRefusal::AccountQuota { resource, limit });
        }
        Ok(())
    }

    /// Records that `owner` has replaced the amount `old` with `new`.
    pub(super) fn charge(&mut self, owner: &str, resource: Resource, old: u64, new: u64) {
        let account = account_of_owner(owner);
        let usage = self.account_usage.entry(account.to_owned()).or_default();
        let used = usage.entry(resource).or_default();
        *used = (*used + new).saturating_sub(old);
        usage.retain(|_, used| *used > 0);
        if usage.is_empty() {
            self.account_usage.remove(account);
        }
    }

    pub(super) fn charge_loaded_buckets(&mut self) {
        let buckets = std::mem::take(&mut self.buckets);
        for bucket in buckets.values() {
            self.charge(&bucket.owner, Resource::Buckets, 0, 1);
            self.charge(
                &bucket.owner,
                Resource::SettingBytes,
                0,
                self.setting_bytes(bucket.row.bucket),
            );
        }
        self.buckets = buckets;
    }
}
