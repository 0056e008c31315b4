//! `ashlar trace`.

use crate::cli::target::{self, AskArgs};
use anyhow::Result;
use ashlar_api::requests::{LIMIT_MAX, LIST_REQUESTS, RequestFilter, TracedRequest};
use ashlar_host::Host;
use clap::Args;
use std::io::{self, Write as _};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(crate) struct TraceArgs {
    /// Keep printing new requests until interrupted.
    #[arg(long, short)]
    follow: bool,
    /// Only requests with a status of 400 or above.
    #[arg(long)]
    errors: bool,
    /// Only requests for this bucket.
    #[arg(long)]
    bucket: Option<String>,
    /// Number of past requests to show, up to 10000.
    #[arg(long, default_value_t = 100)]
    limit: usize,
    #[command(flatten)]
    ask: AskArgs,
}

pub(crate) async fn run(host: Host, args: TraceArgs) -> Result<()> {
    let api = target::api(&host, &args.ask)?;
    let mut filter = RequestFilter::default();
    (filter.errors, filter.bucket, filter.limit) = (args.errors, args.bucket, Some(args.limit));
    let mut unavailable = Vec::new();
    loop {
        let reply = api.call(&LIST_REQUESTS, &filter).await?;
        for node in reply.unavailable.iter().filter(|node| !unavailable.contains(*node)) {
            warn(&format!("{node} did not answer, so its requests are not shown"));
        }
        if filter.after.is_some() && reply.missed > 0 {
            warn(&format!("up to {} requests were skipped; the audit log has all", reply.missed));
        }
        for request in &reply.requests {
            let text = if args.ask.json { serde_json::to_string(request)? } else { line(request) };
            match writeln!(io::stdout(), "{text}") {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
                written => written?,
            }
        }
        if !args.follow {
            return Ok(());
        }
        (filter.after, filter.limit) = (Some(reply.cursor), Some(LIMIT_MAX));
        unavailable = reply.unavailable;
        host.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Standard output has one line per request and nothing else.
fn warn(message: &str) {
    drop(writeln!(io::stderr(), "warning: {message}"));
}

fn line(request: &TracedRequest) -> String {
    let TracedRequest { node, status, operation, .. } = request;
    let time = jiff::Timestamp::from_millisecond(request.at_ms.cast_signed()).unwrap_or_default();
    let ms = request.duration_micros as f64 / 1000.0;
    let path = [&request.bucket, &request.key].into_iter().flatten().cloned();
    let path = path.collect::<Vec<_>>().join("/");
    let caller = request.principal.clone().or_else(|| request.access_key.clone());
    let [error, source, caller] = [&request.error, &request.source, &caller]
        .map(|text| text.as_deref().unwrap_or("-").escape_debug());
    format!("{time:.3} {node} {status} {ms:7.1}ms {operation} {path:?} {error} {source} {caller}")
}
