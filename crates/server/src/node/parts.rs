//! Builds the components that the ports and the background work share. Starts no task.

use super::setup::Setup;
use super::storage::Storage;
use super::{access, outbound};
use crate::api::services::Services;
use crate::external_key::conversion;
use crate::master_keys::MasterKeys;
use crate::member::certificates::Certificates;
use crate::member::disk_intake::DiskIntake;
use crate::member::health_report::LastCheck;
use crate::member::membership::MembershipService;
use crate::member::roster::Roster;
use crate::operator::Member;
use crate::operator::service::OperatorService;
use crate::recovery::hold_copies::HoldCopies;
use crate::usage::UsageReporter;
use arc_swap::ArcSwapOption;
use ashlar_admin::{Api, Readiness, Traffic};
use ashlar_auth::Auth;
use ashlar_control::archive::Archive;
use ashlar_control::data::audit::Auditor;
use ashlar_control::worker::leading::Leading;
use ashlar_control::worker::work::Work;
use ashlar_flow::batches::BatchServer;
use ashlar_flow::job::{Migrations, Sources};
use ashlar_flow::notify::Targets;
use ashlar_flow::replicate::Replicator;
use ashlar_flow::site::Sites;
use std::sync::Arc;
use tokio::sync::Mutex;

pub(super) struct Parts {
    pub(super) api: Api,
    pub(super) services: Arc<Services>,
    pub(super) roster: Roster,
    pub(super) membership: MembershipService,
    pub(super) archive: Archive,
    pub(super) work: Work,
    pub(super) batches: BatchServer,
    pub(super) master_keys: Arc<MasterKeys>,
    pub(super) storage: Storage,
    pub(super) setup: Setup,
}

impl Parts {
    pub(super) fn new(mut setup: Setup, storage: Storage, conversion: conversion::Outcome) -> Self {
        let (membership, roster) = (membership(&mut setup, &storage), roster(&setup, &storage));
        let certificates = setup.enrolled.certificate.take().map(|current| Certificates {
            roster: roster.clone(),
            dir: setup.dir.clone(),
            authority: membership.authority.clone(),
            current,
            is_meta: storage.meta.is_some(),
            changing: Arc::default(),
        });
        let (Setup { host, config, enrolled, .. }, node) = (&setup, setup.node());
        let Storage { client, dialer, data, .. } = &storage;
        let master_keys = MasterKeys::new(host, client, dialer, config, data.clone());
        let auth_config = access::auth_config(config, &enrolled.root_key);
        let auth = Auth::with_rotated_key(
            host,
            client.clone(),
            master_keys.clone(),
            auth_config,
            enrolled.root_key_rotated_ms,
        );
        let archive = Archive::new(host, client, dialer, node, data.clone(), config.meta.archive);
        let (auditor, work) = (Auditor::new(host, client, node), Work::default());
        let member = Member::dialled(host, &setup.address, dialer.clone());
        let operator = Arc::new(OperatorService {
            member: member.clone(),
            archive: archive.clone(),
            client: client.clone(),
            auditor: auditor.clone(),
            work: work.clone(),
            intake: disk_intake(&setup, &storage),
        });
        let sources = Sources::new(auth.clone(), outbound::operator_guard(config));
        let day_ms = config.s3.lifecycle_day_seconds.saturating_mul(1000);
        let targets =
            Targets::new(auth.clone(), &config.s3.region, outbound::for_targets(host, config));
        let replicator = Replicator::new(targets.clone());
        let services = Arc::new(Services {
            migrations: Migrations::new(sources, day_ms),
            sites: Sites::new(replicator.clone()),
            stored_root_key: tokio::sync::watch::Sender::new(None),
            replicator,
            targets,
            leading: storage.meta.clone().map(|meta| Leading {
                client: client.clone(),
                meta,
                node,
            }),
            certificates,
            conversion,
            copies: setup.copies.clone(),
            auth: auth.clone(),
            auditor,
            operator,
            readiness: Readiness::default(),
            is_setting_up: false.into(),
            gateway: Default::default(),
            usage: UsageReporter::new(&auth, node, enrolled.identity.incarnation),
            data: data.clone(),
            traffic: Traffic::default(),
            hold_copies: HoldCopies::new(host, client, &setup.dir, data.clone()),
            recent: Arc::default(),
            led_usage: Mutex::default(),
            last_count: parking_lot::Mutex::default(),
            forecast: parking_lot::Mutex::default(),
            incarnation: enrolled.identity.incarnation,
            host: host.clone(),
            client: client.clone(),
            config: config.clone(),
            node,
            member,
        });
        let routes = crate::api::routes();
        let api =
            Api::new(host, routes, services.clone(), auth.for_admin_port(), setup.audit_log());
        let batches = BatchServer::new(host);
        Self {
            api,
            services,
            roster,
            membership,
            archive,
            work,
            batches,
            master_keys,
            storage,
            setup,
        }
    }

    /// `None` on a node without metadata.
    pub(super) fn leading(&self) -> Option<Leading> {
        self.services.leading.clone()
    }
}

/// Takes the certificate authority out of `setup`.
fn membership(setup: &mut Setup, storage: &Storage) -> MembershipService {
    let Setup { host, config, enrolled, .. } = setup;
    MembershipService {
        host: host.clone(),
        client: storage.client.clone(),
        cluster: enrolled.identity.cluster,
        authority: Arc::new(ArcSwapOption::from_pointee(enrolled.authority.take())),
        tls: config.internal.tls,
        has_external_key: config.meta.master_key.is_unlocked(),
        root_key: enrolled.root_key.clone(),
        region: config.s3.region.clone(),
    }
}

fn disk_intake(setup: &Setup, storage: &Storage) -> DiskIntake {
    DiskIntake {
        host: setup.host.clone(),
        client: storage.client.clone(),
        data: storage.data.clone(),
        dir: setup.dir.clone(),
        node: setup.node(),
        incarnation: setup.enrolled.identity.incarnation,
        turn: Mutex::default(),
    }
}

fn roster(Setup { host, config, enrolled, .. }: &Setup, storage: &Storage) -> Roster {
    Roster {
        host: host.clone(),
        client: storage.client.clone(),
        dialer: storage.dialer.clone(),
        cluster: enrolled.identity.cluster,
        dir: config.dir.clone(),
        founders: enrolled.founding.as_ref().map_or_else(Vec::new, |list| list.nodes.clone()),
        seeds: enrolled.seeds.clone(),
        last_check: LastCheck::default(),
    }
}
