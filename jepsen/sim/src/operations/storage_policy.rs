//! Changes compression and device rules at random while the other workloads run, so that content is converted under faults.
//!
//! The clients' history checks the content, and D7 the bytes saved. This module checks that slots stay within their class.

use super::admin::{Admin, retry};
use crate::client::BUCKET;
use crate::invariants::named::named;
use crate::options::{Dice, Feature, Options, Part};
use crate::record::Recorder;
use crate::world::World;
use anyhow::Result;
use ashlar_api::buckets::{SET_PROFILE, SetBucketProfile};
use ashlar_api::compression::{SET_COMPRESSION, SetCompression};
use ashlar_api::devices::{SET_DEVICE_RULE, SetDeviceRule};
use ashlar_api::storage_classes::{SET_CLASS_PROFILE, SetClassProfile};
use ashlar_types::devices::DeviceClass;
use ashlar_types::layout::Encoding;
use ashlar_types::storage_policy::PolicyOp;
use ashlar_types::{DiskState, Extent, RootOp, STORAGE_POLICY_VERSIONS};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::JoinHandle;

pub(crate) struct Changes {
    admin: Admin,
    dice: Dice,
    recorder: Recorder,
    options: Options,
}

impl Changes {
    /// Switches the features of the run on, and keeps changing them until the faults end.
    pub(crate) async fn start(
        world: &World,
        recorder: &Recorder,
        options: &Options,
    ) -> Result<JoinHandle<()>> {
        let changes = Self {
            admin: Admin::new(world, options.seed),
            dice: Dice::named(options.seed, "storage policy"),
            recorder: recorder.clone(),
            options: options.clone(),
        };
        if options.has(Feature::Compression) {
            retry(|| changes.set_compression(None, "zstd")).await?;
        }
        if options.has(Feature::Devices) {
            retry(|| changes.classify_disks()).await?;
            retry(|| changes.set_rule(None, Some("STANDARD"))).await?;
        }
        Ok(tokio::spawn(changes.run()))
    }

    /// Under faults any request may fail, which changes nothing that is checked.
    async fn run(self) {
        while !self.admin.world.is_safety_over() {
            tokio::time::sleep(self.dice.millis(2_000, 7_000)).await;
            self.check().await;
            if self.options.has(Feature::Compression) {
                let bucket = self.dice.percent(30).then_some(BUCKET);
                drop(self.set_compression(bucket, self.dice.pick(&["zstd", "zstd", "off"])).await);
            }
            if self.options.has(Feature::Devices) {
                drop(self.classify_disks().await);
                drop(self.change_rule().await);
            }
        }
    }

    fn set_compression(
        &self,
        bucket: Option<&str>,
        setting: &str,
    ) -> BoxFuture<'static, Result<()>> {
        let mut request = SetCompression::default();
        (request.bucket, request.compression) = (bucket.map(str::to_owned), setting.to_owned());
        request.encrypted = setting == "zstd" && self.dice.percent(80);
        self.admin.call(SET_COMPRESSION, request).map(|done| done.map(drop)).boxed()
    }

    /// Gives each new disk the class of which its node has fewer.
    fn classify_disks(&self) -> BoxFuture<'static, Result<()>> {
        self.admin.ask(|it| async move {
            it.client.await_versions(STORAGE_POLICY_VERSIONS).await?;
            let map = it.client.map_now().await?;
            let mut classes = it.client.storage_policy().disks.clone();
            let disks = || map.disks.values().filter(|disk| disk.state == DiskState::Healthy);
            for disk in disks() {
                let count = |class: &DeviceClass| {
                    disks()
                        .filter(|it| it.node == disk.node && classes.get(&it.id) == Some(class))
                        .count()
                };
                let rarest = DeviceClass::ALL.iter().copied().min_by_key(count);
                if let Some(class) = rarest.filter(|_| !classes.contains_key(&disk.id)) {
                    it.client
                        .root(RootOp::Policy(PolicyOp::DetectDiskClass(disk.id, class)))
                        .await?;
                    classes.insert(disk.id, class);
                }
            }
            Ok(())
        })
    }

    fn change_rule(&self) -> BoxFuture<'static, Result<()>> {
        let class = self.dice.pick(&["STANDARD", "SMALL", "GLACIER"]);
        let (profile, accept, dry_run) = (None, true, false);
        let removal = match self.dice.below(8) {
            0..3 => return self.set_rule(Some(BUCKET), None),
            3..6 => return self.set_rule(None, Some(class)),
            6 => {
                let request =
                    SetBucketProfile { bucket: BUCKET.to_owned(), profile, accept, dry_run };
                self.admin.call(SET_PROFILE, request)
            }
            _ => {
                let request = SetClassProfile { class: class.to_owned(), profile, accept, dry_run };
                self.admin.call(SET_CLASS_PROFILE, request)
            }
        };
        removal.map(|done| done.map(drop)).boxed()
    }

    fn set_rule(
        &self,
        bucket: Option<&str>,
        class: Option<&str>,
    ) -> BoxFuture<'static, Result<()>> {
        let (device, other) = self.dice.pick(&[("ssd", "hdd"), ("hdd", "ssd")]);
        let wide = if self.options.nodes >= 6 { "4+2" } else { "2+1" };
        let mut rule = SetDeviceRule::default();
        (rule.bucket, rule.class) = (bucket.map(str::to_owned), class.map(str::to_owned));
        rule.profile = if class == Some("SMALL") { "1+2" } else { wide }.to_owned();
        (rule.device, rule.accept) = (device.to_owned(), true);
        rule.spill_to = self.dice.percent(50).then(|| other.to_owned());
        self.admin.call(SET_DEVICE_RULE, rule).map(|done| done.map(drop)).boxed()
    }

    async fn check(&self) {
        let read = self.admin.ask(|it| async move {
            let map = it.client.map_now().await?;
            Ok((map, it.client.storage_policy(), named(&it.client).await.unwrap_or_default()))
        });
        let Ok((map, policy, extents)) = read.await else { return };
        for group in map.groups.values().filter(|group| group.id.device().is_some()) {
            let disks = group.profile.slots().flat_map(|slot| group.places(slot));
            let mut classes = disks.filter_map(|disk| policy.disks.get(&disk).copied());
            if classes.any(|class| Some(class) != group.id.device()) {
                self.recorder.find("D6", format!("a slot has left its device class: {group:?}"));
            }
        }
        let count = |feature, has: fn(&&Extent) -> bool| {
            if self.options.has(feature) {
                self.recorder
                    .took_effect(Part::Feature(feature), extents.values().filter(has).count());
            }
        };
        count(Feature::Compression, |extent| extent.encoding() == Encoding::Zstd);
        count(Feature::Devices, |extent| extent.pg.device().is_some());
    }
}
