//! A second bucket, which changes during the copy in a way that a pass cannot simply follow.

use crate::client::body;
use crate::invariants::c15::setup;
use crate::invariants::c15::state::Side;
use crate::operations::admin::{Admin, Gateway, retry};
use crate::options::Dice;
use anyhow::{Context as _, Result, ensure};
use ashlar_client::Client;
use ashlar_s3::{Place, PutObject};
use ashlar_types::encryption::{Encryption, Scheme};
use ashlar_types::lock::{DefaultRetention, LockMode};
use ashlar_types::migration::KeyState;
use ashlar_types::{
    Attribute, Bucket, BucketName, BucketSetting, Description, KeyPoint, ObjectKey, SettingChange,
    SettingKind, Versioning, WriteCondition,
};
use bytes::Bytes;

const BUCKET: &str = "upset";
const KEY: &str = "key";
const OLD_LENGTH: usize = 9_000;
const NEW_LENGTH: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Upset {
    /// A bucket with a default retention is deleted, and created again without versioning.
    Recreated,
    /// An SSE-C object overwrites a plain one.
    Encrypted { is_versioned: bool },
}

impl Upset {
    pub(super) fn draw(seed: u64) -> Option<Self> {
        let dice = Dice::named(seed, "migration upset");
        let encrypted = Self::Encrypted { is_versioned: dice.percent(70) };
        dice.pick(&[None, Some(Self::Recreated), Some(encrypted)])
    }

    /// The key that the report must name as not copied.
    pub(super) fn lost_key(self) -> Option<&'static str> {
        (self != Self::Recreated).then_some(KEY)
    }

    pub(super) async fn prepare(self, source: &Admin) -> Result<()> {
        let is_versioned = !matches!(self, Self::Encrypted { is_versioned: false });
        setup::create(&source.world, BUCKET, is_versioned).await?;
        put(source, OLD_LENGTH, None).await?;
        if self == Self::Recreated {
            retry(|| source.ask(set_default_retention)).await?;
        }
        Ok(())
    }

    pub(super) async fn apply(self, source: &Admin) -> Result<()> {
        if self == Self::Recreated {
            retry(|| source.ask(recreate)).await?;
            return put(source, NEW_LENGTH, None).await;
        }
        let encryption = Encryption { scheme: Scheme::Customer, sealed_key: vec![0; 60] };
        put(source, NEW_LENGTH, Some(Attribute::Encryption(Box::new(encryption)))).await
    }

    pub(super) async fn check(self, admin: &Admin) -> Result<()> {
        let (has_lock, mut sizes) = retry(|| admin.ask(inspect)).await?;
        // A retried write can leave two versions.
        sizes.dedup();
        let expected = match self {
            Self::Recreated => vec![Some(NEW_LENGTH as u64)],
            Self::Encrypted { is_versioned: true } => vec![None, Some(OLD_LENGTH as u64)],
            Self::Encrypted { is_versioned: false } => Vec::new(),
        };
        ensure!(sizes == expected, "{self:?}: the versions have the sizes {sizes:?}");
        ensure!(!has_lock, "{self:?}: the bucket has object lock");
        Ok(())
    }
}

async fn put(source: &Admin, length: usize, attribute: Option<Attribute>) -> Result<()> {
    let attempt = || {
        let (place, attribute) = (Side::new(&source.world, BUCKET).place(KEY), attribute.clone());
        source.ask(move |it| async move {
            let (condition, description) = (WriteCondition::Always, Description::default());
            let put = PutObject { place, condition, description, token: None };
            let upload = body(&Bytes::from(vec![1; length]));
            it.backend.put_with(put, attribute.into_iter().collect(), upload).await?;
            Ok(())
        })
    };
    retry(attempt).await
}

/// The existing version stays unlocked, so the bucket can still be deleted.
async fn set_default_retention(it: Gateway) -> Result<()> {
    let bucket = find(&it.client).await?.context("the bucket is missing")?;
    let default = DefaultRetention { mode: LockMode::Compliance, period: 1, in_years: true };
    let change = SettingChange::Put(BucketSetting::ObjectLock(Some(default)));
    Ok(it.client.change_bucket_setting(&bucket, change).await?)
}

async fn recreate(it: Gateway) -> Result<()> {
    let place = Place { bucket: BucketName::parse(BUCKET)?, key: ObjectKey::parse(KEY)? };
    if let Some(bucket) = find(&it.client).await? {
        if bucket.row.versioning == Versioning::Off {
            return Ok(());
        }
        if bucket.is_open() {
            for version in key_state(&it.client, &bucket).await?.versions {
                it.backend.delete_lockable_version(&place, version.name, false).await?;
            }
        }
        it.backend.delete_bucket(&place.bucket).await?;
    }
    Ok(it.backend.create_bucket(&place.bucket, "ashlar").await?)
}

/// Whether the bucket has object lock, and the sizes of the versions, newest first. A delete marker has none.
async fn inspect(it: Gateway) -> Result<(bool, Vec<Option<u64>>)> {
    let bucket = find(&it.client).await?.context("the bucket is missing")?;
    let lock = it.client.bucket_setting(&bucket, SettingKind::ObjectLock).await?;
    let versions = key_state(&it.client, &bucket).await?.versions;
    let sizes = versions.into_iter().map(|version| version.object.map(|object| object.size));
    Ok((lock.is_some(), sizes.collect()))
}

async fn find(client: &Client) -> Result<Option<Bucket>> {
    Ok(client.bucket_now(&BucketName::parse(BUCKET)?).await?)
}

async fn key_state(client: &Client, bucket: &Bucket) -> Result<KeyState> {
    Ok(Box::pin(client.migration_key(&KeyPoint::new(bucket.row.bucket, KEY))).await?.1)
}
