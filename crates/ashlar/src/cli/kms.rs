//! `ashlar kms`.

use crate::cli::iam::{Printer, Tenant, time};
use crate::cli::output::format::table;
use anyhow::Result;
use ashlar_api::encryption::{self as api, KmsKey};
use ashlar_api::iam::{ByName, InAccount};
use ashlar_host::Host;
use clap::{Args, Subcommand};

#[derive(Debug, Args)]
pub(crate) struct KmsArgs {
    #[command(flatten)]
    tenant: Tenant,
    #[command(subcommand)]
    command: KmsCommand,
}

#[derive(Debug, Subcommand)]
enum KmsCommand {
    /// List the account's encryption keys.
    #[command(alias = "list")]
    Ls,
    /// Create a key. The key named `default` serves requests without a key ID.
    Create(KeyName),
    /// Add a version for new objects. Existing objects stay readable.
    Rotate(KeyName),
    /// Refuse to encrypt or decrypt with a key.
    Disable(KeyName),
    /// Allow a disabled key again.
    Enable(KeyName),
}

#[derive(Debug, Args)]
struct KeyName {
    /// Name of the key, which clients send as the KMS key ID.
    name: String,
}

pub(crate) async fn run(host: Host, args: KmsArgs) -> Result<()> {
    let (out, account) = (Printer::new(&host, &args.tenant.ask)?, args.tenant.account);
    let (operation, KeyName { name }) = match args.command {
        KmsCommand::Ls => {
            return out
                .show(&api::LIST_KMS_KEYS, &InAccount { account }, |all| listing(all.keys))
                .await;
        }
        KmsCommand::Create(key) => (api::CREATE_KMS_KEY, key),
        KmsCommand::Rotate(key) => (api::ROTATE_KMS_KEY, key),
        KmsCommand::Disable(key) => (api::DISABLE_KMS_KEY, key),
        KmsCommand::Enable(key) => (api::ENABLE_KMS_KEY, key),
    };
    out.show(&operation, &ByName { account, name }, |key| listing(vec![key])).await
}

fn listing(keys: Vec<KmsKey>) -> String {
    let rows = keys.into_iter().map(|key| {
        let state = if key.disabled { "disabled" } else { "enabled" };
        vec![key.name, state.to_owned(), key.versions.to_string(), time(Some(key.created_ms))]
    });
    table(&["NAME", "STATE", "VERSIONS", "CREATED"], rows)
}
