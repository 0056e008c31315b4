//! Exports a span for each S3 request to an OpenTelemetry collector.

use anyhow::{Context as _, Result, ensure};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tokio::runtime::{Builder, Runtime};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{Layer, Registry};

/// A running exporter. Dropping it sends the remaining spans.
pub(crate) struct Traces {
    provider: SdkTracerProvider,
    /// Outlives the node's runtime, so that the last requests are exported too.
    _runtime: Runtime,
}

impl Traces {
    pub(crate) fn start(endpoint: &str) -> Result<Self> {
        let invalid = "invalid --otlp-endpoint: give the collector's gRPC port as http://HOST:4317";
        ensure!(endpoint.starts_with("http://"), invalid);
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let exporter = {
            let _entered = runtime.enter();
            SpanExporter::builder().with_tonic().with_endpoint(endpoint).build().context(invalid)?
        };
        let name = std::env::var("OTEL_SERVICE_NAME").unwrap_or_else(|_| "ashlar".to_owned());
        let provider = SdkTracerProvider::builder()
            .with_resource(Resource::builder().with_service_name(name).build())
            .with_batch_exporter(exporter)
            .build();
        Ok(Self { provider, _runtime: runtime })
    }

    pub(crate) fn layer(&self) -> Box<dyn Layer<Registry> + Send + Sync> {
        // A rejected request logs its reason at the debug level.
        let targets = Targets::new()
            .with_target("ashlar", Level::INFO)
            .with_target("ashlar_s3", Level::DEBUG);
        tracing_opentelemetry::layer()
            .with_tracer(self.provider.tracer("ashlar"))
            .with_location(false)
            .with_threads(false)
            .with_filter(targets)
            .boxed()
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        if let Err(error) = self.provider.shutdown() {
            tracing::warn!(%error, "cannot export the last traces");
        }
    }
}
