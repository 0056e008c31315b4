//! The routes of the admin port, and the sampler that fills the history.

use crate::Readiness;
use crate::metrics_page::{MAIN_SERIES, install_recorder, render_metrics, sum};
use crate::port::{self, CurrentTls};
use ashlar_catalog::MapError;
use ashlar_host::{Host, Listener, TaskKind};
use ashlar_map::History;
use ashlar_types::{ClusterId, NodeId, Role};
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use metrics_exporter_prometheus::PrometheusHandle;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// What histograms are told lies in memory until it is counted.
const COUNT_EVERY: Duration = Duration::from_secs(5);
/// The history has a point a minute.
const COUNTS_A_SAMPLE: u32 = 12;
const EVENTS_DEFAULT: usize = 100;
const EVENTS_MAX: usize = 1000;
const DAY_MS: u64 = 24 * 3600 * 1000;

/// Who the node is.
#[derive(Debug, Clone, Serialize)]
pub struct NodeFacts {
    /// Its cluster.
    #[serde(serialize_with = "as_text")]
    pub cluster: ClusterId,
    /// Its id.
    pub node: NodeId,
    /// What people call it.
    pub name: String,
    /// What fails together with it.
    pub zone: String,
    /// What it does.
    pub roles: Vec<Role>,
    /// How often it was booted.
    pub incarnation: u64,
}

fn as_text<S: serde::Serializer>(cluster: &ClusterId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(cluster)
}

/// What the admin port shows.
#[derive(Clone)]
pub struct AdminState {
    host: Host,
    history: History,
    metrics: PrometheusHandle,
    readiness: Readiness,
    facts: NodeFacts,
}

impl std::fmt::Debug for AdminState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AdminState({})", self.facts.node)
    }
}

impl AdminState {
    /// What the port of this node shows; its history lies in `dir`.
    pub fn new(
        host: &Host,
        dir: &Path,
        readiness: Readiness,
        facts: NodeFacts,
    ) -> Result<Self, MapError> {
        let history = open_history(host, dir, facts.incarnation)?;
        Ok(Self { host: host.clone(), history, metrics: install_recorder(), readiness, facts })
    }

    fn sample(&self) {
        let (page, now) = (self.metrics.render(), self.host.clock.wall_ms());
        for name in MAIN_SERIES {
            let kept =
                sum(&page, name).map_or(Ok(()), |value| self.history.record(name, now, value));
            if let Err(error) = kept {
                tracing::warn!(%error, "cannot write the metric history; check the node directory");
            }
        }
    }
}

/// Opens the history in `dir`, and adds this start to it. One that is damaged is thrown away: it is nobody's only copy. So is one at
/// which the last start has ended: its engine does not survive all that a power cut may leave.
fn open_history(host: &Host, dir: &Path, incarnation: u64) -> Result<History, MapError> {
    let disk = &*host.disk;
    let has_ended_a_start = ashlar_map::unended_openings(disk, dir) > 0;
    let open = || {
        let history = History::open(dir)?;
        let started = format!("incarnation {incarnation}");
        history.event(host.clock.wall_ms(), "start", &started).map(|()| history)
    };
    ashlar_map::open_noted(disk, dir, || {
        let opened = match has_ended_a_start {
            true => Err(MapError::Failed(
                "the previous start crashed while opening the metric history".to_owned(),
            )),
            false => open(),
        };
        opened.or_else(|error| {
            tracing::warn!(%error, "the metric history is damaged and has been reset");
            if disk.exists(dir) {
                let removed = disk.remove_dir_all(dir);
                removed.map_err(|error| MapError::Failed(format!("history: {error}")))?;
            }
            open()
        })
    })
}

/// Serves until shutdown is requested.
pub async fn serve(host: Host, listener: Box<dyn Listener>, state: AdminState) {
    serve_with(host, listener, state, Router::new(), None).await;
}

/// Like [`serve`], with further routes and optional HTTPS.
pub async fn serve_with(
    host: Host,
    listener: Box<dyn Listener>,
    state: AdminState,
    routes: Router,
    tls: Option<CurrentTls>,
) {
    let sampler =
        host.tasks.spawn(TaskKind::Background("history"), Box::pin(sample_for_ever(state.clone())));
    port::serve(host, listener, router(state).merge(routes), tls).await;
    sampler.join().await;
}

async fn sample_for_ever(state: AdminState) {
    loop {
        state.sample();
        for _ in 0..COUNTS_A_SAMPLE {
            tokio::select! {
                biased;
                () = state.host.shutdown.requested() => return,
                () = state.host.clock.sleep(COUNT_EVERY) => state.metrics.run_upkeep(),
            }
        }
    }
}

fn router(state: AdminState) -> Router {
    Router::new()
        .route("/health/live", get(|| async { "live\n" }))
        .route("/health/ready", get(ready))
        .route("/health/serves", get(serves))
        .route("/metrics", get(metrics_page))
        .route("/api/v1/node", get(node))
        .route("/api/v1/history", get(history))
        .route("/api/v1/events", get(events))
        .with_state(state)
}

/// For whoever starts the nodes anew, one after the other: he must not go on while a range lacks its voters.
async fn ready(State(state): State<AdminState>) -> Response {
    health(&state.readiness, state.readiness.is_ready() && state.readiness.outage().is_none())
}

