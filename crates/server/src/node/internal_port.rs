//! Serves the internal port, and runs the tasks that maintain its certificate and find its peers.

use super::parts::Parts;
use super::storage::Storage;
use crate::member::authority;
use crate::member::gate::MemberGate;
use crate::member::reads::ReadsService;
use crate::member::release::ReleaseService;
use crate::peers::protocol::Peers;
use crate::peers::replacement::Replacement;
use crate::peers::service::{PeerService, discover};
use ashlar_control::worker::runner::Runner;
use ashlar_host::Listener;
use ashlar_meta::MetaNode;
use ashlar_node::DataNode;
use ashlar_wire::proto::downloads_server::DownloadsServer;
use ashlar_wire::proto::gateway_server::GatewayServer;
use ashlar_wire::proto::membership_server::MembershipServer;
use ashlar_wire::proto::operator_server::OperatorServer;
use ashlar_wire::proto::replacements_server::ReplacementsServer;
use ashlar_wire::proto::roster_server::RosterServer;
use ashlar_wire::{LocalNode, Port};
use axum::Router;
use std::sync::Arc;

pub(super) fn start(runner: &mut Runner, parts: &Parts, listener: Box<dyn Listener>) {
    let Parts { setup, storage, services, .. } = parts;
    let mut router =
        router(parts).merge(parts.master_keys.router()).merge(parts.api.member_router());
    if let Some(certificates) = services.certificates.clone() {
        router = router.merge(certificates.router()).merge(authority::router(&certificates));
        runner.spawn("renew the certificate", certificates.maintain(services.readiness.clone()));
    }
    router = router.merge(relay(parts));
    let gate = MemberGate::new(&setup.host, &storage.client, setup.node(), &storage.book);
    let mut port = Port::new(setup.enrolled.security.clone(), router).with_gate(gate);
    if let Some(peers) = &setup.peers {
        port = port.with_peers(&peers.key, peer_service(parts).router(peers));
        follow_peers(runner, parts, peers.clone());
    }
    replace_predecessor(runner, parts);
    let local = Arc::new(LocalNode::new(
        storage.data.as_ref().map(DataNode::router),
        storage.meta.as_deref().map(MetaNode::local_service),
    ));
    storage.dialer.attach(&setup.address, &local);
    let serving = port.serve(setup.host.clone(), listener);
    runner.spawn_graceful("internal port", async move {
        serving.await;
        drop(local);
    });
}

fn router(parts: &Parts) -> Router {
    let (Storage { client, meta, data, .. }, setup) = (&parts.storage, &parts.setup);
    let identity = &setup.enrolled.identity;
    let reads = ReadsService { client: client.clone(), incarnation: identity.incarnation };
    let release = ReleaseService::new(&setup.config, identity, setup.copies.clone());
    let operator = parts.services.operator.clone();
    let mut routes = tonic::service::Routes::new(MembershipServer::new(parts.membership.clone()))
        .add_service(RosterServer::new(parts.roster.clone()))
        .add_service(DownloadsServer::new(reads.clone()))
        .add_service(GatewayServer::new(reads))
        .add_service(super::batch_service::server(&parts.batches))
        .add_service(release.copies_server())
        .add_service(release.into_server())
        .add_service(operator.auditor.service(data.clone()).into_server())
        .add_service(operator.archive.server())
        .add_service(operator.archive.batch_server())
        .add_service(ReplacementsServer::from_arc(operator.clone()))
        .add_service(OperatorServer::from_arc(operator));
    if let Some(meta) = meta {
        routes = meta.add_routes(routes);
    }
    let mut shards = None;
    if let Some(data) = data {
        routes = routes.add_service(data.data_service(Arc::new(client.clone())));
        shards = Some(data.router());
    }
    let router = routes.into_axum_router();
    match shards {
        Some(shards) => router.merge(shards),
        None => router,
    }
}

fn relay(parts: &Parts) -> Router {
    let (book, own) = (parts.storage.book.clone(), parts.setup.node());
    parts.storage.dialer.enable_relays(move || {
        let book = book.load();
        book.iter().filter(|(node, _)| **node != own).map(|(_, address)| address.clone()).collect()
    })
}

fn peer_service(parts: &Parts) -> PeerService {
    PeerService {
        node: parts.setup.node(),
        dir: parts.setup.dir.clone(),
        roster: parts.roster.clone(),
        membership: parts.membership.clone(),
        claiming: ().into(),
    }
}

fn follow_peers(runner: &mut Runner, parts: &Parts, peers: Peers) {
    let Parts { setup, storage, services, .. } = parts;
    let (cluster, readiness) = (setup.enrolled.identity.cluster, services.readiness.clone());
    let (book, found) = (storage.book.clone(), storage.discovered.clone());
    runner.spawn("find peers", discover(peers, cluster, book, found, readiness));
}

fn replace_predecessor(runner: &mut Runner, parts: &Parts) {
    let Parts { setup, storage, services, .. } = parts;
    let replacement = Replacement {
        host: setup.host.clone(),
        peers: setup.peers.clone(),
        client: storage.client.clone(),
        member: services.member.clone(),
        node: setup.node(),
        incarnation: setup.enrolled.identity.incarnation,
    };
    runner.spawn("replace a wiped node", replacement.run(services.readiness.clone()));
}
