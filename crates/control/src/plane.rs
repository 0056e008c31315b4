//! The list of control plane workers, and the settings that they take.

use crate::archive::Archive;
use crate::buckets::deletions::Deletions;
use crate::buckets::feed_starts::FeedStarts;
use crate::buckets::feeds::FeedTrimmer;
use crate::buckets::history::Pruner;
use crate::buckets::lifecycle::LifecycleJob;
use crate::buckets::stale_uploads::StaleUploads;
use crate::data::audit::{Auditor, GaugeRefresh, ScheduledAudit};
use crate::data::blocked_rebuilds;
use crate::data::collect::Collector;
use crate::data::empty_groups::EmptyGroups;
use crate::data::inline_limit::InlineLimit;
use crate::data::moves::Mover;
use crate::data::recode::Recoder;
use crate::data::rejoin::Rejoiner;
use crate::data::repair::Repairer;
use crate::data::sessions::SessionEnds;
use crate::ranges::raise::Raiser;
use crate::ranges::replicas::{DirectoryFollower, MoveFinisher, Replicator};
use crate::ranges::splitter::{Ends, RangeLimits, Splitter};
use crate::worker::cluster_time::{ClockCheck, Timekeeper};
use crate::worker::leading::Leading;
use crate::worker::pauses::Pauser;
use crate::worker::range_scope::RangeScope;
use crate::worker::runner::Runner;
use crate::worker::work::Work;
use ashlar_auth::Auth;
use ashlar_client::Client;
use ashlar_host::{Host, Readiness};
use ashlar_node::DataNode;
use ashlar_placement::{MoveLimits, Settings};
use std::sync::Arc;
use std::time::Duration;

/// The settings of the workers on a metadata node.
#[derive(Debug, Clone)]
pub struct ControlConfig {
    /// When a range is split.
    pub range_limits: RangeLimits,
    /// How long a range stays small and idle before it is merged; zero disables merges.
    pub merge_empty_after: Duration,
    /// Voters per range; zero selects the default of the cluster.
    pub replicas: usize,
    /// How long a node is unreachable before its replicas move.
    pub node_lost_after: Duration,
    /// How long a node is overloaded before its replicas move; zero disables this.
    pub node_busy_after: Duration,
    /// How long a gateway is unreachable before its sessions end.
    pub session_timeout: Duration,
    /// The interval between audits.
    pub audit_interval: Duration,
    /// The rest between two scans of a range that may have extents to re-encode.
    pub recode_interval: Duration,
    /// Shard placement.
    pub placement: Settings,
    /// How long a disk fails before it is marked suspect.
    pub disk_suspect_after: Duration,
    /// How long a disk is offline before it is declared dead.
    pub disk_dead_after: Duration,
    /// How long a multipart upload is idle before it is aborted; zero disables this.
    pub abort_uploads_after: Duration,
    /// The length of a day in new lifecycle rules.
    pub lifecycle_day: Duration,
}

/// The handles that the workers of one node share.
pub struct ControlPlane {
    /// Time, tasks and I/O.
    pub host: Host,
    /// The node's cluster client.
    pub client: Client,
    /// Job status and pauses.
    pub work: Work,
    /// The node's auditor.
    pub auditor: Arc<Auditor>,
    /// The node's health.
    pub readiness: Readiness,
}

impl ControlPlane {
    /// Starts the workers that every node runs.
    pub fn start_common(&self, runner: &mut Runner, data: Option<Arc<DataNode>>) {
        if let Some(data) = data.clone() {
            let unblock =
                blocked_rebuilds::unblock(self.host.clone(), self.client.clone(), data.clone());
            runner.spawn("unblock rebuilds", unblock);
            let rejoiner = Rejoiner { host: self.host.clone(), client: self.client.clone(), data };
            runner.spawn("rejoin dead disks", rejoiner.run());
        }
        let (client, work) = (self.client.clone(), self.work.clone());
        runner.start(Pauser { client, work, data, readiness: self.readiness.clone() });
        runner.start(GaugeRefresh(self.auditor.clone()));
    }

