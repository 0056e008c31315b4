//! The admin port: health checks and metrics, which need no key, the authenticated admin API, and the web console.

mod api;
mod call;
mod console;
mod limits;
mod metric_help;
mod metrics_page;
mod port;
mod registry;
mod routes;
mod traffic;

pub use api::{Api, STEP_HEADER};
pub use ashlar_host::Readiness;
pub use call::Call;
pub use console::{Console, LocalGateway};
pub use metric_help::{MetricHelp, metric_help};
pub use metrics_page::{
    install_recorder, publish_cluster_gauges, render_metrics, withdraw_cluster_gauges,
};
pub use port::CurrentTls;
pub use registry::Routes;
pub use routes::{AdminState, NodeFacts, serve, serve_with};
pub use traffic::Traffic;
