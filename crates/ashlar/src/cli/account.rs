//! `ashlar account`.

mod quota;

use crate::cli::bucket::size_named;
use crate::cli::iam::{Printer, credentials};
use crate::cli::output::format::{bytes, table};
use crate::cli::target::AskArgs;
use crate::cli::usage;
use anyhow::{Context, Result, ensure};
use ashlar_api::Empty;
use ashlar_api::iam::{self as api, Account, Limits, UpdateAccount};
use ashlar_host::Host;
use clap::{Args, Subcommand};
use std::num::NonZeroU64;

#[derive(Debug, Args)]
pub(crate) struct AccountArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    command: AccountCommand,
}

#[derive(Debug, Subcommand)]
enum AccountCommand {
    /// List accounts and their limits.
    Ls,
    /// Create an account and print its root key.
    Create {
        /// Account name.
        name: String,
        /// Email address by which ACLs may name the account.
        #[arg(long)]
        email: Option<String>,
        #[command(flatten)]
        limits: LimitArgs,
    },
    /// Set an account's rate limits. Requests above them get 503 SlowDown.
    Limit {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        limits: LimitArgs,
    },
    /// Show or change how much an account may store. Each limit can also be `none` or `default`.
    Quota(quota::QuotaArgs),
    /// Show stored bytes, requests and traffic, for chargeback.
    Usage(usage::UsageArgs),
    /// Disable all credentials of an account. Its data is kept.
    Disable(Which),
    /// Enable a disabled account.
    Enable(Which),
    /// Delete a disabled account that has no buckets, users, groups, roles or policies.
    Rm(Which),
}

#[derive(Debug, Args)]
struct Which {
    /// Account name or ID.
    name: String,
}

#[derive(Debug, Args)]
struct LimitArgs {
    /// Requests per second, or none.
    #[arg(long, value_name = "COUNT", value_parser = request_rate)]
    requests: Option<u64>,
    /// Uploaded bytes per second, such as 100MiB, or none.
    #[arg(long, value_name = "SIZE", value_parser = byte_rate)]
    upload: Option<u64>,
    /// Downloaded bytes per second, such as 1GiB, or none.
    #[arg(long, value_name = "SIZE", value_parser = byte_rate)]
    download: Option<u64>,
}

pub(crate) async fn run(host: Host, args: AccountArgs) -> Result<()> {
    let out = Printer::new(&host, &args.ask)?;
    let update = async |which: Which, disabled, limits| {
        let request = UpdateAccount { account: which.name, disabled, limits };
        out.show(&api::UPDATE_ACCOUNT, &request, |account| listing(vec![account])).await
    };
    match args.command {
        AccountCommand::Ls => {
            out.show(&api::LIST_ACCOUNTS, &Empty {}, |all| listing(all.accounts)).await
        }
        AccountCommand::Create { name, email, limits } => {
            let request = api::CreateAccount { name, email, limits: limits.into() };
            out.show(&api::CREATE_ACCOUNT, &request, |new| {
                let Account { name, id, .. } = new.account;
                let key = credentials(&new.access_key, &new.secret_key);
                format!("# Created account {name} with ID {id} and this root key.\n{key}")
            })
            .await
        }
        AccountCommand::Limit { which, limits } => update(which, None, limits.into()).await,
        AccountCommand::Quota(args) => quota::run(&out, args).await,
        AccountCommand::Usage(query) => {
            usage::run(&crate::cli::target::api(&host, &args.ask)?, query, args.ask.json).await
        }
        AccountCommand::Disable(which) => update(which, Some(true), Limits::default()).await,
        AccountCommand::Enable(which) => update(which, Some(false), Limits::default()).await,
        AccountCommand::Rm(Which { name }) => {
            let done = format!("Deleted account {name}.");
            out.show(&api::DELETE_ACCOUNT, &api::DeleteAccount { account: name }, |_| done).await
        }
    }
}

impl From<LimitArgs> for Limits {
    fn from(args: LimitArgs) -> Self {
        Self {
            requests_per_second: args.requests,
            upload_bytes_per_second: args.upload,
            download_bytes_per_second: args.download,
        }
    }
}

/// The API takes 0 for no limit. A typed 0 is refused, because it could mean the opposite.
fn request_rate(text: &str) -> Result<u64> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(0);
    }
    text.trim_end_matches("/s")
        .parse()
        .map(NonZeroU64::get)
        .context("use a positive whole number, or none")
}

fn byte_rate(text: &str) -> Result<u64> {
    let rate = size_named(text.trim_end_matches("/s"))?;
    ensure!(rate != Some(0), "use a positive size, or none");
    Ok(rate.unwrap_or(0))
}

fn listing(accounts: Vec<Account>) -> String {
    let or_none = |limit: Option<String>| limit.unwrap_or_else(|| "unlimited".to_owned());
    let rows = accounts.into_iter().map(|Account { name, id, disabled, limits, .. }| {
        vec![
            name,
            id,
            if disabled { "disabled" } else { "active" }.to_owned(),
            or_none(limits.requests_per_second.map(|rate| rate.to_string())),
            or_none(limits.upload_bytes_per_second.map(bytes)),
            or_none(limits.download_bytes_per_second.map(bytes)),
        ]
    });
    table(&["ACCOUNT", "ID", "STATE", "REQUESTS/S", "UPLOAD/S", "DOWNLOAD/S"], rows)
}
