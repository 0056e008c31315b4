//! `ashlar bucket history --purge`.

use crate::cli::output::format::{as_json, printable};
use crate::cli::prompt::{self, Confirmation};
use crate::cli::when;
use anyhow::{Context as _, Result, ensure};
use ashlar_api::history::{PURGE, PURGE_PAGE, Purge, PurgePage, PurgedPage};
use ashlar_api::{ApiClient, ApiError};
use ashlar_host::Host;
use clap::Args;

const HAS_VERSIONS: &str = "The key still has versions in the bucket. To erase those too, delete each by its version id, and purge again.";
const HAS_OBJECT: &str =
    "The object still exists in the bucket. To erase it too, delete it, and purge again.";
/// Further snapshots are only counted.
const SNAPSHOTS_NAMED_MAX: usize = 50;

#[derive(Debug, Args)]
pub(super) struct PurgeArgs {
    /// Erase the overwritten and deleted versions of one key, also from snapshots.
    #[arg(long, value_name = "KEY", group = "change", conflicts_with_all = ["keep", "off"])]
    purge: Option<String>,
    /// Like --purge, for all keys with this prefix.
    #[arg(long, value_name = "PREFIX", group = "change", conflicts_with_all = ["keep", "off", "purge"])]
    purge_prefix: Option<String>,
    /// Erase only versions written after this time or pinned snapshot. Without --purge or --purge-prefix, this covers all keys.
    #[arg(long, value_name = "TIME", group = "change", conflicts_with_all = ["keep", "off"])]
    purge_after: Option<String>,
    /// Count the versions that a purge would erase.
    #[arg(long, requires = "change", conflicts_with_all = ["keep", "off"])]
    dry_run: bool,
}

impl PurgeArgs {
    /// `None` unless the options ask for a purge.
    pub(super) async fn into_request(
        self,
        host: &Host,
        api: &ApiClient,
        bucket: &str,
    ) -> Result<Option<PurgePage>> {
        let mut request = PurgePage::default();
        (request.bucket, request.dry_run) = (bucket.to_owned(), self.dry_run);
        (request.key, request.prefix) = (self.purge, self.purge_prefix);
        if let Some(text) = self.purge_after {
            request.after =
                Some(when::parse_time_or_pin(host, api, bucket, &text).await?.to_string());
        }
        let is_wanted =
            request.key.is_some() || request.prefix.is_some() || request.after.is_some();
        Ok(is_wanted.then_some(request))
    }
}

pub(super) async fn run(
    api: &ApiClient,
    request: PurgePage,
    confirmation: Confirmation,
    json: bool,
) -> Result<()> {
    let asks = !request.dry_run && confirmation.is_needed();
    let total = match purge(api, &request, asks).await {
        Err(error) if needs_older_route(&request, &error) => purge_key(api, &request, asks).await?,
        other => other?,
    };
    if json {
        print!("{}", as_json(&total)?);
        return check_matches(&request, &total);
    }
    check_matches(&request, &total)?;
    let verb = if request.dry_run { "The purge would erase" } else { "Erased" };
    println!("{verb} {} {}.{}", total.versions, subject(&request, total.versions), notes(&total));
    Ok(())
}

async fn purge(api: &ApiClient, request: &PurgePage, asks: bool) -> Result<PurgedPage> {
    if asks {
        confirm(api, request.clone()).await?;
    }
    all_pages(api, request.clone()).await
}

/// Whether the node lacks `PURGE_PAGE`, and `PURGE` would erase the same versions.
fn needs_older_route(request: &PurgePage, error: &anyhow::Error) -> bool {
    let is_missing = error
        .downcast_ref::<ApiError>()
        .is_some_and(|error| error.is_unsupported() || error.code == "NoSuchOperation");
    is_missing && request.key.is_some() && request.after.is_none() && !request.dry_run
}

/// An older node can neither count the versions first nor name the snapshots.
async fn purge_key(api: &ApiClient, request: &PurgePage, asks: bool) -> Result<PurgedPage> {
    let warning =
        format!("This permanently erases all {}, also from every snapshot.", subject(request, 0));
    ensure!(!asks || prompt::continues_after(&warning)?, "nothing was erased");
    let (mut older, mut total) = (Purge::default(), PurgedPage::default());
    (older.bucket, older.key) = (request.bucket.clone(), request.key.clone().unwrap_or_default());
    let purged = api.call(&PURGE, &older).await?;
    (total.versions, total.has_versions) = (purged.versions, purged.has_versions);
    Ok(total)
}

async fn confirm(api: &ApiClient, mut request: PurgePage) -> Result<()> {
    request.dry_run = true;
    let total = all_pages(api, request.clone()).await?;
    check_matches(&request, &total)?;
    let warning = format!(
        "This permanently erases {} {}, also from snapshots.{}",
        total.versions,
        subject(&request, total.versions),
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
            true => result.with_context(|| {
                format!("the purge stopped after erasing {versions} of the versions")
            })?,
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
        subject(request, 0)
    );
    Ok(())
}

fn subject(request: &PurgePage, count: u64) -> String {
    let keys = match (&request.key, &request.prefix) {
        (Some(key), _) => printable(key),
        (None, Some(prefix)) => format!("the keys that start with {prefix:?}"),
        (None, None) => format!("the bucket {}", request.bucket),
    };
    let after = request.after.as_ref().map(|time| format!(", written after {time}"));
    let noun = if count == 1 { "version" } else { "versions" };
    format!("removed {noun} of {keys}{}", after.unwrap_or_default())
}

fn notes(total: &PurgedPage) -> String {
    let mut lines = vec![String::new()];
    if !total.snapshots.is_empty() {
        let (named, others) =
            total.snapshots.split_at(total.snapshots.len().min(SNAPSHOTS_NAMED_MAX));
        let more = match others.len() {
            0 => String::new(),
            count => format!(" and {count} more, which --json lists"),
        };
        lines.push(format!(
            "After the purge, these snapshots may be incomplete, and restoring one deletes the keys that it lacks: {}{more}",
            named.join(", ")
        ));
    }
    let advice = if total.is_unversioned { HAS_OBJECT } else { HAS_VERSIONS };
    lines.extend(total.has_versions.then(|| advice.to_owned()));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_purge_of_a_key_uses_the_older_route() {
        let missing = anyhow::Error::from(ApiError::new(404, "NoSuchOperation", ""));
        let mut request = PurgePage::default();
        assert!(!needs_older_route(&request, &missing));
        request.key = Some("k".to_owned());
        assert!(needs_older_route(&request, &missing));
        assert!(!needs_older_route(&request, &ApiError::denied("").into()));
        for (dry_run, after) in [(true, None), (false, Some("2030-01-31".to_owned()))] {
            (request.dry_run, request.after) = (dry_run, after);
            assert!(!needs_older_route(&request, &missing));
        }
    }

    #[test]
    fn a_long_list_of_snapshots_ends_with_a_count() {
        let mut total = PurgedPage::default();
        total.snapshots.resize(SNAPSHOTS_NAMED_MAX + 2, "s".to_owned());
        assert!(notes(&total).contains("s and 2 more"));
    }
}
