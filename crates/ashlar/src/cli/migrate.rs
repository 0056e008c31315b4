//! `ashlar migrate`.

mod report;

use crate::cli::bucket::size_named;
use crate::cli::iam::read_text;
use crate::cli::output::format::{as_json, escaped, printable};
use crate::cli::output::progress::Progress;
use crate::cli::target::{AskArgs, api};
use anyhow::{Context, Result, ensure};
use ashlar_api::migration::{self as ops, EndMigration, Migration, MigrationRequest, Phase};
use ashlar_api::{ApiClient, ApiError, Empty, WAIT_MAX};
use ashlar_host::Host;
use clap::{Args, Subcommand};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct MigrateArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    command: MigrateCommand,
}

#[derive(Debug, Subcommand)]
enum MigrateCommand {
    /// Report what would be copied and what would not, without changing anything.
    Plan(SourceArgs),
    /// Start copying while clients use the source. Repeat it to change the key or the rates.
    Start {
        #[command(flatten)]
        source: SourceArgs,
        /// File with one BUCKET/KEY per line, for objects that the source omits from listings.
        #[arg(long, value_name = "FILE")]
        keys: Option<PathBuf>,
        /// Limit the background copy, such as 50MiB. 0 removes the limit.
        #[arg(long, value_name = "SIZE", value_parser = byte_rate)]
        bytes_per_second: Option<u64>,
        /// Limit the background copy. 0 removes the limit.
        #[arg(long, value_name = "COUNT")]
        objects_per_second: Option<u64>,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Show the progress, and everything that was not migrated.
    Status(WaitArgs),
    /// Open the buckets for writes. Stop writes to the source first, and redirect clients afterwards.
    Switch(WaitArgs),
    /// Run a final comparison with the source, end the migration and print its report.
    Finish {
        /// Finish despite blocking findings.
        #[arg(long)]
        accept: bool,
    },
    /// End the migration early. Copied objects and clients' writes are kept.
    Cancel {
        /// After the switch, abandon the objects that have not been copied.
        #[arg(long)]
        accept: bool,
    },
}

#[derive(Debug, Args)]
struct WaitArgs {
    /// Wait until every bucket has had a full pass.
    #[arg(long)]
    wait: bool,
}

#[derive(Debug, Args)]
struct SourceArgs {
    /// S3 endpoint of the source. Every gateway and metadata node must reach it.
    url: String,
    /// Access key of the source.
    #[arg(long, env = "ASHLAR_SOURCE_ACCESS_KEY", value_name = "KEY")]
    source_access_key: String,
    /// File with its secret, or - for standard input. Or set ASHLAR_SOURCE_SECRET_KEY.
    #[arg(long, value_name = "FILE")]
    source_secret_file: Option<PathBuf>,
    /// PEM file of the authorities to trust for an HTTPS source.
    #[arg(long, value_name = "FILE")]
    source_ca_file: Option<PathBuf>,
    /// Region of the source (default: us-east-1).
    #[arg(long)]
    region: Option<String>,
    /// Copy only this bucket. May be repeated.
    #[arg(long)]
    bucket: Vec<String>,
    /// Do not import MinIO's users, groups and policies.
    #[arg(long)]
    no_identities: bool,
    /// Copy lifecycle transitions to a tier of the source as transitions to a storage class, such as WARM=STANDARD_IA. May be repeated.
    #[arg(long, value_name = "TIER=CLASS")]
    tier: Vec<String>,
}

impl SourceArgs {
    fn request(self) -> Result<MigrationRequest> {
        let mut request = MigrationRequest::default();
        request.secret_key = match &self.source_secret_file {
            Some(path) => read_text(path)?.trim().to_owned(),
            None => std::env::var("ASHLAR_SOURCE_SECRET_KEY").ok().context(
                "the source's secret is missing; set ASHLAR_SOURCE_SECRET_KEY or pass --source-secret-file",
            )?,
        };
        request.ca_pem = self.source_ca_file.as_deref().map(read_text).transpose()?;
        request.url = self.url;
        request.access_key = self.source_access_key;
        request.region = self.region;
        request.buckets = self.bucket;
        request.no_identities = self.no_identities;
        for pair in &self.tier {
            let (tier, class) = pair
                .split_once('=')
                .context("--tier needs TIER=CLASS, such as WARM=STANDARD_IA")?;
            if request.tiers.keys().any(|known| known.eq_ignore_ascii_case(tier)) {
                anyhow::bail!("--tier names the tier {tier:?} twice");
            }
            request.tiers.insert(tier.to_owned(), class.to_owned());
        }
        Ok(request)
    }
}

pub(crate) async fn run(host: Host, MigrateArgs { ask, command }: MigrateArgs) -> Result<()> {
    let api = api(&host, &ask)?;
    let watcher = Watcher { host: &host, api: &api, json: ask.json };
    let ending = |accept| {
        let mut request = EndMigration::default();
        request.accept = accept;
        request
    };
    match command {
        MigrateCommand::Plan(source) => {
            let plan = api.call(&ops::PLAN_MIGRATION, &source.request()?).await.map_err(escaped)?;
            print!("{}", if ask.json { as_json(&plan)? } else { report::plan(&plan) });
        }
        MigrateCommand::Start { source, keys, bytes_per_second, objects_per_second, wait } => {
            let mut request = source.request()?;
            if let Some(path) = keys {
                request.keys = parse_keys(&read_text(&path)?)?;
            }
            request.bytes_per_second = bytes_per_second;
            request.objects_per_second = objects_per_second;
            api.call(&ops::START_MIGRATION, &request).await.map_err(escaped)?;
            watcher.show_when(|now| wait.is_over(now)).await?;
        }
        MigrateCommand::Status(wait) => {
            watcher.show_when(|now| wait.is_over(now)).await?;
        }
        MigrateCommand::Switch(wait) => {
            api.call(&ops::SWITCH_MIGRATION, &Empty {}).await?;
            let phase =
                watcher.show_when(|now| now.phase != Phase::Switching && wait.is_over(now)).await?;
            ensure_not_cancelled(phase)?;
        }
        MigrateCommand::Finish { accept } => {
            api.call(&ops::FINISH_MIGRATION, &ending(accept)).await?;
            let is_over = |now: &Migration| now.phase == Phase::Switched || !now.phase.is_active();
            let phase = watcher.show_when(is_over).await?;
            ensure_not_cancelled(phase)?;
            ensure!(
                phase == Phase::Finished,
                "the migration is not finished; resolve the blocking findings, or pass --accept"
            );
        }
        MigrateCommand::Cancel { accept } => {
            api.call(&ops::CANCEL_MIGRATION, &ending(accept)).await?;
            watcher.show_when(|now| now.phase != Phase::Cancelling).await?;
        }
    }
    Ok(())
}

impl WaitArgs {
    fn is_over(&self, migration: &Migration) -> bool {
        !self.wait || migration.caught_up
    }
}

struct Watcher<'a> {
    host: &'a Host,
    api: &'a ApiClient,
    json: bool,
}

