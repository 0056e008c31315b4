//! Exports buckets and their settings.

use super::{Exporter, number, table};
use crate::api::provision::documents::{DOCUMENTS, Document, INVENTORY};
use crate::api::provision::state::StoredBucket;
use ashlar_types::history::History;
use ashlar_types::replication::Rule;
use ashlar_types::{BucketName, BucketSetting, Versioning};
use toml::Value;

impl Exporter<'_> {
    pub(super) fn buckets(&mut self) {
        for (name, bucket) in &self.state.buckets {
            if bucket.account == self.account.id {
                self.bucket(name, bucket);
            }
        }
    }

    fn bucket(&mut self, name: &BucketName, bucket: &StoredBucket) {
        self.section("buckets", name.as_str());
        let versioning = match bucket.versioning {
            Versioning::Off => None,
            Versioning::On => Some(Value::from(true)),
            Versioning::Suspended => Some("suspended".into()),
        };
        self.set("versioning", versioning);
        self.set("quota", bucket.quota_bytes.map(number));
        self.set("compression", bucket.compression.0.map(|_| bucket.compression.name()));
        match bucket.has_device_rule {
            true => self.omit(format_args!("the device class and profile of the bucket {name}")),
            false => self.set("profile", bucket.profile.map(|profile| profile.to_string())),
        }
        bucket.settings.iter().for_each(|setting| self.setting(name, setting));
        self.replication(name, &bucket.replication_rules());
    }

    fn setting(&mut self, bucket: &BucketName, setting: &BucketSetting) {
        match setting {
            BucketSetting::Policy(policy)
                if self.state.has_replaced_principal(&policy.principals) =>
            {
                self.omit(format_args!(
                    "the policy of the bucket {bucket}, which names a deleted user or role"
                ));
            }
            BucketSetting::Policy(policy) => self.set("policy", Some(self.portable(&policy.text))),
            BucketSetting::ObjectLock(None) => self.set("object_lock", Some(true)),
            BucketSetting::History(history) => self.history(history),
            BucketSetting::ChangeFeed(feed) => {
                self.set("change_feed", Some(duration(feed.retention().as_secs())));
            }
            BucketSetting::Transforms(all) => {
                let entries =
                    all.iter().map(|(name, target)| (name.clone(), target.as_str().into()));
                self.set_table("transforms", entries.collect());
            }
            BucketSetting::Inventory(all) => {
                let values = Vec::from_iter(all.clone().into_iter().filter_map(|one| {
                    self.document(bucket, &INVENTORY, &BucketSetting::Inventory([one].into()))
                }));
                self.set(INVENTORY.key(), Some(values));
            }
            BucketSetting::Notifications(setting) if setting.rules.is_empty() => {}
            // Written after the other settings.
            BucketSetting::Replication(_) => {}
            // The server's own records, which have no effect on a copy.
            BucketSetting::MfaDeleteDisabled(())
            | BucketSetting::QuotaPending(())
            | BucketSetting::LifecycleTagOrder(_)
            | BucketSetting::MinioPathsReserved(())
            | BucketSetting::InventoryRuns(_) => {}
            _ => match DOCUMENTS.into_iter().find(|document| document.kind == setting.kind()) {
                Some(document) => {
                    let value = self.document(bucket, document, setting);
                    self.set(document.key(), value);
                }
                None => self
                    .omit(format_args!("the setting {:?} of the bucket {bucket}", setting.kind())),
            },
        }
        if let BucketSetting::Lifecycle(lifecycle) = setting
            && lifecycle.minimum_size.as_deref() == Some("varies_by_storage_class")
        {
            self.omit(format_args!("the minimum size for transitions in the bucket {bucket}"));
        }
    }

    fn document(
        &mut self,
        bucket: &BucketName,
        document: &Document,
        setting: &BucketSetting,
    ) -> Option<Value> {
        let value = document.export(setting, &self.account.id);
        if value.is_none() {
            self.omit(format_args!("the {} of the bucket {bucket}", document.key()));
        }
        value
    }

    fn history(&mut self, history: &History) {
        self.set("history", (history.keep_ms > 0).then(|| duration(history.keep_ms / 1000)));
        let schedule = history.schedule.map(|it| {
            let (every, keep) = (duration(it.every_ms / 1000), number(it.keep as u64));
            table([("every", Some(every)), ("keep", Some(keep))])
        });
        self.set("snapshots", schedule);
    }

    fn replication(&mut self, bucket: &BucketName, stored: &[Rule]) {
        let mut rules = Vec::new();
        for rule in stored {
            if !(rule.is_enabled && rule.sends_markers && rule.tags.is_empty()) {
                self.omit(format_args!("the replication rule {} of the bucket {bucket}", rule.id));
                continue;
            }
            let rule = table([
                ("target", Some(rule.target.as_str().into())),
                ("bucket", Some(rule.bucket.as_str().into())),
                ("prefix", rule.prefix.as_deref().map(Value::from)),
                ("deletes", rule.sends_deletes.then_some(true.into())),
                ("storage_class", rule.storage_class.as_deref().map(Value::from)),
            ]);
            rules.retain(|lower| *lower != rule);
            rules.push(rule);
        }
        self.set("replication", Some(rules).filter(|rules| !rules.is_empty()));
    }
}

fn duration(seconds: u64) -> Value {
    let units = [(86_400, "d"), (3600, "h"), (60, "m")];
    let (size, unit) =
        units.into_iter().find(|(size, _)| seconds.is_multiple_of(*size)).unwrap_or((1, "s"));
    format!("{}{unit}", seconds / size).into()
}
