//! `ashlar cluster rotate-root-key`, `rotate-authority` and `confirm-restore`.

use crate::cli::iam::Printer;
use crate::cli::path::expanded_path;
use crate::cli::prompt::Confirmation;
use crate::cli::target::{AskArgs, api, member};
use anyhow::{Context, Result, ensure};
use ashlar::operator::Member;
use ashlar_api::Empty;
use ashlar_api::access::{CONFIRM_RESTORE, ROTATE_ROOT_KEY, RootCredentials, RotateRootKey};
use ashlar_api::holds::LIST_HOLDS;
use ashlar_api::key_protection::ROTATE_AUTHORITY;
use ashlar_host::Host;
use ashlar_server::operator::views::status_of;
use ashlar_types::{Disk, DiskState};
use clap::Args;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// Keep the old key valid this long, such as 1h (default: revoke it immediately).
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION")]
    overlap: Option<Duration>,
    /// Read the new key from a file in the format of root.json, instead of generating one.
    #[arg(long, value_parser = expanded_path(), value_name = "FILE")]
    from_file: Option<PathBuf>,
}

pub(crate) async fn rotate(host: &Host, ask: &AskArgs, args: RotateArgs) -> Result<()> {
    let key = args.from_file.map(|path| read_key(host, &path)).transpose()?;
    let request =
        RotateRootKey { key, overlap_seconds: args.overlap.unwrap_or_default().as_secs() };
    let new = api(host, ask)?.call(&ROTATE_ROOT_KEY, &request).await?;
    // A secret that the operator supplied stays out of logs of this command.
    match (request.key.is_some(), ask.json) {
        (true, true) => println!("{}", serde_json::json!({ "access_key": new.access_key })),
        (true, false) => println!("The root key is now {}.", new.access_key),
        (false, true) => println!("{}", serde_json::to_string(&new)?),
        (false, false) => {
            println!("export AWS_ACCESS_KEY_ID={}", new.access_key);
            println!("export AWS_SECRET_ACCESS_KEY={}", new.secret_key);
        }
    }
    Ok(())
}

fn read_key(host: &Host, path: &Path) -> Result<RootCredentials> {
    let bytes = host.disk.read(path).with_context(|| format!("cannot read {}", path.display()))?;
    // The parser's message could quote the secret.
    serde_json::from_slice(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes))
        .ok()
        .with_context(|| {
            format!(
                "{} must be a JSON object with the strings access_key and secret_key",
                path.display()
            )
        })
}

pub(crate) async fn rotate_authority(host: &Host, ask: &AskArgs) -> Result<()> {
    const DONE: &str = "Replaced the certificate authority and all node keys. Save tls/ca.pem and tls/ca.key again.";
    Printer::new(host, ask)?.show(&ROTATE_AUTHORITY, &Empty {}, |_| DONE.to_owned()).await
}

pub(crate) async fn confirm_restore(
    host: &Host,
    ask: &AskArgs,
    prompt: Confirmation,
) -> Result<()> {
    let member = member(host, ask)?;
    let doubt = match unchecked_disks(&member).await {
        Ok(disks) if disks.is_empty() => None,
        Ok(disks) => Some(format!("these disks do not respond: {}", disks.join(", "))),
        Err(error) => Some(format!("cannot tell whether all disks respond: {error:#}")),
    };
    if let Some(doubt) = doubt {
        let warning = format!(
            "Warning: {doubt}. If one has newer metadata than the recovery used, keys that were revoked there are valid after the confirmation."
        );
        ensure!(prompt.continues_after(&warning)?, "nothing was changed");
    }
    let confirmation = member.api().call(&CONFIRM_RESTORE, &Empty {}).await?;
    if ask.json {
        println!("{}", serde_json::to_string(&confirmation)?);
    } else if confirmation.was_paused {
        println!("Access and lifecycle rules have resumed.");
    } else {
        println!("Nothing was paused.");
    }
    Ok(())
}

/// The disks that may yet show that an unfinished recovery used outdated metadata.
async fn unchecked_disks(member: &Member) -> Result<Vec<String>> {
    let holds = member.api().call(&LIST_HOLDS, &Empty {}).await?;
    if !holds.iter().any(|hold| hold.kind == "recovery") {
        return Ok(Vec::new());
    }
    let overview = member.overview().await?;
    let is_unchecked = |disk: &&Disk| {
        let status = overview.answer_of(disk.node).and_then(|node| status_of(node, disk.id));
        disk.state != DiskState::Removed
            && status.is_none_or(|it| it.out || it.silent || it.opening)
    };
    let disks = overview.map.disks.values().filter(is_unchecked);
    Ok(disks.map(|disk| format!("{} of {}", disk.id, disk.node)).collect())
}
