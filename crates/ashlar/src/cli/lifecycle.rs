//! `ashlar lifecycle`.

use crate::cli::iam::read_text;
use crate::cli::output::format::{as_json, bytes, table};
use crate::cli::target::{AskArgs, api};
use anyhow::{Context as _, Result};
use ashlar_api::lifecycle::{DRY_RUN, DryRun, DryRunResult};
use ashlar_host::Host;
use clap::{Args, Subcommand};
use serde_json::Value;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(crate) struct LifecycleArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    command: LifecycleCommand,
}

#[derive(Debug, Subcommand)]
enum LifecycleCommand {
    /// List what the rules would delete or move, without changing anything.
    DryRun {
        /// Bucket name, or s3://NAME.
        bucket: String,
        /// Rules in the JSON of the AWS CLI or in XML (default: the bucket's rules).
        #[arg(long)]
        file: Option<PathBuf>,
        /// Only the rule with this ID, even if it is disabled.
        #[arg(long, value_name = "ID")]
        rule: Option<String>,
        /// Evaluate the rules this many days from now.
        #[arg(long, value_name = "DAYS", default_value_t = 0)]
        in_days: u32,
    },
}

pub(crate) async fn run(host: Host, args: LifecycleArgs) -> Result<()> {
    let LifecycleCommand::DryRun { bucket, file, rule, in_days } = args.command;
    let configuration = file.as_deref().map(read_rules).transpose()?;
    let result = api(&host, &args.ask)?
        .call(&DRY_RUN, &DryRun { bucket, configuration, rule, in_days })
        .await?;
    if args.ask.json {
        print!("{}", as_json(&result)?);
    } else {
        show(result);
    }
    Ok(())
}

fn show(result: DryRunResult) {
    let text = |name: &str| name.escape_debug().to_string();
    let rows = result
        .actions
        .into_iter()
        .map(|due| vec![due.action, text(&due.key), due.id, bytes(due.size), text(&due.rule)]);
    println!("{}", table(&["ACTION", "KEY", "ID", "SIZE", "RULE"], rows));
    for (action, count) in &result.totals {
        println!("{action}: {count}");
    }
    let part = if result.truncated { "only the first " } else { "" };
    println!(
        "Examined {part}{} versions; {} affected. Nothing was changed.",
        result.scanned,
        bytes(result.bytes)
    );
}

fn read_rules(path: &Path) -> Result<String> {
    let text = read_text(path)?;
    let text = text.trim_start_matches('\u{feff}').trim();
    if text.starts_with('<') {
        return Ok(text.to_owned());
    }
    let json = serde_json::from_str(text)
        .with_context(|| format!("{} is neither JSON nor XML", path.display()))?;
    Ok(to_xml("LifecycleConfiguration", &json))
}

/// A JSON list such as `Rules` stands for repeated elements such as `Rule`.
fn to_xml(name: &str, value: &Value) -> String {
    let content: String = match value {
        _ if name == "TransitionDefaultMinimumObjectSize" => return String::new(),
        Value::Array(items) => {
            return items.iter().map(|item| to_xml(name.trim_end_matches('s'), item)).collect();
        }
        Value::Object(fields) => fields.iter().map(|(name, value)| to_xml(name, value)).collect(),
        Value::String(day) if name == "Date" && day.len() == 10 => format!("{day}T00:00:00Z"),
        Value::String(text) => text.replace('&', "&amp;").replace('<', "&lt;"),
        other => other.to_string(),
    };
    // `mc ilm rule export` omits an empty filter.
    let lacks_filter = name == "Rule" && value["Filter"].is_null() && value["Prefix"].is_null();
    format!("<{name}>{content}{}</{name}>", if lacks_filter { "<Filter/>" } else { "" })
}
