//! Sends an operator's requests to a random running node.

use crate::machines::{Machine, Process};
use crate::options::Dice;
use crate::world::{World, within};
use anyhow::{Context as _, Result, ensure};
use ashlar::audit::AuditReport;
use ashlar::operator::Member;
use ashlar_api::{ApiError, Operation};
use ashlar_auth::Auth;
use ashlar_client::Client;
use ashlar_host::Host;
use ashlar_s3::Backend;
use ashlar_types::ClusterMap;
use ashlar_wire::Security;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);
/// The time within which a cluster must serve after a fault (L1).
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Admin {
    pub(super) world: World,
    pub(super) dice: Dice,
}

/// The interfaces of a running gateway.
pub(super) struct Gateway {
    pub(super) index: usize,
    pub(super) host: Host,
    pub(super) member: Member,
    pub(super) client: Client,
    pub(super) auth: Auth,
    pub(super) backend: Arc<dyn Backend>,
}

impl Admin {
    pub(crate) fn new(world: &World, seed: u64) -> Self {
        Self { world: world.clone(), dice: Dice::named(seed, "operator requests") }
    }

    /// Runs a request in the process of a gateway.
    pub(super) fn ask<T, F>(
        &self,
        request: impl FnOnce(Gateway) -> F,
    ) -> BoxFuture<'static, Result<T>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let task = self.gateway().map(|(process, it)| process.life.spawn(request(it).boxed()));
        Box::pin(async move {
            within(REQUEST_TIMEOUT, task.context("no gateway runs")?)
                .await
                .context("no response")?
        })
    }

    pub(super) fn call<Q, R>(
        &self,
        operation: Operation<Q, R>,
        request: Q,
    ) -> BoxFuture<'static, Result<R>>
    where
        Q: Serialize + Send + Sync + 'static,
        R: DeserializeOwned + Send + 'static,
    {
        self.ask(|it| async move {
            it.member.api().call(&operation, &request).await.context(operation.spec.path)
        })
    }

    pub(super) async fn map(&self) -> Result<ClusterMap> {
        self.ask(|it| async move { Ok(it.client.map_now().await?) }).await
    }

    pub(super) async fn audit(&self) -> Result<AuditReport> {
        retry(|| self.ask(|it| async move { it.member.audit(Duration::ZERO).await })).await
    }

    /// Waits until all nodes are ready, and every range has at least three voters.
    pub(super) async fn await_ready(&self) -> Result<()> {
        let ready = retry(|| async {
            for index in 0..self.world.count() {
                self.world.restart_failed(index).await;
            }
            self.world.all_ready().await?;
            for one in self.ask(|it| async move { it.member.replicas().await }).await?.ranges {
                ensure!(one.has_ended() || one.range.voters.len() >= 3, "too few voters: {one:?}");
            }
            Ok(())
        });
        ready.await.context("the cluster does not become ready")
    }

    fn gateway(&self) -> Option<(Process, Gateway)> {
        let (first, count) = (self.dice.index(self.world.gateways()), self.world.gateways());
        (first..first + count).map(|index| index % count).find_map(|index| {
            self.world.look(index, |machine: &Machine| {
                let (node, process) = machine.node().zip(machine.process())?;
                let gateway = Gateway {
                    index,
                    host: process.host.clone(),
                    member: Member::at(&process.host, &process.address, &Security::Plain),
                    client: node.client().clone(),
                    auth: node.auth().clone(),
                    backend: Arc::clone(node.backend()?),
                };
                Some((process, gateway))
            })?
        })
    }
}

/// Repeats a request for as long as a cluster may take to recover from a fault.
pub(super) async fn retry<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    retry_for(RETRY_TIMEOUT, attempt).await
}

pub(super) async fn retry_for<T, F: Future<Output = Result<T>>>(
    timeout: Duration,
    attempt: impl Fn() -> F,
) -> Result<T> {
    let (began, mut delay) = (Instant::now(), RETRY_DELAY_MIN);
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < timeout => {}
            result => return result,
        }
        tokio::time::sleep(delay).await;
        delay = RETRY_DELAY_MAX.min(2 * delay);
    }
}

/// Turns an API error with this HTTP status into `None`.
pub(super) fn unless_status<T>(status: u16, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.downcast_ref::<ApiError>().is_some_and(|it| it.status == status) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}