    /// Starts the worker that follows the cluster's limit for inline content. `leading` is present on metadata nodes.
    pub fn start_inline_limit(
        &self,
        runner: &mut Runner,
        node: ashlar_types::NodeId,
        leading: Option<&Leading>,
    ) {
        let meta = leading.map(|leading| leading.meta.clone());
        runner.start(InlineLimit { client: self.client.clone(), node, meta });
    }

    /// Starts the workers of a gateway that holds no metadata.
    pub fn start_gateway(&self, runner: &mut Runner) {
        let (host, client) = (self.host.clone(), self.client.clone());
        runner.start(ClockCheck { host, client, readiness: self.readiness.clone() });
    }

    /// Starts the workers of a metadata node. Garbage collection waits for `archive`.
    pub fn start_leader_workers(
        &self,
        runner: &mut Runner,
        leading: &Leading,
        config: &ControlConfig,
        archive: Option<Archive>,
    ) {
        let (host, client) = (|| self.host.clone(), || self.client.clone());
        let (work, auditor) = (|| self.work.clone(), || self.auditor.clone());
        let leading = || leading.clone();
        runner.start(RangeScope(leading(), Collector::new(host(), client(), work(), archive)));
        runner.start(RangeScope(leading(), Repairer::new(host(), client(), work())));
        runner.start(Arc::new(Splitter {
            host: host(),
            client: client(),
            leading: leading(),
            limits: config.range_limits.clone(),
            empty_after: config.merge_empty_after,
            ends: Ends::default(),
        }));
        runner.start(DirectoryFollower(leading()));
        runner.start(MoveFinisher(leading()));
        runner.start(Replicator {
            client: client(),
            leading: leading(),
            count: config.replicas,
            lost_after: config.node_lost_after,
            busy_after: config.node_busy_after,
        });
        runner.start(Raiser { client: client(), leading: leading() });
        let readiness = self.readiness.clone();
        runner.start(Timekeeper { host: host(), client: client(), leading: leading(), readiness });
        let silent_max = config.session_timeout;
        runner.start(SessionEnds { host: host(), client: client(), silent_max });
        runner.start(ScheduledAudit { auditor: auditor(), cycle: config.audit_interval });
        let every = config.recode_interval;
        runner.start(RangeScope(leading(), Recoder::new(host(), client(), work(), every)));
        runner.start(EmptyGroups { host: host(), client: client(), auditor: auditor() });
        runner.start(Mover {
            host: host(),
            client: client(),
            auditor: auditor(),
            limits: MoveLimits::default(),
            settings: config.placement,
            work: work(),
            suspect_after: config.disk_suspect_after,
            dead_after: config.disk_dead_after,
        });
        let day = config.lifecycle_day;
        runner.start(RangeScope(leading(), LifecycleJob::new(host(), client(), work(), day)));
        let kept_for = config.abort_uploads_after;
        if !kept_for.is_zero() {
            runner.start(RangeScope(leading(), StaleUploads::new(host(), client(), kept_for)));
        }
        runner.start(Deletions { client: client() });
    }

    /// Starts the workers of a metadata node that maintain change feeds, and keep those of each range within `bytes_max`.
    pub fn start_feed_workers(
        &self,
        runner: &mut Runner,
        leading: &Leading,
        auth: &Auth,
        bytes_max: u64,
    ) {
        runner.start(FeedStarts { auth: auth.clone() });
        let trimmer = FeedTrimmer::new(auth.clone(), bytes_max);
        runner.start(RangeScope(leading.clone(), trimmer));
    }

    /// Starts the worker of a metadata node that prunes the history of buckets.
    pub fn start_history_pruner(&self, runner: &mut Runner, leading: &Leading, auth: &Auth) {
        runner.start(RangeScope(leading.clone(), Pruner::new(auth.clone(), self.work.clone())));
    }
}

mod compat {
    use super::{ControlConfig, ControlPlane, Leading, Runner};

    impl ControlPlane {
        /// [`Self::start_leader_workers`] for a node without a metadata archive.
        pub fn start_meta(&self, runner: &mut Runner, leading: &Leading, config: &ControlConfig) {
            self.start_leader_workers(runner, leading, config, None);
        }
    }
}
