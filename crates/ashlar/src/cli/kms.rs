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
    Ls,
    /// Create a key. The key named `default` serves requests without a key ID.
    Create(KeyName),
    /// Add a version for new objects. Existing objects stay readable.
    Rotate(KeyName),
    /// Disable encryption and decryption with a key.
    Disable(KeyName),
    /// Enable a disabled key.
    Enable(KeyName),
    /// Show or set whether using a key requires a policy that allows it. A Deny always applies.
    Access {
        #[command(flatten)]
        key: KeyName,
        /// Require kms:GenerateDataKey for writing and kms:Decrypt for reading.
        #[arg(long, value_name = "BOOL")]
        require_allow: Option<bool>,
    },
}

#[derive(Debug, Args)]
struct KeyName {
    /// Key name, which clients send as the KMS key ID.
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
        KmsCommand::Access { key, require_allow } => {
            return access(&out, &ByName { account, name: key.name }, require_allow).await;
        }
        KmsCommand::Create(key) => (api::CREATE_KMS_KEY, key),
        KmsCommand::Rotate(key) => (api::ROTATE_KMS_KEY, key),
        KmsCommand::Disable(key) => (api::DISABLE_KMS_KEY, key),
        KmsCommand::Enable(key) => (api::ENABLE_KMS_KEY, key),
    };
    out.show(&operation, &ByName { account, name }, |key| listing(vec![key])).await
}

async fn access(out: &Printer, key: &ByName, require_allow: Option<bool>) -> Result<()> {
    let operation = match require_allow {
        None => api::GET_KMS_KEY_ACCESS,
        Some(true) => api::RESTRICT_KMS_KEY,
        Some(false) => api::UNRESTRICT_KMS_KEY,
    };
    out.show(&operation, key, |access| {
        let rule = if access.require_allow {
            "only if a policy allows it"
        } else {
            "unless a policy denies it"
        };
        format!("The account's users and roles can use the key {} {rule}.", key.name)
    })
    .await
}

fn listing(keys: Vec<KmsKey>) -> String {
    let rows = keys.into_iter().map(|key| {
        let state = if key.disabled { "disabled" } else { "enabled" };
        vec![key.name, state.to_owned(), key.versions.to_string(), time(Some(key.created_ms))]
    });
    table(&["NAME", "STATE", "VERSIONS", "CREATED"], rows)
}
