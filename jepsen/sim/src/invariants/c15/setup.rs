//! Creates and links the buckets.

use super::state::Side;
use crate::invariants::c13::ask;
use crate::invariants::c14::{call, eventually};
use crate::machines::root_key;
use crate::run::once_supported;
use crate::world::World;
use anyhow::{Context as _, Result};
use ashlar_api::iam::Secret;
use ashlar_api::replication::{ADD_RULE, AddRule};
use ashlar_api::targets::{ADD_TARGET, AddTarget};
use ashlar_types::replication::{Destination, LinkId, Rule};
use ashlar_types::{BucketSetting, Versioning};

/// Each site's name for the other.
const TARGET: &str = "other";

pub(crate) fn endpoint(site: &World) -> String {
    format!("http://{}:9000", site.addresses()[0])
}

pub(crate) async fn create(world: &World, name: &str, is_versioned: bool) -> Result<Side> {
    let side = Side::new(world, name);
    let name = side.bucket.clone();
    let created = side.ask(0, move |backend| async move {
        once_supported(|| backend.create_bucket(&name, "ashlar")).await?;
        if is_versioned {
            once_supported(|| backend.set_versioning(&name, Versioning::On)).await?;
        }
        Ok(())
    });
    created.await.context("cannot create a bucket")?;
    Ok(side)
}

pub(crate) async fn create_with_lock(side: &Side) -> Result<()> {
    let (name, settings) = (side.bucket.clone(), vec![BucketSetting::ObjectLock(None)]);
    let creating = side.ask(0, |it| async move {
        once_supported(|| it.create_bucket_with(&name, "ashlar", settings.clone())).await
    });
    creating.await.context("cannot create a bucket with object lock")
}

pub(super) async fn add_target(from: &World, to: &World) -> Option<()> {
    let (mut request, key) = (AddTarget::default(), root_key());
    (request.name, request.replace) = (TARGET.to_owned(), true);
    request.url = Some(Secret(endpoint(to)));
    (request.access_key, request.password) = (Some(key.access_key), Some(Secret(key.secret_key)));
    let add = || {
        let request = request.clone();
        call(from, |api| async move { api.call(&ADD_TARGET, &request).await })
    };
    eventually(add).await.map(drop)
}

pub(super) async fn link(from: &Side, to: &Side) -> Option<()> {
    let mut request = AddRule::default();
    (request.bucket, request.deletes) = (from.bucket.to_string(), true);
    request.destination = format!("{TARGET}/{}", to.bucket);
    let add = || {
        let request = request.clone();
        call(&from.world, |api| async move { api.call(&ADD_RULE, &request).await })
    };
    eventually(add).await.map(drop)
}

/// Stores the setting that another kind of store would get. The API would recognise the cluster.
pub(super) async fn mirror(from: &Side, to: &Side, deletes: bool) -> Option<()> {
    let (mut rule, mut destination) = (Rule::default(), Destination::default());
    (rule.id, rule.priority) = ("mirror".to_owned(), Some(1));
    (rule.target, rule.bucket) = (TARGET.to_owned(), to.bucket.to_string());
    (rule.is_enabled, rule.sends_markers, rule.sends_deletes) = (true, true, deletes);
    (destination.target, destination.bucket) = (rule.target.clone(), rule.bucket.clone());
    (destination.id, destination.endpoint) = (LinkId(1), endpoint(&to.world));
    let bucket = from.find().await?;
    let stored = ask(&from.world, 0, |client| async move {
        let old = client.replication(&bucket).await?;
        let mut new = old.clone();
        (new.site, new.rules, new.destinations) = (1, vec![rule], vec![destination]);
        client.replace_replication(&bucket, &old, new).await
    });
    stored.await?.ok()?.then_some(())
}
