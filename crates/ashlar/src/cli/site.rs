//! `ashlar site`.

use crate::cli::bucket::size_named;
use crate::cli::iam::{Printer, read_text, time};
use crate::cli::notification_target::report::lag;
use crate::cli::notification_target::secret;
use crate::cli::output::format::{as_json, escaped, printable};
use crate::cli::replication::line_of;
use crate::cli::target::AskArgs;
use anyhow::{Context as _, Result, ensure};
use ashlar_api::sites::{
    self as api, CompareSites, Force, MergeBucket, Pair, Promotion, Role, SiteStatus, Unpairing,
};
use ashlar_api::targets::Backlog;
use ashlar_api::{ApiClient, ApiError, Empty};
use ashlar_host::Host;
use clap::{Args, Subcommand};
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct SiteArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    command: SiteCommand,
}

#[derive(Debug, Subcommand)]
enum SiteCommand {
    /// Make an empty cluster the secondary site of this one. Repeat it to change the URLs or to replace the shared key.
    Pair(PairArgs),
    /// Show the roles of both sites, and the backlog in each direction.
    Status {
        /// Wait up to this many seconds until the sites are in sync, and fail if they are not.
        #[arg(long, value_name = "SECONDS")]
        wait: Option<u32>,
    },
    /// Make this site the primary. If the other site responds, it hands over its last changes and becomes the secondary.
    Promote {
        /// Promote even if the handover fails. On a primary that cannot reach the other site, override a promotion there.
        #[arg(long)]
        force: bool,
    },
    /// List the versions that differ between the sites in all buckets, and fail if there are any.
    Compare,
    /// On the secondary, copy a bucket back to the primary, which deleted it while it had objects here.
    Merge {
        /// A bucket that `site status` lists as a conflict.
        bucket: String,
    },
    /// End the pairing. Both clusters keep their data, and cannot be paired again unless one is emptied.
    Unpair {
        /// Unpair even if the sites are not in sync.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
struct PairArgs {
    /// S3 endpoint of the other cluster.
    url: String,
    /// S3 endpoint at which the other cluster reaches this one.
    #[arg(long, value_name = "URL")]
    own_url: String,
    /// Root access key of the other cluster. It is used once, and not stored.
    #[arg(long, value_name = "KEY")]
    peer_access_key: String,
    /// File with its secret key, or - for standard input. Or set ASHLAR_PEER_SECRET_KEY.
    #[arg(long, value_name = "FILE")]
    peer_secret_file: Option<PathBuf>,
    /// PEM file of additional certificate authorities that both sites trust for each other.
    #[arg(long, value_name = "FILE")]
    site_ca_file: Option<PathBuf>,
    /// Limit on the object bytes per second that each site sends, such as 50MiB.
    #[arg(long, value_name = "SIZE")]
    bandwidth: Option<String>,
    /// Allow http URLs. Secret keys and decrypted objects then cross the network as plaintext.
    #[arg(long)]
    allow_http: bool,
}

impl PairArgs {
    fn request(self) -> Result<Pair> {
        let mut request = Pair::default();
        let secret_key = secret(self.peer_secret_file.as_deref(), "ASHLAR_PEER_SECRET_KEY")?;
        request.secret_key = Some(secret_key.context(
            "the other cluster's secret key is missing; pass --peer-secret-file or set ASHLAR_PEER_SECRET_KEY",
        )?);
        request.ca_pem = self.site_ca_file.as_deref().map(read_text).transpose()?;
        request.bandwidth_bytes_per_second =
            self.bandwidth.as_deref().map(size_named).transpose()?.flatten();
        (request.url, request.own_url) = (self.url, self.own_url);
        (request.access_key, request.allow_http) = (self.peer_access_key, self.allow_http);
        Ok(request)
    }
}

pub(crate) async fn run(host: Host, SiteArgs { ask, command }: SiteArgs) -> Result<()> {
    let result = execute(&host, &Printer::new(&host, &ask)?, command, ask.json).await;
    result.map_err(|error| error.downcast::<ApiError>().map_or_else(|other| other, escaped))
}

async fn execute(host: &Host, out: &Printer, command: SiteCommand, json: bool) -> Result<()> {
    let forced = |force| {
        let mut request = Force::default();
        request.force = force;
        request
    };
    match command {
        SiteCommand::Pair(args) => {
            let text = |status| format!("The sites are paired.\n\n{}", report(&status));
            out.show(&api::PAIR, &args.request()?, text).await
        }
        SiteCommand::Status { wait } => {
            let timeout = Duration::from_secs(wait.unwrap_or(0).into());
            let status = await_sync(host, &out.api, timeout).await?;
            let text = if json { as_json(&status)? } else { report(&status) };
            writeln!(std::io::stdout(), "{}", text.trim_end())?;
            ensure!(wait.is_none() || status.is_in_sync, "the sites are not in sync");
            Ok(())
        }
        SiteCommand::Promote { force } => {
            out.show(&api::PROMOTE, &forced(force), |it| promoted(&it)).await
        }
        SiteCommand::Compare => compare(&out.api, json).await,
        SiteCommand::Merge { bucket } => {
            let mut request = MergeBucket::default();
            request.bucket = bucket;
            let text =
                |_| "The bucket will be sent to the primary; see `ashlar site status`.".to_owned();
            out.show(&api::MERGE, &request, text).await
        }
        SiteCommand::Unpair { force } => {
            let text = |Unpairing { is_peer_unpaired, .. }| {
                match is_peer_unpaired {
                true => "The sites are no longer paired.".to_owned(),
                false => "This cluster is no longer paired. The other did not answer; if it returns, run `ashlar site unpair --force` there.".to_owned(),
            }
            };
            out.show(&api::UNPAIR, &forced(force), text).await
        }
    }
}

/// The first status that is in sync, or the last one within `timeout`.
pub(crate) async fn await_sync(
    host: &Host,
    client: &ApiClient,
    timeout: Duration,
) -> Result<SiteStatus> {
    let deadline = host.clock.now() + timeout;
    loop {
        let status = client.call(&api::STATUS, &Empty {}).await?;
        if status.is_in_sync || status.role == Role::Unpaired || host.clock.now() >= deadline {
            return Ok(status);
        }
        host.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Prints each difference as it is found. With `json`, each page that has any is one line.
async fn compare(client: &ApiClient, json: bool) -> Result<()> {
    let (mut request, mut compared, mut differing) = (CompareSites::default(), 0, 0);
    loop {
        let found = client.call(&api::COMPARE, &request).await?;
        let Some(bucket) = &found.bucket else { break };
        let failure =
            found.error.iter().map(|error| format!("cannot compare: {}", printable(error)));
        let lines = Vec::from_iter(found.page.differences.iter().map(line_of).chain(failure));
        if !json {
            lines.iter().try_for_each(|line| {
                writeln!(std::io::stdout(), "{}  {line}", printable(bucket))
            })?;
        } else if !lines.is_empty() {
            writeln!(std::io::stdout(), "{}", serde_json::to_string(&found)?)?;
        }
        (compared, differing) = (compared + found.page.compared, differing + lines.len());
        request.cursor = found.page.next;
    }
    ensure!(
        differing == 0,
        "compared {compared}, differences {differing}; changes in the backlog count too, see `ashlar site status`"
    );
    let status = client.call(&api::STATUS, &Empty {}).await?;
    ensure!(
        status.is_configuration_current == Some(true) && status.conflicts.is_empty(),
        "compared {compared}, but the sites may have different buckets or settings; see `ashlar site status`"
    );
    if !json {
        writeln!(std::io::stdout(), "Compared {compared}, no differences.")?;
    }
    Ok(())
}

fn promoted(promotion: &Promotion) -> String {
    let term = promotion.term;
    match &promotion.handover_error {
        None if promotion.was_primary => format!("This site is already the primary (term {term})."),
        Some(error) if promotion.was_primary => format!(
            "This site is already the primary (term {term}), but the other site did not answer: {}\n\
             If that site was promoted meanwhile, this one will yield to it. To prevent that, pass --force.",
            printable(error)
        ),
        None => {
            format!("This site is now the primary (term {term}). The other site is the secondary.")
        }
        Some(error) => format!(
            "This site is now the primary (term {term}). Point the applications at it.\n\n\
             The other site did not hand over: {}\n\
             Its configuration was last confirmed: {}. When it returns with a lower term, it becomes the secondary, \
             sends its remaining objects, and lists the configuration changes that it discards. Until then, or until \
             `ashlar site unpair --force`, lifecycle rules are not applied.\n\
             Notification events that it had not delivered are lost unless it returns; see `ashlar target ls --all`.",
            printable(error),
            promotion.synced_ms.map_or_else(|| "unknown".to_owned(), |ms| time(Some(ms)))
        ),
    }
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Primary => "primary",
        Role::Secondary => "secondary",
        _ => "unpaired",
    }
}

/// One line for `ashlar status`, if the cluster is paired.
pub(crate) fn summary(status: &SiteStatus) -> Option<String> {
    let (url, role) = (printable(status.peer_url.as_deref()?), role_name(status.role));
    let state = match (status.peer_role, status.is_in_sync) {
        (None, _) => "does not answer",
        (_, true) => "is in sync",
        (_, false) => "is not in sync",
    };
    Some(format!("{role}, term {}; {url} {state}", status.term))
}

fn report(status: &SiteStatus) -> String {
    let Some(url) = &status.peer_url else {
        return "This cluster has no other site. Add one with `ashlar site pair`.".to_owned();
    };
    let configuration = match status.is_configuration_current {
        Some(true) => "current".to_owned(),
        Some(false) => format!("being copied; last confirmed: {}", time(status.synced_ms)),
        None if status.synced_ms.is_some() => {
            format!("unknown; last confirmed: {}", time(status.synced_ms))
        }
        None => "unknown".to_owned(),
    };
    let rows = [
        ("Role", format!("{}, term {}", role_name(status.role), status.term)),
        ("Other site", format!("{url} ({})", status.peer_role.map_or("no answer", role_name))),
        ("In sync", if status.is_in_sync { "yes" } else { "no" }.to_owned()),
        ("Configuration", configuration),
        ("To send", backlog(&status.outgoing)),
        ("To receive", status.incoming.as_ref().map_or_else(|| "unknown".to_owned(), backlog)),
    ];
    let error = status.error.iter().map(|error| ("Error", error.clone()));
    let conflicts =
        status.conflicts.iter().map(|it| ("Conflict", format!("{}: {}", it.bucket, it.problem)));
    let discarded = status.discarded.iter().map(|change| ("Discarded", change.clone()));
    let directions =
        [("Cannot send", Some(&status.outgoing)), ("Cannot receive", status.incoming.as_ref())];
    let failures = directions.into_iter().filter_map(|(label, backlog)| {
        Some((label, backlog.filter(|it| it.is_failing && it.events > 0)?.last_error.clone()?))
    });
    let rows = rows.into_iter().chain(error).chain(failures).chain(conflicts).chain(discarded);
    Vec::from_iter(rows.map(|(label, value)| format!("{label:16}{}\n", printable(&value)))).concat()
}

fn backlog(backlog: &Backlog) -> String {
    let parts = [
        Some(backlog.events.to_string()),
        (backlog.events > 0).then(|| format!("lag {}", lag(backlog))),
        (backlog.failed > 0).then(|| format!("{} failed", backlog.failed)),
        (backlog.lost_events > 0).then(|| format!("{} deletes lost", backlog.lost_events)),
        backlog.is_scanning.then(|| "existing objects are still being queued".to_owned()),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(", ")
}
