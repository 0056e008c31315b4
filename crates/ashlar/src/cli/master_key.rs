//! `ashlar master-key`. A key's file is durable before the cluster relies on it.

use crate::cli::iam::{Printer, read_text};
use crate::cli::output::format::table;
use crate::cli::path::expanded_path;
use crate::cli::target::AskArgs;
use anyhow::{Context, Result, ensure};
use ashlar_api::Empty;
use ashlar_api::encryption::{self as api, MasterKeyFile, MasterKeyStatus, RotateMasterKey};
use ashlar_api::iam::Secret;
use ashlar_api::key_protection::{KEY_PROTECTION, KeyProtection};
use ashlar_crypto::Key;
use ashlar_host::Host;
use clap::{Args, Subcommand};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

const KEEP: &str = "Keep this file away from the cluster and its backups. If the nodes lose the key, only this file can\nrecover encrypted objects and access keys.";

#[derive(Debug, Args)]
pub(crate) struct MasterKeyArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    command: MasterKeyCommand,
}

#[derive(Debug, Subcommand)]
enum MasterKeyCommand {
    /// Show the key's fingerprint, and whether it is exported or missing.
    Status,
    /// Show each node's external key, and whether a stolen disk reveals the cluster's keys.
    Protection,
    /// Save the key to a file. SSE-S3 and SSE-KMS require this first.
    Export {
        /// File to create, or - for standard output.
        #[arg(value_parser = expanded_path())]
        file: PathBuf,
    },
    /// Import the key into a cluster that has lost it.
    Import {
        /// An exported key, or - for standard input.
        #[arg(value_parser = expanded_path())]
        file: PathBuf,
    },
    /// Generate and save a new key, then switch to it. No object is rewritten.
    Rotate {
        /// File to create.
        #[arg(value_parser = expanded_path())]
        file: PathBuf,
        /// Continue even if an earlier key is lost. Its data stays unreadable until that key is imported.
        #[arg(long)]
        allow_missing: bool,
    },
}

pub(crate) async fn run(host: Host, args: MasterKeyArgs) -> Result<()> {
    let out = Printer::new(&host, &args.ask)?;
    match args.command {
        MasterKeyCommand::Status => {
            // Older releases lack the operation.
            let report = out.api.call(&KEY_PROTECTION, &Empty {}).await;
            let storage = report
                .map(|report| format!("\nKey storage is {}.", report.summary))
                .unwrap_or_default();
            out.show(&api::MASTER_KEY_STATUS, &Empty {}, |status| describe(status) + &storage).await
        }
        MasterKeyCommand::Protection => out.show(&KEY_PROTECTION, &Empty {}, protection).await,
        MasterKeyCommand::Export { file } => export(&host, &out, &file).await,
        MasterKeyCommand::Import { file } => {
            let key = Key::from_text(read_text(&file)?.as_bytes())
                .with_context(|| format!("cannot import {}", file.display()))?;
            out.show(
                &api::IMPORT_MASTER_KEY,
                &MasterKeyFile { key: Secret(key.to_text()) },
                describe,
            )
            .await
        }
        MasterKeyCommand::Rotate { file, allow_missing } => {
            rotate(&host, &out, &file, allow_missing).await
        }
    }
}

async fn export(host: &Host, out: &Printer, file: &Path) -> Result<()> {
    let exported = out.api.call(&api::EXPORT_MASTER_KEY, &Empty {}).await?;
    if file == Path::new("-") {
        io::stdout().write_all(exported.key.0.as_bytes())?;
        io::stdout().flush()?;
        out.api.call(&api::CONFIRM_EXPORT, &exported).await?;
        return Ok(());
    }
    save(host, file, &exported.key)?;
    out.show(&api::CONFIRM_EXPORT, &exported, |status| saved(status, file)).await
}

async fn rotate(host: &Host, out: &Printer, file: &Path, allow_missing: bool) -> Result<()> {
    ensure!(file != Path::new("-"), "the new key must be saved first: name a file");
    let key = Key::generate(|bytes| host.random.fill(bytes));
    let request = RotateMasterKey { key: Secret(key.to_text()), allow_missing };
    save(host, file, &request.key)?;
    let text =
        |status| saved(status, file) + "\nKeep the previous key too: earlier backups need it.";
    out.show(&api::ROTATE_MASTER_KEY, &request, text).await.with_context(|| {
        format!(
            "rotation was not confirmed (keep {} if `ashlar master-key status` shows {})",
            file.display(),
            key.fingerprint()
        )
    })
}

/// Never overwrites a file, which may be the only copy of another key.
fn save(host: &Host, path: &Path, Secret(text): &Secret) -> Result<()> {
    if host.disk.exists(path) {
        let is_same = host.disk.read(path).is_ok_and(|bytes| bytes == text.as_bytes());
        ensure!(is_same, "{} already exists: choose another name", path.display());
        return Ok(());
    }
    let write = || -> io::Result<()> {
        let file = host.disk.create_private(path)?;
        if let Err(error) = file.write_at(text.as_bytes(), 0).and_then(|()| file.sync_data()) {
            drop(host.disk.remove_file(path));
            return Err(error);
        }
        host.disk.sync_dir(&path.with_file_name("."))
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

fn saved(status: MasterKeyStatus, file: &Path) -> String {
    format!(
        "Saved master key {} to {}.\n{KEEP}",
        status.fingerprint.unwrap_or_default(),
        file.display()
    )
}

fn protection(report: KeyProtection) -> String {
    let rows = report.nodes.into_iter().map(|(id, node)| match node {
        Some(node) => vec![
            id,
            node.external_key.unwrap_or_else(|| "none".to_owned()),
            node.exposed.join(", "),
        ],
        None => vec![id, "unknown".to_owned(), String::new()],
    });
    format!(
        "{}\nKey storage is {}.",
        table(&["NODE", "EXTERNAL KEY", "TO ROTATE"], rows),
        report.summary
    )
}

fn describe(status: MasterKeyStatus) -> String {
    const EXPORT: &str = "Run `ashlar master-key export FILE` to enable encryption.";
    let current = match status.fingerprint {
        None => format!("No master key has been needed yet. {EXPORT}"),
        Some(key) if status.exported => format!("The master key is {key}. It has been exported."),
        Some(key) => format!("The master key is {key}. It exists only on the nodes. {EXPORT}"),
    };
    let missing = status.missing.iter().map(|key| {
        format!("Master key {key} is MISSING. The access keys and the SSE-S3 and SSE-KMS objects that it protects\nare unreadable until you run `ashlar master-key import FILE`.")
    });
    [current].into_iter().chain(missing).collect::<Vec<_>>().join("\n")
}
