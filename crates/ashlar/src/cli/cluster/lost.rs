//! `ashlar cluster lost`.

use crate::cli::output::audit::UNREACHABLE_ADVICE;
use crate::cli::output::format::{as_json, bytes, printable, table};
use crate::cli::target::{AskArgs, member};
use anyhow::{Result, ensure};
use ashlar_api::losses::{
    ACCEPT_LOST, LIST_LOST, LostPage, LostVersion, PAGE_VERSIONS_MAX, SelectLost,
};
use ashlar_host::Host;
use clap::Args;
use std::num::NonZeroUsize;

#[derive(Debug, Args)]
pub(super) struct LostArgs {
    /// Only this bucket.
    #[arg(long)]
    bucket: Option<String>,
    /// Only this key.
    #[arg(long, requires = "bucket")]
    key: Option<String>,
    /// Only this version.
    #[arg(long, requires = "key")]
    version_id: Option<String>,
    /// Include versions made unreadable by bad sectors on otherwise working disks.
    #[arg(long)]
    unreadable: bool,
    /// Stop after this many versions, and print a token for --after.
    #[arg(long)]
    limit: Option<NonZeroUsize>,
    /// Continue an earlier listing.
    #[arg(long, value_name = "TOKEN")]
    after: Option<String>,
    /// Accept the loss of the listed versions, so that the status no longer reports it. Nothing is deleted.
    #[arg(long)]
    accept: bool,
}

pub(super) async fn run(host: &Host, ask: &AskArgs, args: LostArgs) -> Result<()> {
    let api = member(host, ask)?.api();
    let operation = if args.accept { &ACCEPT_LOST } else { &LIST_LOST };
    let limit = args.limit.map_or(usize::MAX, NonZeroUsize::get);
    let (mut request, mut all, mut count) = (SelectLost::default(), LostPage::default(), 0);
    (request.bucket, request.key) = (args.bucket, args.key);
    (request.version_id, request.after) = (args.version_id, args.after);
    request.unreadable = args.unreadable;
    loop {
        request.limit = Some((limit - count).min(PAGE_VERSIONS_MAX));
        let page = api.call(operation, &request).await?;
        count += page.lost.len();
        all.unreachable += page.unreachable;
        if ask.json {
            all.lost.extend(page.lost);
        } else if !page.lost.is_empty() {
            let heads = ["STATE", "SIZE", "BUCKET", "VERSION", "KEY"];
            print!("{}", table(&heads, page.lost.iter().map(row)));
        }
        request.after = page.next;
        if request.after.is_none() || count >= limit {
            break;
        }
    }
    all.next = request.after;
    print!(
        "{}",
        if ask.json { as_json(&all)? } else { summary(&all, count, args.accept, args.unreadable) }
    );
    ensure!(
        !args.accept || count > 0 || (all.unreachable == 0 && request.key.is_none()),
        "nothing was accepted, because no selected version is lost"
    );
    Ok(())
}

fn row(version: &LostVersion) -> Vec<String> {
    let state = if version.unreadable { "unreadable" } else { "lost" };
    vec![
        if version.accepted { "accepted" } else { state }.to_owned(),
        bytes(version.bytes),
        version.bucket.clone(),
        version.version_id.as_deref().unwrap_or("(history)").to_owned(),
        printable(&version.key),
    ]
}

fn summary(all: &LostPage, count: usize, is_accepted: bool, with_unreadable: bool) -> String {
    let mut text = match (count, is_accepted) {
        (0, _) => "no lost versions found\n".to_owned(),
        (_, true) => format!("accepted the loss of {count} versions\n"),
        (_, false) if with_unreadable => format!("{count} lost or unreadable versions\n"),
        (_, false) => format!("{count} lost versions\n"),
    };
    if all.unreachable > 0 {
        text += &format!("{} versions are unreachable: {UNREACHABLE_ADVICE}\n", all.unreachable);
    }
    if let Some(token) = &all.next {
        text += &format!("continue with --after {token}\n");
    }
    text
}
