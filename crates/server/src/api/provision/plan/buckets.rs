//! Plans buckets, and the settings that have admin operations. A change that would discard data is refused.

use super::{Action, Planner};
use crate::api::provision::declaration::{Account, Bucket};
use crate::api::provision::state::StoredBucket;
use crate::api::provision::syntax::At;
use crate::api::transforms::TRANSFORMS_MAX;
use ashlar_api::{buckets, changes, compression, history, transforms};
use ashlar_types::account_quota::Resource;
use ashlar_types::history::{History, Schedule};
use ashlar_types::storage_policy::Compression;
use ashlar_types::{BucketSetting, SettingKind, Versioning};
use bytesize::ByteSize;
use http::Method;
use humantime::format_duration;
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

impl Planner<'_> {
    pub(super) fn create_buckets(&mut self, account: &Account) {
        let declared =
            account.quota.as_ref().and_then(|it| it.value.get(&Resource::Buckets).copied());
        let limit = declared
            .unwrap_or_else(|| self.state.directory.limit(self.account_id(), Resource::Buckets));
        for Bucket { name, line, is_initial, .. } in &account.buckets {
            match self.state.buckets.get(name) {
                Some(stored) if stored.account == self.account_id() || *is_initial => continue,
                Some(_) => {
                    self.refuse(
                        *line,
                        format_args!("the bucket {name} belongs to another account"),
                    );
                    continue;
                }
                None if account.buckets.len() as u64 > limit => {
                    self.refuse(*line, format_args!("the account may have only {limit} buckets"));
                }
                None => {}
            }
            let has_history = |base| {
                self.state
                    .buckets
                    .get(&base)
                    .is_some_and(|it| it.setting(SettingKind::History).is_some())
                    || account.buckets.iter().any(|it| it.name == base && it.keeps_history())
            };
            if ashlar_s3::history::split_name(name).is_some_and(|(base, _)| has_history(base)) {
                self.refuse(*line, "the name is reserved for the history of another bucket");
            }
            self.state.buckets.insert(name.clone(), StoredBucket::new(self.account_id()));
            let action =
                Action::S3 { method: Method::PUT, path: format!("/{name}"), body: String::new() };
            self.push(*line, format_args!("create bucket {name}"), action);
        }
    }

    pub(super) fn update_buckets(&mut self, account: &Account) {
        for bucket in &account.buckets {
            let Some(stored) = self.state.buckets.get(&bucket.name).cloned() else { continue };
            // The policy of an older bucket may have been removed on purpose.
            let is_used = stored.created_ms < self.state.started_ms
                || stored.setting(SettingKind::Policy).is_some();
            if stored.account != self.account_id() || (bucket.is_initial && is_used) {
                continue;
            }
            self.storage(bucket, &stored);
            self.versioning(bucket, &stored);
            self.history(bucket, &stored);
            self.change_feed(bucket, &stored);
            bucket.documents.iter().for_each(|declared| self.document(bucket, &stored, declared));
            self.transforms(bucket, &stored);
            // Last, because it may deny the other changes.
            self.bucket_policy(bucket, &stored);
        }
    }

    /// Adds a step that sets the key `key` of a bucket.
    pub(super) fn set(&mut self, line: usize, bucket: &Bucket, key: &str, action: Action) {
        self.push(line, format_args!("set {key} of bucket {}", bucket.name), action);
    }

    fn set_to(
        &mut self,
        line: usize,
        bucket: &Bucket,
        key: &str,
        value: impl Display,
        action: Action,
    ) {
        self.push(line, format_args!("set {key} of bucket {} to {value}", bucket.name), action);
    }

    fn storage(&mut self, bucket: &Bucket, stored: &StoredBucket) {
        let name = bucket.name.as_str();
        if let Some((line, profile)) = changed(bucket.profile.as_ref(), &stored.profile) {
            // A file cannot lower the fault tolerance of existing objects.
            let (id, accept) = (stored.id, stored.is_empty);
            let action = Action::SetProfile { bucket: bucket.name.clone(), id, profile, accept };
            let shown = profile.map_or_else(|| "default".to_owned(), |it| it.to_string());
            self.set_to(line, bucket, "profile", shown, action);
            if !stored.is_empty {
                self.warn("its objects will be re-encoded");
            }
        }
        if let Some((line, bytes)) = changed(bucket.quota_bytes.as_ref(), &stored.quota_bytes) {
            let body = json!({"bucket": name, "quota_bytes": bytes});
            let shown = bytes.map_or_else(|| "none".to_owned(), |it| ByteSize(it).to_string());
            self.set_to(line, bucket, "quota", shown, Action::Admin(buckets::SET_QUOTA.spec, body));
            if bytes == Some(0) {
                self.warn("the bucket will accept no data; `false` removes the quota");
            }
        }
        if let Some((line, wanted)) = changed(bucket.compression.as_ref(), &stored.compression) {
            let encrypted = wanted.0 == Some(Compression::ZstdWithEncrypted);
            let setting = if encrypted { "zstd" } else { wanted.name() };
            let body = json!({"bucket": name, "compression": setting, "encrypted": encrypted});
            let action = Action::Admin(compression::SET_COMPRESSION.spec, body);
            self.set_to(line, bucket, "compression", wanted.name(), action);
        }
    }

    fn versioning(&mut self, bucket: &Bucket, stored: &StoredBucket) {
        let Some((line, wanted)) = changed(bucket.versioning.as_ref(), &stored.versioning) else {
            return;
        };
        let status = match wanted {
            _ if stored.setting(SettingKind::ObjectLock).is_some() => {
                return self.refuse(line, "a bucket with object lock must keep its versioning");
            }
            Versioning::Off => {
                return self.refuse(line, "versioning cannot be switched off; use \"suspended\"");
            }
            Versioning::On => "Enabled",
            Versioning::Suspended => "Suspended",
        };
        let path = format!("/{}?versioning", bucket.name);
        let body =
            format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
        self.set_to(
            line,
            bucket,
            "versioning",
            status.to_lowercase(),
            Action::S3 { method: Method::PUT, path, body },
        );
        if stored.versioning == Versioning::On {
            self.warn("objects written from now on keep no earlier versions");
        }
    }

    fn history(&mut self, bucket: &Bucket, stored: &StoredBucket) {
        let (name, none) = (bucket.name.as_str(), History::default());
        let current = match stored.setting(SettingKind::History) {
            Some(BucketSetting::History(history)) => history,
            _ => &none,
        };
        match changed(bucket.history_ms.as_ref(), &current.keep_ms) {
            Some((line, keep_ms)) if keep_ms < current.keep_ms => self.refuse(
                line,
                "a shorter history would erase objects; to do that, use `ashlar bucket history`",
            ),
            Some((line, keep_ms)) => {
                let body = json!({"bucket": name, "keep_seconds": keep_ms / 1000});
                self.set_to(
                    line,
                    bucket,
                    "history",
                    format_duration(Duration::from_millis(keep_ms)),
                    Action::AdminAsOwner(history::SET_WINDOW.spec, body),
                );
            }
            None => {}
        }
        let Some((line, schedule)) = changed(bucket.snapshots.as_ref(), &current.schedule) else {
            return;
        };
        let taken =
            current.complete().filter(|it| it.origin == ashlar_types::history::Origin::Schedule);
        let kept = taken.count().max(current.schedule.map_or(0, |old| old.keep));
        if schedule.is_some_and(|new| new.keep < kept) {
            let message = "a lower `keep` would remove snapshots; to do that, use `ashlar bucket snapshot schedule`";
            return self.refuse(line, message);
        }
        let span = |it: Schedule| it.every_ms.saturating_mul(it.keep as u64);
        // The snapshots of a schedule that was switched off may cover any time.
        let covered = current.schedule.map_or(if kept > 0 { u64::MAX } else { 0 }, span);
        if schedule.is_some_and(|new| span(new) < covered) {
            let message = "this schedule would remove existing snapshots sooner; to do that, use `ashlar bucket snapshot schedule`";
            return self.refuse(line, message);
        }
        let schedule =
            schedule.map(|it| json!({"every_seconds": it.every_ms / 1000, "keep": it.keep}));
        let body = json!({"bucket": name, "schedule": schedule});
        self.set(line, bucket, "snapshots", Action::AdminAsOwner(history::SET_SCHEDULE.spec, body));
    }

    fn change_feed(&mut self, bucket: &Bucket, stored: &StoredBucket) {
        let current = match stored.setting(SettingKind::ChangeFeed) {
            Some(BucketSetting::ChangeFeed(feed)) => Some(feed.retention_hours()),
            _ => None,
        };
        match changed(bucket.feed_hours.as_ref(), &current) {
            Some((line, hours)) if hours < current => self.refuse(
                line,
                "a shorter change feed would discard events; to do that, use `ashlar bucket feed`",
            ),
            Some((line, hours)) => {
                let body = json!({"bucket": bucket.name.as_str(), "retention_hours": hours});
                self.set_to(
                    line,
                    bucket,
                    "change_feed",
                    format_args!("{}h", hours.unwrap_or_default()),
                    Action::AdminAsOwner(changes::SET_FEED.spec, body),
                );
            }
            None => {}
        }
    }

    fn transforms(&mut self, bucket: &Bucket, stored: &StoredBucket) {
        let mut all = match stored.setting(SettingKind::Transforms) {
            Some(BucketSetting::Transforms(all)) => all.clone(),
            _ => BTreeMap::new(),
        };
        for At { line, value: (name, target) } in &bucket.transforms {
            if all.insert(name.clone(), target.clone()).as_ref() == Some(target) {
                continue;
            }
            if all.len() > TRANSFORMS_MAX {
                let message = format!("a bucket has at most {TRANSFORMS_MAX} transforms");
                return self.refuse(*line, message);
            }
            self.require_target(*line, &[target], "transforms", |kind| kind == "webhook");
            let body = json!({"bucket": bucket.name.as_str(), "name": name, "target": target});
            let action = Action::AdminAsOwner(transforms::SET_TRANSFORM.spec, body);
            self.set(*line, bucket, &format!("transform {name}"), action);
        }
    }
}

/// The line and the declared value, if that differs from the current one.
fn changed<T: PartialEq + Copy>(declared: Option<&At<T>>, current: &T) -> Option<(usize, T)> {
    declared.filter(|it| it.value != *current).map(|it| (it.line, it.value))
}
