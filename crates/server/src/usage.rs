//! Connects a gateway's meters to the cluster: reports usage to the root, and shares rate limits.

use ashlar_auth::Auth;
use ashlar_client::Failure;
use ashlar_control::worker::runner::{Next, Runner, Schedule, Scope, Step, Worker};
use ashlar_gateway::Meters;
use ashlar_types::NodeId;
use ashlar_types::identity::Account;
use ashlar_types::metering::{DAY_MS, ReportNumber, USAGE_PAGE_ROWS, UsageReport, UsageRows};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const SHARE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a report may delay the shutdown of a node that cannot reach the root.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct UsageReporter {
    pub(crate) meters: Arc<Meters>,
    auth: Auth,
    node: NodeId,
    backlog: Arc<Mutex<Backlog>>,
}

struct Backlog {
    number: ReportNumber,
    /// Sent as `number` and not acknowledged. It is resent unchanged, so that it counts once.
    sent: UsageRows,
    unsent: UsageRows,
}

impl UsageReporter {
    pub(crate) fn new(auth: &Auth, node: NodeId, incarnation: u64) -> Self {
        let identities = auth.clone();
        let meters = Meters::new(Arc::clone(&auth.host().clock), move |id| {
            identities
                .last_known()
                .get::<Account>(id)
                .map(|account| account.limits)
                .unwrap_or_default()
        });
        let number = ReportNumber { incarnation, sequence: 0 };
        let backlog = Backlog { number, sent: UsageRows::new(), unsent: UsageRows::new() };
        Self {
            meters: Arc::new(meters),
            auth: auth.clone(),
            node,
            backlog: Arc::new(Mutex::new(backlog)),
        }
    }

    pub(crate) fn start(&self, runner: &mut Runner) {
        runner.start(self.clone());
        runner.start(LimitShares(self.clone()));
    }

    /// Sends all usage that has been counted so far.
    pub(crate) async fn report(&self) -> Result<(), Failure> {
        let Backlog { number, sent, unsent } = &mut *self.backlog.lock().await;
        let day = self.auth.host().clock.wall_ms() / DAY_MS;
        for (account, usage) in self.meters.take_usage() {
            unsent.entry((day, account)).or_default().merge(&usage);
        }
        while !(sent.is_empty() && unsent.is_empty()) {
            if sent.is_empty() {
                number.sequence += 1;
                sent.extend(std::iter::from_fn(|| unsent.pop_first()).take(USAGE_PAGE_ROWS));
            }
            let report = UsageReport { sender: Some((self.node, *number)), rows: sent.clone() };
            self.auth.client().record_usage(report).await?;
            sent.clear();
        }
        Ok(())
    }

    pub(crate) async fn report_before_stop(&self) {
        let result = self.auth.host().clock.timeout(LAST_REPORT_TIMEOUT, self.report()).await;
        if !matches!(result, Ok(Ok(()))) {
            tracing::info!("stopping without recording this gateway's latest account usage");
        }
    }
}

impl Worker for UsageReporter {
    type State = ();
    const NAME: &'static str = "report account usage";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(REPORT_INTERVAL)
    }

    async fn step(&mut self, (): &mut (), _: Step) -> anyhow::Result<Next> {
        self.report().await?;
        Ok(Next::Regular)
    }
}

struct LimitShares(UsageReporter);

impl Worker for LimitShares {
    type State = ();
    const NAME: &'static str = "share rate limits";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(SHARE_INTERVAL)
    }

    async fn step(&mut self, (): &mut (), _: Step) -> anyhow::Result<Next> {
        let UsageReporter { meters, auth, .. } = &self.0;
        auth.set_demand(meters.take_demand());
        let demand = auth.demand();
        meters.set_shares(demand.gateways, &demand.accounts);
        Ok(Next::Regular)
    }
}