impl Watcher<'_> {
    /// Shows progress until `is_over`, and then prints the status.
    #[expect(clippy::print_stderr, reason = "standard output may be JSON")]
    async fn show_when(&self, is_over: impl Fn(&Migration) -> bool) -> Result<Phase> {
        let (mut progress, mut cause) = (Progress::new(self.json), None);
        let mut now = self.api.call(&ops::GET_MIGRATION, &Empty {}).await?;
        loop {
            if is_over(&now) {
                drop(progress);
                print!("{}", if self.json { as_json(&now)? } else { report::status(&now) });
                return Ok(now.phase);
            }
            progress.update(report::remaining(&now), report::summary(&now));
            if let Some(new) = now.paused.as_ref().filter(|_| now.paused != cause) {
                let line = format!("Paused: {}", printable(new));
                if self.json {
                    eprintln!("{line}");
                } else {
                    progress.note(&line);
                }
            }
            cause = now.paused;
            self.host.clock.sleep(POLL_INTERVAL).await;
            now = self.status().await?;
        }
    }

    /// The job survives the loss of a node, so a command that watches it waits for the cluster to recover.
    async fn status(&self) -> Result<Migration, ApiError> {
        let clock = &self.host.clock;
        let deadline = clock.now() + WAIT_MAX;
        loop {
            match self.api.call(&ops::GET_MIGRATION, &Empty {}).await {
                Err(error) if error.status == 503 && clock.now() < deadline => {
                    clock.sleep(POLL_INTERVAL).await;
                }
                other => return other,
            }
        }
    }
}

fn ensure_not_cancelled(phase: Phase) -> Result<()> {
    ensure!(!matches!(phase, Phase::Cancelling | Phase::Cancelled), "the migration was cancelled");
    Ok(())
}

fn byte_rate(text: &str) -> Result<u64> {
    Ok(size_named(text)?.unwrap_or(0))
}

fn parse_keys(text: &str) -> Result<BTreeMap<String, Vec<String>>> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.is_empty()) {
        let (bucket, key) = line
            .split_once('/')
            .with_context(|| format!("line {} of --keys is not BUCKET/KEY", index + 1))?;
        keys.entry(bucket.to_owned()).or_default().push(key.to_owned());
    }
    Ok(keys)
}
