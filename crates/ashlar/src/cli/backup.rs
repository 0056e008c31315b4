//! `ashlar backup save | verify | adopt | restore | release`, also spelt `ashlar cluster snapshot`.

use crate::cli::holds::{self, ReleaseArgs};
use crate::cli::output::format::{as_json, bytes, table};
use crate::cli::path::{expanded_path, local_path};
use crate::cli::target::{AskArgs, member, member_place};
use crate::ownership;
use anyhow::{Context, Result, ensure};
use ashlar::adoption::{Adopted, Adoption, adopt};
use ashlar::backup::{self, Manifest, Restored};
use ashlar::backup_stream;
use ashlar::config::NodeConfig;
use ashlar::operator::Member;
use ashlar_api::metadata::{SAVE_SNAPSHOT, SaveSnapshot};
use ashlar_host::Host;
use ashlar_types::DiskId;
use clap::{Args, Subcommand};
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    pub(super) ask: AskArgs,
    #[command(subcommand)]
    pub(super) verb: BackupVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupVerb {
    /// Save a consistent backup of all metadata while the cluster is running.
    Save {
        /// A new or empty directory, or `-` to write a tar archive to standard output.
        ///
        /// The archive needs temporary space in the directory of the --member node.
        #[arg(value_parser = local_path("to store a backup in S3, run `ashlar backup save - | aws s3 cp - URL`"))]
        dir: PathBuf,
        /// Retain deleted and overwritten data, so that every object in the backup stays restorable.
        ///
        /// The backup gets a hold, which lasts until the next backup with this option, or until it is released.
        #[arg(long)]
        keep_deleted: bool,
        /// Like --keep-deleted, but with a hold that lasts until `backup release NAME`.
        #[arg(long, value_name = "NAME")]
        hold: Option<String>,
        /// Write the backup on the node. DIR must be an absolute path there.
        #[arg(long)]
        on_node: bool,
    },
    /// Check the integrity of a backup. No running cluster is needed.
    Verify {
        /// Backup directory.
        #[arg(value_parser = expanded_path())]
        dir: PathBuf,
    },
    /// Restore lost metadata from a backup
    ///
    /// This discards all changes since the backup. After a failure, use `ashlar recover`, which keeps them.
    /// On any node that has lost its identity.json, run `ashlar backup adopt` first.
    ///
    /// 1. Stop all nodes, including gateways.
    /// 2. On each metadata node, move away the `meta` directory next to identity.json.
    ///    Keep the file `meta.founded`.
    /// 3. On one metadata node, run `ashlar backup restore DIR --member MEMBER`.
    /// 4. Start all nodes. The others resync from the restored node.
    /// 5. Run `ashlar cluster audit` to count objects whose data was deleted after the backup.
    ///
    /// Data written after the backup stays on the disks until `ashlar backup release --recovery`.
    #[command(verbatim_doc_comment)]
    Restore {
        /// Backup directory.
        #[arg(value_parser = expanded_path())]
        dir: PathBuf,
        /// A `cluster-map-*` file from any node or disk, used to locate data that moved after the backup. Defaults to the
        /// newest one on this node.
        #[arg(long, value_parser = expanded_path())]
        map: Option<PathBuf>,
    },
    /// Recreate the lost identity of a node from a backup.
    ///
    /// The machine given by --member takes over the node's ID and those of its disks that are mounted. The original
    /// node must not be running.
    Adopt(AdoptArgs),
    /// Release holds, so that data retained for backups or recoveries can be deleted.
    ///
    /// Without arguments, this releases the holds of --keep-deleted and of all recoveries and restores. It cannot be
    /// undone: after a restore, first check with `ashlar cluster audit` that nothing you need is lost. It asks for
    /// confirmation only if both kinds of hold exist.
    Release(ReleaseArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    /// Node ID (such as node-3) or name.
    node: String,
    /// Backup directory. Only manifest.json and range-0.snapshot are needed.
    #[arg(value_parser = expanded_path())]
    dir: PathBuf,
    /// Directory with copies of root.json, tls/ca.pem and tls/ca.key from the cluster's first node.
    #[arg(long, value_parser = expanded_path())]
    keys: PathBuf,
    /// Generate new keys in the --keys directory if the originals are lost. Every node then needs them, including
    /// intact nodes.
    #[arg(long)]
    new_keys: bool,
    /// Internal address (host:port) of the node that restores the backup, if the address has changed.
    #[arg(long)]
    seed: Option<String>,
}

/// Printed if the node has no newer data locations than the backup.
const NO_NEWER_MAP: &str = "\
This node has no cluster map newer than the backup. If nodes or disks were added or removed since the backup,
do not start the node yet: copy the newest `cluster-map-*` file from another node or disk, move this node's
`meta` directory away again, and repeat the restore with --map FILE.
";

/// What the operator of several nodes does next.
const AFTER_RESTORE: &str = "\
Next steps:
1. On every other metadata node, move the `meta` directory away. Keep the file `meta.founded`.
2. Start all nodes. Keep this node running until `ashlar range ls` shows that the others have resynced.
3. Run `ashlar cluster audit` to count objects whose data was deleted after the backup.
4. Repeat later changes to keys, policies and object locks, then run `ashlar cluster confirm-restore`.
A backup does not contain the master key. If `ashlar master-key status` reports it missing, only the root key works,
and SSE-S3 and SSE-KMS objects are unreadable, until you run `ashlar master-key import FILE`.
Data written after the backup stays on the disks until you run `ashlar backup release --recovery`.
";

const AFTER_ADOPTION: &str = "\
If the rest of the cluster is running or intact, start this node now. It resyncs its metadata from the others.
If this is the only metadata node, or most have lost their metadata, run `ashlar recover` with --backup first.
";

pub(crate) async fn run(host: &Host, ask: &AskArgs, verb: BackupVerb) -> Result<()> {
    match verb {
        BackupVerb::Save { dir, keep_deleted, hold: Some(name), on_node } => {
            let save = BackupVerb::Save { dir, keep_deleted, hold: None, on_node };
            holds::save_with(&member(host, ask)?.api(), name, Box::pin(run(host, ask, save)))
                .await?;
        }
        BackupVerb::Save { dir, keep_deleted, on_node: true, .. } => {
            let request = SaveSnapshot { directory: dir.display().to_string(), keep_deleted };
            let saved = member(host, ask)?.api().call(&SAVE_SNAPSHOT, &request).await?;
            match ask.json {
                true => print!("{}", as_json(&saved)?),
                false => println!(
                    "saved {} to {} on {}",
                    bytes(saved.bytes),
                    request.directory,
                    saved.node
                ),
            }
        }
        BackupVerb::Save { dir, keep_deleted, .. } if ask.endpoint()?.is_some() => {
            ensure!(dir.as_os_str() != "-", "with --endpoint, give a directory instead of `-`");
            let (dir, api) = (std::path::absolute(dir)?, member(host, ask)?.api());
            let saved = backup::download::fetch(host, &api, &dir, keep_deleted).await?;
            print!("{}", shown(&saved, &dir, ask.json)?);
        }
        BackupVerb::Save { dir, keep_deleted, .. } if dir.as_os_str() == "-" => {
            Box::pin(send(host, ask, keep_deleted)).await?;
        }
        BackupVerb::Save { dir, keep_deleted, .. } => {
            let (dir, member) = (std::path::absolute(dir)?, member(host, ask)?);
            let saving = backup::save(host, &member, &dir);
            let saved = match keep_deleted {
                true => backup::keep_deleted(&member, saving).await?,
                false => saving.await?,
            };
            print!("{}", shown(&saved, &dir, ask.json)?);
        }
        BackupVerb::Verify { dir } => {
            check_directory(host, &dir)?;
            print!("{}", shown(&backup::verify(host, &dir).await?, &dir, ask.json)?);
        }
        BackupVerb::Restore { dir, map } => {
            check_directory(host, &dir)?;
            let node = [NodeConfig::at(host, place(ask)?)?];
            let restoring = Box::pin(backup::restore(host, &dir, place(ask)?, map.as_deref()));
            let restored = ownership::preserved(host, &node, restoring).await?;
            let Restored { node, saved, newer } = restored;
            print!("{}", shown(&saved, &dir, ask.json)?);
            if !ask.json {
                let by = newer.map(|epoch| {
                    format!("Data locations were taken from a newer cluster map ({epoch}).\n")
                });
                let by = by.as_deref().unwrap_or(NO_NEWER_MAP);
                println!("\nRestored the metadata on {node}.\n{by}\n{AFTER_RESTORE}");
            }
        }
        BackupVerb::Adopt(args) => adopt_here(host, ask, args).await?,
        BackupVerb::Release(args) => holds::release(&member(host, ask)?, args, ask.json).await?,
    }
    Ok(())
}

fn check_directory(host: &Host, dir: &Path) -> Result<()> {
    ensure!(host.disk.exists(dir), "{} does not exist", dir.display());
    host.disk.list(dir).map(drop).with_context(|| {
        format!("cannot read {} as a directory; extract a tar archive first", dir.display())
    })
}

/// Writes only the archive to standard output.
async fn send(host: &Host, ask: &AskArgs, keep_deleted: bool) -> Result<()> {
    let out = std::io::stdout();
    ensure!(
        !out.is_terminal(),
        "cannot write a backup to a terminal; redirect the output or give a directory"
    );
    let place = member_place(host, ask)?;
    let (member, config) = (Member::local(host, &place)?, NodeConfig::at(host, &place)?);
    let dir = ashlar::node::bootstrap::node_directory(host, &config);
    let sending = backup_stream::send(host, &member, &dir, out);
    match keep_deleted {
        true => backup::keep_deleted(&member, sending).await?,
        false => sending.await?,
    };
    Ok(())
}

fn place(ask: &AskArgs) -> Result<&Path> {
    let place = ask.member.as_deref();
    place.context(
        "no node selected; pass --member with its configuration file or first data directory",
    )
}

async fn adopt_here(host: &Host, ask: &AskArgs, args: AdoptArgs) -> Result<()> {
    let AdoptArgs { node, dir, keys, new_keys, seed } = args;
    let config = NodeConfig::at(host, place(ask)?)?;
    let wish = Adoption { backup: dir, node, keys, new_keys, seed };
    let adopting = Box::pin(adopt(host, &config, &wish));
    let Adopted { identity, disks, missing } =
        ownership::preserved(host, std::slice::from_ref(&config), adopting).await?;
    let (node, cluster) = (identity.node(), identity.cluster);
    let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
    if ask.json {
        let text = |held: Option<DiskId>| held.map(|disk| disk.to_string());
        let disks: BTreeMap<String, Option<String>> =
            disks.iter().map(|(place, held)| (place.display().to_string(), text(*held))).collect();
        let (node, cluster) = (node.to_string(), cluster.to_string());
        println!(
            "{}",
            serde_json::json!({ "node": node, "cluster": cluster, "disks": disks, "missing": missing })
        );
        return Ok(());
    }
    println!("This machine is now {node} of cluster {cluster}.");
    for (place, held) in &disks {
        let place = place.display();
        match held {
            Some(disk) => println!("Found disk {disk} at {place}."),
            None => println!(
                "Found no disk of this node at {place}. If one belongs there, mount it before starting the node; otherwise a new disk is created."
            ),
        }
    }
    if !missing.is_empty() {
        println!("Missing disks: {}.", missing.join(", "));
    }
    print!("{AFTER_ADOPTION}");
    Ok(())
}

fn shown(saved: &Manifest, dir: &Path, json: bool) -> Result<String> {
    if json {
        return Ok(format!("{}\n", serde_json::to_string_pretty(saved)?));
    }
    let rows = saved.ranges.iter().map(|file| {
        let range =
            if file.range == 0 { "root".to_owned() } else { format!("range-{}", file.range) };
        vec![range, file.rows.to_string(), file.applied.to_string(), bytes(file.bytes)]
    });
    Ok(format!(
        "{}\n{}: valid backup, {}, cluster {}\n",
        table(&["RANGE", "ROWS", "APPLIED", "SIZE"], rows),
        dir.display(),
        bytes(saved.bytes()),
        saved.cluster
    ))
}
