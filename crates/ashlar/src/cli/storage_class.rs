//! `ashlar storage-class`.

use crate::cli::devices::{self, DeviceArgs};
use crate::cli::iam::Printer;
use crate::cli::output::format::table;
use crate::cli::target::AskArgs;
use anyhow::Result;
use ashlar_api::Empty;
use ashlar_api::buckets::ProfileInfo;
use ashlar_api::devices::SET_DEVICE_RULE;
use ashlar_api::status::Tolerance;
use ashlar_api::storage_classes::{self as api, ClassDetails, SetClassProfile};
use ashlar_host::Host;
use clap::{Args, Subcommand};

#[derive(Debug, Args)]
pub(crate) struct StorageClassArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    command: StorageClassCommand,
}

#[derive(Debug, Subcommand)]
enum StorageClassCommand {
    /// List the storage classes and their profiles.
    Ls,
    /// Set the profile and device class of a storage class. Its objects are re-encoded in the background.
    Set {
        /// S3 name of the class, such as GLACIER. With --device also STANDARD, for the default, or SMALL, for small objects.
        class: String,
        /// Data and parity shards, such as 8+3, or `default` for the profile of each object's bucket.
        profile: String,
        #[command(flatten)]
        devices: DeviceArgs,
        /// Allow a profile that tolerates fewer failures.
        #[arg(long)]
        accept: bool,
        /// Only report the fault tolerance.
        #[arg(long)]
        dry_run: bool,
    },
}

pub(crate) async fn run(host: Host, args: StorageClassArgs) -> Result<()> {
    let out = Printer::new(&host, &args.ask)?;
    match args.command {
        StorageClassCommand::Ls => out.show(&api::LIST_CLASS_DETAILS, &Empty {}, listing).await,
        StorageClassCommand::Set { class, profile, devices, accept, dry_run } => {
            if let Some(mut rule) = devices.rule(&profile, accept, dry_run) {
                rule.class = Some(class.clone());
                let text = |info| devices::effect(&class, &rule, &info);
                return out.show(&SET_DEVICE_RULE, &rule, text).await;
            }
            let profile = (!profile.eq_ignore_ascii_case("default")).then_some(profile);
            let request = SetClassProfile { class, profile, accept, dry_run };
            out.show(&api::SET_CLASS_PROFILE, &request, |info| effect(&request, info)).await
        }
    }
}

fn listing(classes: Vec<ClassDetails>) -> String {
    let rows = classes.into_iter().map(|ClassDetails { class, devices, .. }| {
        vec![class.name, devices::placement(class.profile.as_deref(), &devices)]
    });
    table(&["CLASS", "PROFILE"], rows)
}

fn effect(request: &SetClassProfile, info: ProfileInfo) -> String {
    let (class, verb) = (&request.class, if request.dry_run { "would use" } else { "now uses" });
    if request.profile.is_none() {
        return format!("{class} {verb} the profile of each object's bucket.");
    }
    let ProfileInfo { profile, tolerance: Tolerance { disks, nodes, zones }, .. } = info;
    format!(
        "{class} {verb} {profile}, which tolerates {disks}/{nodes}/{zones} failed disks/nodes/zones, metadata included."
    )
}
