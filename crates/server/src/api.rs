//! The handlers of the admin API, one module per feature. `ashlar-api` declares the operations.

mod access;
mod all_nodes;
mod bucket_access;
mod buckets;
mod changes;
mod compat;
mod compression;
mod devices;
mod disk_health;
mod encryption;
pub(crate) mod gauges;
mod history;
mod iam;
mod inventory;
mod jobs;
mod key_protection;
mod lifecycle;
mod losses;
mod metadata;
mod metadata_space;
mod migration;
pub(crate) mod minio;
mod policy_review;
mod problems;
pub mod provision;
mod quotas;
mod range_usage;
pub(crate) mod recovery;
pub(crate) mod replication;
mod requests;
mod search;
pub(crate) mod services;
mod session;
pub(crate) mod sites;
pub(crate) mod status;
mod storage_classes;
mod targets;
mod topology;
mod transforms;
mod uncounted_losses;
pub(crate) mod usage;
mod usage_totals;
mod voters;

use services::Routes;

pub(crate) fn routes() -> Routes {
    let mut routes = Routes::default();
    status::add(&mut routes);
    topology::add(&mut routes);
    disk_health::add(&mut routes);
    lifecycle::add(&mut routes);
    losses::add(&mut routes);
    migration::add(&mut routes);
    usage::add(&mut routes);
    usage::cluster::add_route(&mut routes);
    quotas::add(&mut routes);
    jobs::add(&mut routes);
    buckets::add(&mut routes);
    changes::add(&mut routes);
    history::add(&mut routes);
    search::add(&mut routes);
    inventory::add(&mut routes);
    transforms::add(&mut routes);
    targets::add(&mut routes);
    targets::refused::add(&mut routes);
    replication::add(&mut routes);
    sites::add(&mut routes);
    storage_classes::add(&mut routes);
    devices::add(&mut routes);
    compression::add(&mut routes);
    iam::add(&mut routes);
    provision::add(&mut routes);
    metadata::add(&mut routes);
    recovery::add(&mut routes);
    requests::add(&mut routes);
    session::add(&mut routes);
    encryption::add(&mut routes);
    key_protection::add(&mut routes);
    access::add(&mut routes);
    compat::add(&mut routes);
    routes
}

/// The declarations of all operations that a node serves.
pub fn operations() -> Vec<ashlar_api::Spec> {
    routes().specs()
}
