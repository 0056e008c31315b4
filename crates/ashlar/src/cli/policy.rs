//! `ashlar policy`.

use crate::cli::iam::{Printer, Tenant, read_text};
use crate::cli::location;
use crate::cli::output::format::table;
use anyhow::{Context, Result};
use ashlar_api::iam::{self as api, Attachment, ByName, Explain, InAccount, Policy};
use ashlar_host::Host;
use ashlar_policy::{Kind, translate_minio};
use clap::{ArgGroup, Args, Subcommand};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct PolicyArgs {
    #[command(flatten)]
    tenant: Tenant,
    #[command(subcommand)]
    command: PolicyCommand,
}

#[derive(Debug, Subcommand)]
enum PolicyCommand {
    /// List the account's policies and the built-in ones.
    Ls,
    /// Print a policy.
    Show {
        /// Policy name or ARN.
        name: String,
    },
    /// Create or replace a policy.
    #[command(alias = "create")]
    Put {
        /// Policy name.
        name: String,
        #[command(flatten)]
        source: Source,
    },
    /// Print a policy file and warn about its mistakes. Needs no cluster.
    Check {
        #[command(flatten)]
        source: Source,
        /// Treat the file as the policy of this bucket.
        #[arg(long)]
        bucket: Option<String>,
    },
    /// Delete a policy that is not attached.
    Rm {
        /// Policy name or ARN.
        name: String,
    },
    /// Attach a policy to a user, group or role.
    Attach(AttachArgs),
    /// Detach a policy from a user, group or role.
    Detach(AttachArgs),
    /// Show whether a request would be allowed, and which statement decides it.
    Explain(ExplainArgs),
}

#[derive(Debug, Args)]
struct Source {
    /// JSON file in AWS's policy language, or - for standard input.
    file: PathBuf,
    /// Add version actions and bucket ARNs, to keep the meaning it has in MinIO.
    #[arg(long)]
    from_minio: bool,
}

impl Source {
    /// Returns the document, and prints its warnings.
    fn load(&self, bucket: Option<&str>) -> Result<String> {
        let kind = if bucket.is_some() { Kind::Bucket } else { Kind::Identity };
        let mut text = read_text(&self.file)?;
        if self.from_minio {
            text = translate_minio(&text, kind)?;
        }
        let policy = match bucket {
            Some(bucket) => ashlar_policy::Policy::parse_for_bucket(&text, bucket),
            None => ashlar_policy::Policy::parse(&text, kind),
        };
        for finding in policy?.check(bucket) {
            writeln!(std::io::stderr(), "warning: {finding}")?;
        }
        Ok(text)
    }
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("holder").required(true)))]
struct AttachArgs {
    /// Policy name or ARN.
    policy: String,
    /// User name.
    #[arg(long, group = "holder")]
    user: Option<String>,
    /// Group name.
    #[arg(long, group = "holder")]
    group: Option<String>,
    /// Role name.
    #[arg(long, group = "holder")]
    role: Option<String>,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("sender").required(true)))]
struct ExplainArgs {
    /// Action, such as s3:GetObject.
    action: String,
    /// BUCKET or BUCKET/KEY, with or without s3://; an ARN; or *.
    #[arg(value_parser = location::path)]
    resource: String,
    /// Request from this user.
    #[arg(long, group = "sender")]
    user: Option<String>,
    /// Request from a session of this role.
    #[arg(long, group = "sender")]
    role: Option<String>,
    /// Request signed with this access key.
    #[arg(long, group = "sender", value_name = "ID")]
    key: Option<String>,
    /// Unsigned request.
    #[arg(long, group = "sender")]
    anonymous: bool,
    /// A condition key, such as aws:SourceIp=10.0.0.7. May be repeated. TLS is assumed.
    #[arg(long, value_name = "KEY=VALUE")]
    context: Vec<String>,
}

pub(crate) async fn run(host: Host, args: PolicyArgs) -> Result<()> {
    let (out, account) = (|| Printer::new(&host, &args.tenant.ask), args.tenant.account);
    let change = async |operation, verb, AttachArgs { policy, user, group, role }| {
        let done = format!("{verb} policy {policy}.");
        let request = Attachment { account: account.clone(), policy, user, group, role };
        out()?.show(operation, &request, |_| done).await
    };
    match args.command {
        PolicyCommand::Ls => {
            out()?
                .show(&api::LIST_POLICIES, &InAccount { account }, |all| listing(all.policies))
                .await
        }
        PolicyCommand::Show { name } => {
            out()?.show(&api::GET_POLICY, &ByName { account, name }, |policy| policy.document).await
        }
        PolicyCommand::Put { name, source } => {
            let request = api::PutPolicy { account, name, document: source.load(None)? };
            out()?.show(&api::PUT_POLICY, &request, |policy| listing(vec![policy])).await
        }
        PolicyCommand::Check { source, bucket } => {
            Ok(writeln!(std::io::stdout(), "{}", source.load(bucket.as_deref())?.trim_end())?)
        }
        PolicyCommand::Rm { name } => {
            let done = format!("Deleted policy {name}.");
            out()?.show(&api::DELETE_POLICY, &ByName { account, name }, |_| done).await
        }
        PolicyCommand::Attach(args) => change(&api::ATTACH_POLICY, "Attached", args).await,
        PolicyCommand::Detach(args) => change(&api::DETACH_POLICY, "Detached", args).await,
        PolicyCommand::Explain(args) => explain(&out()?, account, args).await,
    }
}

async fn explain(out: &Printer, account: Option<String>, args: ExplainArgs) -> Result<()> {
    let mut context = BTreeMap::<_, Vec<_>>::new();
    for pair in &args.context {
        let (key, value) = pair
            .split_once('=')
            .with_context(|| format!("invalid --context '{pair}'; use KEY=VALUE"))?;
        context.entry(key.to_owned()).or_default().push(value.to_owned());
    }
    let ExplainArgs { action, resource, user, role, key: access_key, anonymous, .. } = args;
    let request = Explain { account, user, role, access_key, anonymous, action, resource, context };
    out.show(&api::EXPLAIN, &request, |api::Explanation { principal, resource, reason, .. }| {
        format!("{} on {resource} by {principal}:\n{reason}", request.action)
    })
    .await
}

fn listing(policies: Vec<Policy>) -> String {
    let rows = policies.into_iter().map(|policy| {
        let version =
            if policy.built_in { "built in".to_owned() } else { format!("v{}", policy.version) };
        vec![policy.name, version, policy.arn]
    });
    table(&["POLICY", "VERSION", "ARN"], rows)
}
