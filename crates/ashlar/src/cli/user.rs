//! `ashlar user`.

use crate::cli::iam::{Printer, Tenant, time};
use crate::cli::output::format::table;
use anyhow::Result;
use ashlar_api::iam::{self as api, ByName, InAccount, User, UserDetails};
use ashlar_host::Host;
use clap::{Args, Subcommand};

#[derive(Debug, Args)]
pub(crate) struct UserArgs {
    #[command(flatten)]
    tenant: Tenant,
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// List users.
    Ls,
    /// Create a user. `ashlar key create NAME` then gives it a key.
    Create {
        /// User name.
        name: String,
        /// Attach this policy. May be repeated.
        #[arg(long = "policy", value_name = "POLICY")]
        policies: Vec<String>,
    },
    /// Show a user's groups and policies.
    Show {
        /// User name.
        name: String,
    },
    /// Delete a user with its keys and inline policies. Its objects are kept.
    Rm {
        /// User name.
        name: String,
    },
}

pub(crate) async fn run(host: Host, args: UserArgs) -> Result<()> {
    let (out, account) = (Printer::new(&host, &args.tenant.ask)?, args.tenant.account);
    match args.command {
        UserCommand::Ls => {
            out.show(&api::LIST_USERS, &InAccount { account }, |all| listing(all.users)).await
        }
        UserCommand::Create { name, policies } => {
            let request = api::CreateUser { account, name, policies };
            out.show(&api::CREATE_USER, &request, |user| format!("Created {}.", user.arn)).await
        }
        UserCommand::Show { name } => {
            out.show(&api::GET_USER, &ByName { account, name }, details).await
        }
        UserCommand::Rm { name } => {
            let done = format!("Deleted user {name} and its keys.");
            out.show(&api::DELETE_USER, &ByName { account, name }, |_| done).await
        }
    }
}

fn listing(users: Vec<User>) -> String {
    let rows = users.into_iter().map(|user| vec![user.name, time(Some(user.created_ms)), user.arn]);
    table(&["USER", "CREATED", "ARN"], rows)
}

fn details(details: UserDetails) -> String {
    let mut text = listing(vec![details.user]);
    text.extend(details.groups.iter().map(|group| format!("\nGroup: {group}")));
    text.extend(details.policies.iter().map(|policy| format!("\nAttached policy: {}", policy.arn)));
    for (name, document) in details.inline_policies {
        let indented =
            document.parse().map_or(document, |json: serde_json::Value| format!("{json:#}"));
        text += &format!("\nInline policy {name}: {indented}");
    }
    text
}
