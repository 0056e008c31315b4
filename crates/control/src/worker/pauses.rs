//! Distributes the cluster's job pauses to the workers of this node.

use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use crate::worker::work::Work;
use ashlar_client::{Client, Failure};
use ashlar_host::Readiness;
use ashlar_node::DataNode;
use ashlar_types::{PAUSE_APPLY_VERSION, Pause, Pauses, WorkKind};
use std::sync::Arc;
use std::time::Duration;

/// Most rounds reuse an earlier answer. With its age, a pause takes effect in about a second.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// Polls the root for pauses, and passes them to the workers, the data node, metrics and readiness.
pub(crate) struct Pauser {
    pub(crate) client: Client,
    pub(crate) work: Work,
    pub(crate) data: Option<Arc<DataNode>>,
    pub(crate) readiness: Readiness,
}

impl Worker for Pauser {
    type State = bool;
    const NAME: &'static str = "follow pauses";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(ASK_EVERY).starting_now()
    }

    async fn step(&mut self, is_supported: &mut Self::State, _: Step) -> anyhow::Result<Next> {
        self.distribute(self.ask(is_supported).await?);
        Ok(Next::Regular)
    }
}

impl Pauser {
    /// `knows` caches that the root's apply version supports pauses. Versions never decrease.
    async fn ask(&self, knows: &mut bool) -> Result<Pauses, Failure> {
        *knows = *knows || self.client.apply_versions().await?.root >= PAUSE_APPLY_VERSION;
        if *knows { self.client.recent_pauses().await } else { Ok(Pauses::default()) }
    }

    fn distribute(&self, pauses: Pauses) {
        for kind in WorkKind::all() {
            let is_paused = pauses.of(kind).is_some();
            metrics::gauge!("ashlar_work_paused", "kind" => kind.word())
                .set(f64::from(u8::from(is_paused)));
        }
        self.readiness.remark("paused", remark(&pauses));
        if let Some(data) = &self.data {
            data.set_pauses(pauses.clone());
        }
        self.work.set(pauses);
    }
}

/// A one-line description of the pauses, if there are any.
fn remark(pauses: &Pauses) -> Option<String> {
    let told = |pause: &Pause| match pause.until_ms {
        Some(_) => format!("{} temporarily", pause.kind),
        None => format!("{} until it is resumed (ashlar job resume {})", pause.kind, pause.kind),
    };
    let told: Vec<String> = pauses.0.iter().map(told).collect();
    (!told.is_empty()).then(|| told.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_lists_paused_jobs() {
        let (kind, since_ms) = (WorkKind::Recode, 1);
        let pause = |until_ms| Pauses(vec![Pause { kind, since_ms, until_ms, all: false }]);
        let wanted = "recode until it is resumed (ashlar job resume recode)";
        assert_eq!(remark(&pause(None)).as_deref(), Some(wanted));
        assert_eq!(remark(&pause(Some(5))).as_deref(), Some("recode temporarily"));
        assert_eq!(remark(&Pauses::default()), None);
    }
}
