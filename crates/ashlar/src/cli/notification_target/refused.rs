//! `ashlar target refused`, `retry` and `drop`.

use crate::cli::iam::{Printer, time};
use crate::cli::output::format::{printable, table};
use crate::cli::prompt::{self, Confirmation};
use anyhow::{Result, ensure};
use ashlar_api::refused::{self as api, RefusedEvent, RefusedEvents, Selection};
use clap::Args;

#[derive(Debug, Args)]
pub(super) struct SelectionArgs {
    /// Target name.
    name: String,
    /// Only events of this bucket.
    #[arg(long)]
    bucket: Option<String>,
    /// Only events of this key.
    #[arg(long)]
    key: Option<String>,
    /// Only events of this key and later ones.
    #[arg(long, value_name = "KEY", conflicts_with = "key")]
    start_key: Option<String>,
}

impl SelectionArgs {
    pub(super) fn request(self, account: Option<String>) -> Selection {
        let mut request = Selection::default();
        (request.account, request.name) = (account, self.name);
        (request.bucket, request.key, request.start_key) = (self.bucket, self.key, self.start_key);
        request
    }
}

pub(super) async fn list(out: &Printer, request: &Selection) -> Result<()> {
    out.show(&api::LIST_REFUSED, request, |list| listing(&list)).await
}

pub(super) async fn retry(out: &Printer, request: &Selection) -> Result<()> {
    let text = |done: RefusedEvents| {
        format!("Events to retry: {}. `ashlar target refused` lists those that remain.", done.count)
    };
    out.show(&api::RETRY_REFUSED, request, text).await
}

pub(super) async fn drop_events(
    out: &Printer,
    request: &Selection,
    confirmation: Confirmation,
) -> Result<()> {
    let warning = "Any refused events that match will be removed permanently.";
    ensure!(!confirmation.is_needed() || prompt::continues_after(warning)?, "nothing was dropped");
    out.show(&api::DROP_REFUSED, request, |done| format!("Events dropped: {}.", done.count)).await
}

fn listing(list: &RefusedEvents) -> String {
    let mut text = match list.count {
        0 => "No refused events were found.\n".to_owned(),
        _ => table(&["BUCKET", "KEY", "EVENT", "TIME", "RESPONSE"], list.events.iter().map(row)),
    };
    if list.count > list.events.len() as u64 {
        text += &format!(
            "\nThere are {} in all. Continue with --bucket and --start-key.\n",
            list.count
        );
    }
    if !list.is_complete {
        text += "\nA metadata node did not respond in time, so there may be more.\n";
    }
    text
}

fn row(event: &RefusedEvent) -> Vec<String> {
    let response = event.error.as_deref().unwrap_or("waits for an earlier event of the key");
    let changed = time(Some(event.time_ms));
    let cells: [&str; 5] = [&event.bucket, &event.key, &event.event, &changed, response];
    cells.into_iter().map(printable).collect()
}
