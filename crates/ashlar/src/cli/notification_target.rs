//! `ashlar target`: the webhooks and brokers that receive notifications, and the S3 stores that receive replicas.

mod refused;
pub(crate) mod report;

use crate::cli::bucket::size_named;
use crate::cli::iam::{Printer, Tenant, read_text};
use crate::cli::output::format::{escaped, printable};
use crate::cli::prompt::Confirmation;
use anyhow::{Result, bail, ensure};
use ashlar_api::iam::{ByName, InAccount, Secret};
use ashlar_api::targets::{self as api, AddTarget, RemoveTarget};
use ashlar_api::{ApiError, Empty};
use ashlar_host::Host;
use clap::{Args, Subcommand};
use refused::SelectionArgs;
use std::env::VarError;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(crate) struct TargetArgs {
    #[command(flatten)]
    tenant: Tenant,
    #[command(subcommand)]
    command: TargetCommand,
}

#[derive(Debug, Subcommand)]
enum TargetCommand {
    /// Add a webhook, a message broker or an S3 store, and print its ARN. The target is not contacted.
    Add(Box<AddArgs>),
    /// Send a test message, and fail unless the target acknowledges it. For an S3 store, test its key.
    Test {
        /// Target name.
        name: String,
    },
    /// List the targets with their backlogs and last errors.
    Ls {
        /// List the targets of all accounts.
        #[arg(long)]
        all: bool,
    },
    /// List the events that a target has refused, and the later events of their keys.
    Refused(SelectionArgs),
    /// Send refused events again now. Other refused events of their buckets may be sent too.
    Retry(SelectionArgs),
    /// Remove refused events without delivering them. The later events of their keys are then sent.
    Drop {
        #[command(flatten)]
        selection: SelectionArgs,
        /// Also remove those later events.
        #[arg(long)]
        with_waiting: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Remove a target.
    Rm {
        /// Target name.
        name: String,
        /// Remove the target even if rules reference it or it has a backlog.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
struct AddArgs {
    /// Target name: 1 to 64 letters, digits, hyphens and underscores.
    name: String,
    /// Address of the target. The scheme is http, https, kafka, kafkas, nats, natss, amqp, amqps, redis, rediss or postgres.
    url: String,
    /// For a broker: the Kafka topic, NATS subject, AMQP routing key, Redis stream or PostgreSQL table.
    #[arg(long)]
    topic: Option<String>,
    /// Access key of an S3 store for replicas. Its secret key is the password.
    #[arg(long, value_name = "KEY")]
    store_access_key: Option<String>,
    /// Region of an S3 store (default: us-east-1).
    #[arg(long, value_name = "REGION", requires = "store_access_key")]
    store_region: Option<String>,
    /// Limit on the bytes per second sent to an S3 store, such as 50MiB.
    #[arg(long, value_name = "SIZE", requires = "store_access_key")]
    bandwidth: Option<String>,
    /// File with a store's secret key, a broker's password or a webhook's bearer token, or - for standard input. Or set ASHLAR_TARGET_PASSWORD.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// File with the secret that signs a webhook's requests. Or set ASHLAR_TARGET_SIGNING_SECRET. By default it is generated.
    #[arg(long, value_name = "FILE")]
    signing_secret_file: Option<PathBuf>,
    /// PEM file of additional certificate authorities to trust for the target.
    #[arg(long, value_name = "FILE")]
    target_ca_file: Option<PathBuf>,
    /// PEM file with a client certificate to present to the target, followed by any intermediate certificates.
    #[arg(long, value_name = "FILE", requires = "client_key_file")]
    client_cert_file: Option<PathBuf>,
    /// PEM file with the unencrypted private key of the client certificate, or - for standard input.
    #[arg(long, value_name = "FILE", requires = "client_cert_file")]
    client_key_file: Option<PathBuf>,
    /// Replace an existing target, keeping its rules and backlog.
    #[arg(long)]
    replace: bool,
}

impl AddArgs {
    fn request(self, account: Option<String>) -> Result<AddTarget> {
        let mut request = AddTarget::default();
        request.password = secret(self.password_file.as_deref(), "ASHLAR_TARGET_PASSWORD")?;
        request.signing_secret =
            secret(self.signing_secret_file.as_deref(), "ASHLAR_TARGET_SIGNING_SECRET")?;
        request.ca_pem = self.target_ca_file.as_deref().map(read_text).transpose()?;
        request.client_cert_pem = self.client_cert_file.as_deref().map(read_text).transpose()?;
        request.client_key_pem =
            self.client_key_file.as_deref().map(read_text).transpose()?.map(Secret);
        request.bandwidth_bytes_per_second =
            self.bandwidth.as_deref().map(size_named).transpose()?.flatten();
        (request.access_key, request.region) = (self.store_access_key, self.store_region);
        request.account = account;
        request.name = self.name;
        request.url = Some(Secret(self.url));
        request.topic = self.topic;
        request.replace = self.replace;
        Ok(request)
    }
}

/// Reads the file if there is one, and otherwise the variable. Spaces are part of a secret.
pub(crate) fn secret(file: Option<&Path>, variable: &str) -> Result<Option<Secret>> {
    let text = match (file, std::env::var(variable)) {
        (Some(path), _) => read_text(path)?,
        (None, Ok(text)) => text,
        (None, Err(VarError::NotPresent)) => return Ok(None),
        (None, Err(VarError::NotUnicode(_))) => bail!("{variable} is not UTF-8 text"),
    };
    let line = text.trim_end_matches(['\r', '\n']);
    if let Some(path) = file {
        ensure!(!line.is_empty() && !line.contains('\n'), "{} must have one line", path.display());
    }
    Ok((!line.is_empty()).then(|| Secret(line.to_owned())))
}

pub(crate) async fn run(host: Host, TargetArgs { tenant, command }: TargetArgs) -> Result<()> {
    let out = Printer::new(&host, &tenant.ask)?;
    let result = execute(&out, tenant.account, command).await;
    result.map_err(|error| error.downcast::<ApiError>().map_or_else(|other| other, escaped))
}

async fn execute(out: &Printer, account: Option<String>, command: TargetCommand) -> Result<()> {
    match command {
        TargetCommand::Add(args) => {
            let request = args.request(account)?;
            out.show(&api::ADD_TARGET, &request, |added| report::added(&request, &added)).await
        }
        TargetCommand::Test { name } => {
            let text = format!("The target {} acknowledged the test.", printable(&name));
            out.show(&api::TEST_TARGET, &ByName { account, name }, |_| text).await
        }
        TargetCommand::Ls { all: false } => {
            let request = InAccount { account };
            out.show(&api::LIST_TARGETS, &request, |list| report::listing(&list, false)).await
        }
        TargetCommand::Ls { all: true } => {
            // The parser misses this conflict if the global --account precedes the subcommand.
            ensure!(account.is_none(), "--all and --account exclude each other; choose one");
            out.show(&api::ALL_TARGETS, &Empty {}, |list| report::listing(&list, true)).await
        }
        TargetCommand::Refused(selection) => refused::list(out, &selection.request(account)).await,
        TargetCommand::Retry(selection) => refused::retry(out, &selection.request(account)).await,
        TargetCommand::Drop { selection, with_waiting, confirmation } => {
            let mut request = selection.request(account);
            request.with_waiting = with_waiting;
            refused::drop_events(out, &request, confirmation).await
        }
        TargetCommand::Rm { name, force } => {
            let text = format!("Removed the target {}.", printable(&name));
            let mut request = RemoveTarget::default();
            (request.account, request.name, request.force) = (account, name, force);
            out.show(&api::REMOVE_TARGET, &request, |_| text).await
        }
    }
}