/// For whoever sends clients to the nodes.
async fn serves(State(state): State<AdminState>) -> Response {
    health(&state.readiness, state.readiness.serves())
}

fn health(readiness: &Readiness, is_well: bool) -> Response {
    let status = if is_well { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let (outage, mut reasons) = (readiness.outage(), readiness.reasons());
    let ready = readiness.is_ready() && outage.is_none();
    reasons.extend(outage);
    let remarks = readiness.remarks();
    (status, Json(json!({ "ready": ready, "reasons": reasons, "remarks": remarks })))
        .into_response()
}

async fn metrics_page() -> Response {
    ([("content-type", "text/plain; version=0.0.4")], render_metrics()).into_response()
}

async fn node(State(state): State<AdminState>) -> Json<NodeFacts> {
    Json(state.facts)
}

#[derive(Deserialize)]
struct SeriesQuery {
    series: String,
    from_ms: Option<u64>,
    to_ms: Option<u64>,
}

async fn history(State(state): State<AdminState>, Query(wish): Query<SeriesQuery>) -> Response {
    if !MAIN_SERIES.contains(&wish.series.as_str()) {
        let known = json!({ "error": "no such series", "series": MAIN_SERIES });
        return (StatusCode::NOT_FOUND, Json(known)).into_response();
    }
    let to_ms = wish.to_ms.unwrap_or_else(|| state.host.clock.wall_ms());
    let from_ms = wish.from_ms.unwrap_or_else(|| to_ms.saturating_sub(DAY_MS));
    match state.history.series(&wish.series, from_ms, to_ms) {
        Ok(points) => {
            let points: Vec<_> =
                points.iter().map(|(minute, value)| json!([minute * 60_000, value])).collect();
            Json(json!({ "series": wish.series, "points": points })).into_response()
        }
        Err(error) => failed(&error),
    }
}

#[derive(Deserialize)]
struct EventsWish {
    limit: Option<usize>,
}

async fn events(State(state): State<AdminState>, Query(wish): Query<EventsWish>) -> Response {
    match state.history.events(wish.limit.unwrap_or(EVENTS_DEFAULT).min(EVENTS_MAX)) {
        Ok(events) => {
            let told = events.iter().map(
                |event| json!({ "at_ms": event.at_ms, "kind": event.kind, "text": event.text }),
            );
            Json(told.collect::<Vec<_>>()).into_response()
        }
        Err(error) => failed(&error),
    }
}

fn failed(error: &MapError) -> Response {
    (StatusCode::INTERNAL_SERVER_ERROR, Json(json!({ "error": error.to_string() }))).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who upgrades one node after the other waits until it is ready. Where a release cannot read what the nodes hold, a range has
    /// lost most of its voters when the second one has it: the third must not get it two minutes later.
    #[tokio::test]
    async fn a_range_that_is_lost_keeps_a_node_from_being_ready_and_not_from_serving() {
        let place = tempfile::tempdir().expect("a directory");
        let (dir, readiness) = (place.path().join("history"), Readiness::default());
        let facts = NodeFacts {
            cluster: ClusterId(1),
            node: NodeId(1),
            name: "n1".to_owned(),
            zone: "z".to_owned(),
            roles: vec![Role::Gateway],
            incarnation: 1,
        };
        let state = AdminState::new(&Host::real(), &dir, readiness.clone(), facts);
        let state = state.expect("its history is opened");
        let pages = async || {
            let (ready, serves) = (ready(State(state.clone())), serves(State(state.clone())));
            [ready.await.status().as_u16(), serves.await.status().as_u16()]
        };
        assert_eq!(pages().await, [503, 503], "nobody has said anything yet");
        readiness.set("metadata", false, "not every range has a leader that answers");
        assert_eq!(pages().await, [503, 503]);
        readiness.bear("metadata", true);
        assert_eq!(pages().await, [503, 200]);
        readiness.set("metadata", true, "");
        assert_eq!(pages().await, [200, 200]);
    }

    /// Whoever starts the node again would only see it end there again.
    #[tokio::test]
    async fn l1_a_history_at_which_the_last_start_has_ended_begins_anew() {
        let host = Host::real();
        let disk = &*host.disk;
        // each in a directory of its own: within one process sled lets go of its files some time after it is dropped
        let is_kept = |before: &dyn Fn(&Path)| {
            let place = tempfile::tempdir().expect("a directory");
            let (dir, old) = (place.path().join("history"), place.path().join("history/old"));
            disk.create_dir_all(&old).expect("made");
            before(&dir);
            let history = open_history(&host, &dir, 1).expect("opened");
            assert_eq!(history.events(10).expect("read").len(), 1);
            assert_eq!(ashlar_map::unended_openings(disk, &dir), 0, "the next start keeps it");
            disk.exists(&old)
        };
        let ends_a_start = |dir: &Path| {
            ashlar_map::note_opening(disk, dir).expect("noted");
        };
        assert!(is_kept(&|_| ()));
        assert!(!is_kept(&ends_a_start));
        assert!(!is_kept(&|dir| {
            ends_a_start(dir);
            // a directory where notes are written stands for a disk that takes none
            disk.create_dir_all(&dir.with_extension("new")).expect("made");
        }));
    }
}
