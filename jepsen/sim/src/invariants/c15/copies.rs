//! One-way copies of the other workloads' buckets. Lifecycle rules remove versions only at the source, so a copy has more.

use super::state::Side;
use super::{ID, converged, setup};
use crate::client::lifecycle::LOCKED;
use crate::invariants::c14::eventually;
use crate::record::Recorder;
use crate::world::World;
use anyhow::{Context as _, Result};
use ashlar_types::Versioning;
use std::collections::BTreeSet;

pub(super) async fn link(first: &World, second: &World, bucket: &str) -> Result<[Side; 2]> {
    let (from, to) = (Side::new(first, bucket), Side::new(second, bucket));
    if bucket == LOCKED {
        setup::create_with_lock(&to).await?;
    } else {
        let source = from.find().await.context("the source bucket is missing")?;
        setup::create(second, bucket, source.row.versioning == Versioning::On).await?;
    }
    setup::link(&from, &to).await.context("cannot add a one-way rule")?;
    Ok([from, to])
}

/// No version expires before it is replicated, so the copy must get every object of the lifecycle workloads.
pub(super) async fn await_expiring([from, to]: &[Side; 2], recorder: &Recorder) {
    let missing = || async {
        let versions = to.versions().await?.into_iter();
        let copied: BTreeSet<_> =
            versions.filter_map(|((key, _), it)| Some((key, it.name?.to_string()))).collect();
        let expectations = from.world.expectations();
        let mut written = expectations.iter().filter_map(|it| it.version_in(&from.bucket));
        Some(written.find(|version| !copied.contains(version)))
    };
    if eventually(|| async { missing().await.filter(Option::is_none) }).await.is_none() {
        recorder.find(ID, format!("the copy of {} lacks {:?}", from.bucket, missing().await));
    }
}

/// The copy has every version that remains at the source, with its tags and locks.
pub(super) async fn check(sides: &[Side; 2], recorder: &Recorder) {
    let remaining = async |side: &Side| {
        let (source, mut own) = (sides[0].versions().await?, side.versions().await?);
        own.retain(|at, _| source.contains_key(at));
        Some(own)
    };
    converged(sides[0].bucket.as_str(), sides, remaining, recorder).await;
}
