//! Shows, adds and releases the holds of backups and recoveries.

use crate::cli::output::format::{as_json, bytes, span};
use crate::cli::prompt::{self, Confirmation};
use anyhow::{Context, Result, ensure};
use ashlar::operator::Member;
use ashlar_api::holds::{ADD_HOLD, AddHold, HoldInfo, LIST_HOLDS, RELEASE_HOLDS, ReleaseHolds};
use ashlar_api::{ApiClient, Empty};
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct ReleaseArgs {
    /// Names of the holds, as `ashlar status` shows them.
    names: Vec<String>,
    /// Release the holds of all recoveries and restores. Backups stay restorable.
    #[arg(long)]
    recovery: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// One line of `ashlar status`.
pub(crate) fn line(hold: &HoldInfo) -> String {
    let age = hold.age_seconds.map(|age| format!("{} old", span(age)));
    let unreferenced = match hold.unreferenced_extents {
        Some(0) => String::new(),
        Some(1) => " and 1 unreferenced extent".to_owned(),
        Some(count) => format!(" and {count} unreferenced extents"),
        None => " and any unreferenced data".to_owned(),
    };
    format!(
        "{}: {}, {}{}{unreferenced}",
        hold.name,
        age.as_deref().unwrap_or("age unknown"),
        if hold.is_partial { "at least " } else { "" },
        bytes(hold.bytes)
    )
}

/// Saves a backup under a named hold, which is released again if the backup fails.
pub(crate) async fn save_with(
    api: &ApiClient,
    name: String,
    saving: impl Future<Output = Result<()>>,
) -> Result<()> {
    let (mut add, mut undo) = (AddHold::default(), ReleaseHolds::default());
    (add.name, undo.names) = (name.clone(), vec![name.clone()]);
    api.call(&ADD_HOLD, &add).await.context("cannot add the hold")?;
    let saved = saving.await;
    if saved.is_err() && api.call(&RELEASE_HOLDS, &undo).await.is_err() {
        return saved.context(format!("the backup failed, and its hold {name} may remain"));
    }
    saved
}

pub(crate) async fn release(member: &Member, args: ReleaseArgs, json: bool) -> Result<()> {
    if args.names.is_empty() && !args.recovery {
        if args.confirmation.is_needed() {
            confirm_release_of_all(&member.api()).await?;
        }
        return release_unnamed(member).await;
    }
    let mut request = ReleaseHolds::default();
    (request.names, request.recovery) = (args.names, args.recovery);
    let released = member.api().call(&RELEASE_HOLDS, &request).await?;
    match &released[..] {
        _ if json => print!("{}", as_json(&released)?),
        [] => println!("there is no recovery hold"),
        names => println!("released {}", names.join(", ")),
    }
    Ok(())
}

async fn release_unnamed(member: &Member) -> Result<()> {
    // The caller may lack the right to list holds, and older nodes have no list.
    let holds = member.api().call(&LIST_HOLDS, &Empty {}).await.unwrap_or_default();
    member.end_sparing().await?;
    for HoldInfo { name, kind, .. } in holds {
        prompt::tell(&match &*kind {
            "named" => format!("{name} remains until `ashlar backup release {name}`"),
            _ => format!("released {name}"),
        });
    }
    Ok(())
}

/// An operator who is finishing a recovery may not mean to give up a backup.
async fn confirm_release_of_all(api: &ApiClient) -> Result<()> {
    let holds = match api.call(&LIST_HOLDS, &Empty {}).await {
        Err(error) if error.is_unsupported() || error.status == 403 => return Ok(()),
        holds => holds?,
    };
    if !["backup", "recovery"].iter().all(|kind| holds.iter().any(|hold| hold.kind == *kind)) {
        return Ok(());
    }
    ensure!(
        prompt::continues_after("This also releases the data of your last backup.")?,
        "nothing was released; pass --recovery to keep the backup restorable"
    );
    Ok(())
}
