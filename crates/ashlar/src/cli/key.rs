//! `ashlar key`.

use crate::cli::iam::{Printer, Tenant, credentials, read_text, time};
use crate::cli::location;
use crate::cli::output::format::table;
use crate::cli::when::parse_expiry;
use anyhow::{Context, Result, bail};
use ashlar_api::iam::{self as api, CreateKey, Key, KeyPair, NewKey, Secret, UpdateKey};
use ashlar_host::Host;
use ashlar_s3::time_text::TimeError;
use clap::{ArgGroup, Args, Subcommand};
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    #[command(flatten)]
    tenant: Tenant,
    #[command(subcommand)]
    command: KeyCommand,
}

#[derive(Debug, Subcommand)]
enum KeyCommand {
    /// List access keys with their expiry and last use.
    Ls {
        /// Only this user's keys.
        user: Option<String>,
    },
    /// Create an access key and print its secret.
    ///
    /// With --bucket or --policy, this also creates the user NAME, with those permissions and no others. Without
    /// them, it adds a key to an existing user.
    Create(NewKeyArgs),
    /// Like create, but keep a key pair from another system, such as MinIO.
    Import {
        #[command(flatten)]
        key: NewKeyArgs,
        /// Access key ID.
        #[arg(long)]
        id: String,
        /// File with the secret key, or - for standard input.
        #[arg(long, value_name = "FILE")]
        secret_file: PathBuf,
    },
    /// Disable a key and the URLs that it has signed.
    Disable(Which),
    /// Enable a disabled key.
    Enable(Which),
    /// Change the expiry of a key.
    Expire {
        #[command(flatten)]
        which: Which,
        /// A duration such as 90d, a date (midnight UTC), a time (local unless it has an offset), or never.
        when: String,
    },
    /// Delete a key. Its user is kept.
    Rm(Which),
    /// Revoke all temporary credentials issued for a role so far.
    RevokeSessions {
        /// Role name.
        role: String,
    },
}

#[derive(Debug, Args)]
struct Which {
    /// Access key ID, as shown by `key ls`.
    id: String,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("access").multiple(true).requires("buckets")))]
struct NewKeyArgs {
    /// Name of the key's user.
    #[arg(required_unless_present = "own")]
    name: Option<String>,
    /// Add a key for yourself or, with --account, for the root of another account.
    #[arg(long, conflicts_with_all = ["name", "buckets", "policies"])]
    own: bool,
    /// Allow access to this bucket, or to BUCKET/FOLDER. May be repeated.
    #[arg(long = "bucket", value_name = "BUCKET_OR_PATH", value_parser = location::path, requires = "access")]
    buckets: Vec<String>,
    /// Allow listing and downloading objects.
    #[arg(long, group = "access")]
    read: bool,
    /// Allow uploading and deleting objects.
    #[arg(long, group = "access")]
    write: bool,
    /// Attach this policy. May be repeated.
    #[arg(long = "policy", value_name = "POLICY")]
    policies: Vec<String>,
    /// A duration such as 90d, a date (midnight UTC), a time (local unless it has an offset), or never.
    #[arg(long, value_name = "WHEN", default_value = "never")]
    expires: String,
}

pub(crate) async fn run(host: Host, args: KeyArgs) -> Result<()> {
    let (out, account) = (Printer::new(&host, &args.tenant.ask)?, args.tenant.account);
    let now_ms = host.clock.wall_ms();
    let create = async |key: NewKeyArgs, import| {
        let NewKeyArgs { name: user, buckets, read, write, policies, expires, .. } = key;
        let (account, expires_ms) = (account.clone(), expiry(&expires, now_ms)?);
        let request =
            CreateKey { account, user, buckets, read, write, policies, expires_ms, import };
        out.show(&api::CREATE_KEY, &request, created).await
    };
    let update = async |which: Which, active, expires_ms| {
        let request =
            UpdateKey { account: account.clone(), access_key: which.id, active, expires_ms };
        out.show(&api::UPDATE_KEY, &request, |key| listing(vec![key])).await
    };
    match args.command {
        KeyCommand::Ls { user } => {
            out.show(&api::LIST_KEYS, &api::ListKeys { account, user }, |all| listing(all.keys))
                .await
        }
        KeyCommand::Create(key) => create(key, None).await,
        KeyCommand::Import { key, id, secret_file } => {
            let secret_key = Secret(read_text(&secret_file)?.trim().to_owned());
            create(key, Some(KeyPair { access_key: id, secret_key })).await
        }
        KeyCommand::Disable(which) => update(which, Some(false), None).await,
        KeyCommand::Enable(which) => update(which, Some(true), None).await,
        KeyCommand::Expire { which, when } => {
            update(which, None, Some(expiry(&when, now_ms)?.unwrap_or(0))).await
        }
        KeyCommand::RevokeSessions { role: name } => {
            let done = format!("Revoked the sessions of role {name}.");
            out.show(&api::REVOKE_SESSIONS, &api::ByName { account, name }, |_| done).await
        }
        KeyCommand::Rm(Which { id }) => {
            let done = format!("Deleted key {id}.");
            out.show(&api::DELETE_KEY, &api::DeleteKey { account, access_key: id }, |_| done).await
        }
    }
}

fn expiry(text: &str, now_ms: u64) -> Result<Option<u64>> {
    if text.eq_ignore_ascii_case("never") {
        return Ok(None);
    }
    let time = match parse_expiry(text, now_ms) {
        Ok(time) => u64::try_from(time.as_millisecond()).ok(),
        Err(TimeError::Unrecognized) => None,
        Err(error) => bail!("invalid expiry: {text:?} {error}"),
    };
    time.filter(|&time| time > now_ms).map(Some).with_context(|| {
        format!("invalid expiry '{text}'; use a future time such as 90d, 2040-01-31 or 2040-01-31T12:00:00Z, or never")
    })
}

#[allow(clippy::print_stderr, reason = "standard output is often redirected to a file")]
fn created(NewKey { key, secret_key, missing_buckets }: NewKey) -> String {
    for bucket in missing_buckets {
        eprintln!("warning: the bucket {bucket} does not exist, and this key cannot create it");
    }
    match secret_key {
        Some(secret) => credentials(&key.access_key, &secret),
        None => listing(vec![key]),
    }
}

fn listing(mut keys: Vec<Key>) -> String {
    keys.sort_by_cached_key(|key| (key.user.clone(), key.created_ms));
    let rows = keys.into_iter().map(|key| {
        let state = match (key.active, key.expired) {
            (false, _) => "disabled",
            (true, true) => "expired",
            (true, false) => "active",
        };
        let user = key.user.unwrap_or_else(|| "(root)".to_owned());
        vec![key.access_key, user, state.to_owned(), time(key.expires_ms), time(key.last_used_ms)]
    });
    table(&["ACCESS KEY", "USER", "STATE", "EXPIRES", "LAST USED"], rows)
}
