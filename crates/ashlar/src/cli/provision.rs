//! `ashlar apply` and `ashlar export`, and the reading of set-up files.

use crate::cli::iam::read_text_below;
use crate::cli::output::format::{as_json, printable};
use crate::cli::target::{AskArgs, api};
use anyhow::{Context, Result, anyhow};
use ashlar_api::iam::Secret;
use ashlar_api::provision::{APPLY, Apply, Change, EXPORT};
use ashlar_api::{ApiError, Empty};
use ashlar_host::Host;
use ashlar_server::api::provision::{BYTES_MAX, Reference, SetUp};
use clap::Args;
use std::env::VarError;
use std::io::Write;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    /// Set-up file in TOML, or - for standard input.
    file: PathBuf,
    /// Check the file and print the changes without making them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    ask: AskArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    ask: AskArgs,
}

pub(crate) async fn apply(host: Host, args: ApplyArgs) -> Result<()> {
    let (_, mut request) = read(&args.file)?;
    let api = api(&host, &args.ask)?;
    request.dry_run = true;
    let mut plan = api.call(&APPLY, &request).await.map_err(escaped_lines)?;
    if !args.ask.json {
        plan.changes.iter().for_each(print_change);
    }
    // Also for an empty plan: the server confirms that the changes of an earlier attempt are archived.
    if !args.dry_run {
        request.dry_run = false;
        plan = api.call(&APPLY, &request).await.map_err(escaped_lines)?;
    }
    let plural = if plan.changes.len() == 1 { "" } else { "s" };
    match plan.changes.len() {
        _ if args.ask.json => print!("{}", as_json(&plan)?),
        0 => println!("No changes."),
        count if args.dry_run => println!("Dry run: {count} change{plural} would be made."),
        count => println!("Made {count} change{plural}."),
    }
    Ok(())
}

fn print_change(change: &Change) {
    println!("{}", printable(&change.description));
    if let Some(warning) = &change.warning {
        println!("  warning: {}", printable(warning));
    }
}

/// The message has one line for each problem.
#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
fn escaped_lines(error: ApiError) -> anyhow::Error {
    anyhow!(Vec::from_iter(error.message.lines().map(printable)).join("\n"))
}

pub(crate) async fn export(host: Host, args: ExportArgs) -> Result<()> {
    let export = api(&host, &args.ask)?.call(&EXPORT, &Empty {}).await?;
    if args.ask.json {
        print!("{}", as_json(&export)?);
        return Ok(());
    }
    print!("{}", export.text);
    let mut errors = std::io::stderr();
    for what in &export.omitted {
        writeln!(errors, "warning: not exported: {}", printable(what))?;
    }
    if export.text.len() > BYTES_MAX {
        writeln!(
            errors,
            "warning: the file exceeds {} KiB; split it to apply it",
            BYTES_MAX >> 10
        )?;
    }
    Ok(())
}

/// Parses a set-up file. The request has its text, and the values of the variables and files that it names.
pub(crate) fn read(path: &Path) -> Result<(SetUp, Apply)> {
    let mut request = Apply::default();
    (request.name, request.text) = (path.display().to_string(), read_file(path)?);
    let Apply { name, text, values, .. } = &mut request;
    let set_up = SetUp::parse(name, text, &mut |reference| {
        let value = look_up(path, reference)?;
        values.extend(value.clone().map(|value| (reference.to_string(), Secret(value))));
        Ok(value)
    })?;
    Ok((set_up, request))
}

fn look_up(file: &Path, reference: &Reference) -> Result<Option<String>> {
    match reference {
        Reference::Variable(name) => match std::env::var(name) {
            Err(VarError::NotPresent) => Ok(None),
            // The error would quote the value.
            value => value.ok().map(Some).with_context(|| format!("{name} is not UTF-8 text")),
        },
        Reference::File(path) => {
            let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty());
            let text = read_file(&directory.unwrap_or_else(|| Path::new(".")).join(path));
            let cause = text.as_ref().err().and_then(|it| it.downcast_ref::<std::io::Error>());
            match cause.map(std::io::Error::kind) {
                Some(std::io::ErrorKind::NotFound) => Ok(None),
                _ => text.map(Some),
            }
        }
    }
}

fn read_file(path: &Path) -> Result<String> {
    read_text_below(path, BYTES_MAX as u64 + 1)
}
