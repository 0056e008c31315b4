//! `ashlar bucket history --purge`.

use crate::cli::output::format::{as_json, printable};
use crate::cli::{prompt, when};
use anyhow::{Context as _, Result, ensure};
use ashlar_api::ApiClient;
use ashlar_api::history::{PURGE_PAGE, PurgePage, PurgedPage};
use ashlar_host::Host;
use clap::Args;

const HAS_VERSIONS: &str = "The key still has versions in the bucket. To erase those too, delete each by its version id, and purge again.";

#[derive(Debug, Args)]
pub(super) struct PurgeArgs {
    /// Erase the overwritten and deleted versions of one key, also from snapshots.
    #[arg(long, value_name = "KEY", group = "change", conflicts_with_all = ["keep", "off"])]
    purge: Option<String>,
    /// Erase those of all keys that start with this.
    #[arg(long, value_name = "PREFIX", group = "change", conflicts_with_all = ["keep", "off", "purge"])]
    purge_prefix: Option<String>,
    /// Erase only those that were written after this time. Without --purge or --purge-prefix, it covers all keys.
    #[arg(long, value_name = "TIME", group = "change", conflicts_with_all = ["keep", "off"])]
    purge_after: Option<String>,
    /// Count the versions that a purge would erase.
    #[arg(long, requires = "change", conflicts_with_all = ["keep", "off"])]
    dry_run: bool,
}

impl PurgeArgs {
    /// `None` unless the options ask for a purge.
    pub(super) fn into_request(self, host: &Host, bucket: &str) -> Result<Option<PurgePage>> {
        let mut request = PurgePage::default();
        (request.bucket, request.dry_run) = (bucket.to_owned(), self.dry_run);
        (request.key, request.prefix) = (self.purge, self.purge_prefix);
        request.after =
            self.purge_after.map(|text| when::parse_only_time(host, &text)).transpose()?;
        let is_wanted =
            request.key.is_some() || request.prefix.is_some() || request.after.is_some();
        Ok(is_wanted.then_some(request))
    }
}

pub(super) async fn run(
    api: &ApiClient,
    request: PurgePage,
    accept: bool,
    json: bool,
) -> Result<()> {
    if !request.dry_run && !accept && prompt::is_interactive() {
        confirm(api, request.clone()).await?;
    }
    let total = all_pages(api, request.clone()).await?;
    if json {
        print!("{}", as_json(&total)?);
        return check_matches(&request, &total);
    }
    check_matches(&request, &total)?;
    let verb = if request.dry_run { "The purge would erase" } else { "Erased" };
    println!("{verb} {} {}.{}", total.versions, subject(&request), notes(&total));
    Ok(())
}

async fn confirm(api: &ApiClient, mut request: PurgePage) -> Result<()> {
    request.dry_run = true;
    let total = all_pages(api, request.clone()).await?;
    check_matches(&request, &total)?;
    let warning = format!(
        "This permanently erases {} {}, also from snapshots.{}",
        total.versions,
        subject(&request),
        notes(&total)
    );
    ensure!(prompt::continues_after(&warning)?, "nothing was erased");
    Ok(())
}

/// The last page, with the count of all pages.
async fn all_pages(api: &ApiClient, mut request: PurgePage) -> Result<PurgedPage> {
    let mut versions = 0;
    loop {
        let result = api.call(&PURGE_PAGE, &request).await;
        let mut page = match versions > 0 && !request.dry_run {
            true => result
                .with_context(|| format!("the purge stopped after erasing {versions} versions"))?,
            false => result?,
        };
        versions += page.versions;
        (page.versions, request.cursor) = (versions, page.cursor.take());
        if request.cursor.is_none() {
            return Ok(page);
        }
    }
}

fn check_matches(request: &PurgePage, total: &PurgedPage) -> Result<()> {
    let hint = match &request.key {
        Some(key) if key.ends_with('/') || !total.has_versions => {
            "--purge takes one key, so use --purge-prefix for the keys under a prefix"
        }
        _ => "versions that still exist in the bucket must be deleted first",
    };
    ensure!(
        total.versions > 0,
        "nothing to erase: the history has no {}; {hint}",
        subject(request)
    );
    Ok(())
}

fn subject(request: &PurgePage) -> String {
    let keys = match (&request.key, &request.prefix) {
        (Some(key), _) => printable(key),
        (None, Some(prefix)) => format!("the keys that start with {prefix:?}"),
        (None, None) => format!("the bucket {}", request.bucket),
    };
    let after = request.after.as_ref().map(|time| format!(", written after {time}"));
    format!("removed versions of {keys}{}", after.unwrap_or_default())
}

fn notes(total: &PurgedPage) -> String {
    let mut lines = vec![String::new()];
    if !total.undo_snapshots.is_empty() {
        lines.push(format!(
            "Without them, these undo snapshots may be incomplete, and restoring one deletes the keys that it lacks: {}",
            total.undo_snapshots.join(", ")
        ));
    }
    lines.extend(total.has_versions.then(|| HAS_VERSIONS.to_owned()));
    lines.join("\n")
}
