//! The handlers of the admin API, one module per feature. `ashlar-api` declares the operations.

mod access;
mod buckets;
mod encryption;
mod iam;
mod jobs;
mod lifecycle;
mod metadata;
mod problems;
mod relay;
pub(crate) mod services;
mod session;
mod status;
mod storage_classes;
mod topology;
mod usage;

use services::Routes;

pub(crate) fn routes() -> Routes {
    let mut routes = Routes::default();
    status::add(&mut routes);
    topology::add(&mut routes);
    lifecycle::add(&mut routes);
    usage::add(&mut routes);
    jobs::add(&mut routes);
    buckets::add(&mut routes);
    storage_classes::add(&mut routes);
    iam::add(&mut routes);
    metadata::add(&mut routes);
    session::add(&mut routes);
    encryption::add(&mut routes);
    access::add(&mut routes);
    relay::add(&mut routes);
    routes
}

/// The declarations of all operations that a node serves.
pub fn operations() -> Vec<ashlar_api::Spec> {
    routes().specs()
}
