//! The end-to-end suites: real clients against a demo, the manual's commands, and faults on real processes.

use crate::counts::{self, Counts};
use crate::demo::Demo;
use crate::python;
use crate::tiers::Tier;
use anyhow::Result;
use std::path::Path;
use std::process::Command;

const ASHLAR: &str = "target/debug/ashlar";
/// Suites that share one demo, each with its lowest tier. They get the path of `demo.json` as their last argument.
const ON_DEMO: &[(Tier, &str)] = &[
    (Tier::Quick, "boto.py"),
    (Tier::Quick, "versions.py"),
    (Tier::Quick, "test_tags.py"),
    (Tier::Quick, "test_attributes.py"),
    (Tier::Quick, "test_documents.py"),
    (Tier::Quick, "test_control.py"),
    (Tier::Quick, "test_forms.py"),
    (Tier::Quick, "test_web.py"),
    (Tier::Cluster, "test_browser.py"),
    (Tier::Quick, "test_access.py"),
    (Tier::Cluster, "test_access_matrix.py"),
    (Tier::Quick, "test_iam.py"),
    (Tier::Cluster, "lakes.py"),
    (Tier::Cluster, "cli.py"),
    (Tier::Cluster, "commands.py"),
];
/// Suites that start their own processes.
const STANDALONE: &[(Tier, &str)] = &[
    (Tier::Cluster, "test_manual.py target/debug/ashlar"),
    (Tier::Cluster, "test_revocation.py target/debug/ashlar"),
    (Tier::Cluster, "test_admin.py target/debug/ashlar"),
    (Tier::Cluster, "test_console.py target/debug/ashlar"),
    (Tier::Deep, "test_console_pages.py target/debug/ashlar"),
    (Tier::Deep, "test_console_targets.py target/debug/ashlar"),
    (Tier::Deep, "test_console_history.py target/debug/ashlar"),
    (Tier::Deep, "test_console_search.py target/debug/ashlar"),
    (Tier::Quick, "test_web_identity.py target/debug/ashlar"),
    (Tier::Cluster, "ashlar-kill --ashlar target/debug/ashlar"),
    (Tier::Cluster, "test_lifecycle.py target/debug/ashlar"),
    (Tier::Cluster, "test_changes.py target/debug/ashlar"),
    (Tier::Cluster, "test_history.py target/debug/ashlar"),
    (Tier::Deep, "test_history_scale.py target/debug/ashlar"),
    (Tier::Cluster, "test_search.py target/debug/ashlar"),
    (Tier::Cluster, "test_inventory.py target/debug/ashlar"),
    (Tier::Cluster, "test_access_logs.py target/debug/ashlar"),
    (Tier::Cluster, "test_transforms.py target/debug/ashlar"),
    (Tier::Cluster, "test_notifications.py target/debug/ashlar"),
    (Tier::Cluster, "test_replication.py target/debug/ashlar"),
    (Tier::Cluster, "test_replication_faults.py target/debug/ashlar"),
    (Tier::Deep, "test_replication_remote.py target/debug/ashlar"),
    (Tier::Cluster, "test_sites.py target/debug/ashlar"),
    (Tier::Deep, "test_sites_demo.py target/debug/ashlar"),
    (Tier::Cluster, "test_storage_classes.py target/debug/ashlar"),
    (Tier::Cluster, "test_policies.py target/debug/ashlar"),
    (Tier::Cluster, "test_usage.py target/debug/ashlar"),
    (Tier::Cluster, "test_quotas.py target/debug/ashlar"),
    (Tier::Deep, "test_migration.py target/debug/ashlar"),
    (Tier::Deep, "test_migration_objects.py target/debug/ashlar"),
    (Tier::Cluster, "test_minio_api.py target/debug/ashlar"),
    (Tier::Deep, "test_mc.py target/debug/ashlar"),
    (Tier::Deep, "test_space.py target/debug/ashlar"),
    (Tier::Deep, "test_hung_disks.py target/debug/ashlar"),
    (Tier::Deep, "test_full_replacement.py target/debug/ashlar"),
    (Tier::Deep, "test_migration_job.py target/debug/ashlar"),
    (Tier::Deep, "test_opentofu.py target/debug/ashlar"),
    (Tier::Deep, "test_packaging.py target/debug/ashlar"),
    (Tier::Cluster, "test_encryption.py target/debug/ashlar"),
    (Tier::Deep, "test_external_key.py target/debug/ashlar"),
    (Tier::Deep, "test_sign_on.py target/debug/ashlar"),
    (Tier::Deep, "test_vault.py target/debug/ashlar"),
    (Tier::Deep, "test_brokers.py target/debug/ashlar"),
    (Tier::Deep, "test_minio_rights.py target/debug/ashlar"),
    (Tier::Cluster, "test_deploy.py target/debug/ashlar"),
    (Tier::Cluster, "test_disks.py target/debug/ashlar"),
    (Tier::Cluster, "../operator/operate.py target/debug/ashlar --scripted --seeds 3,73,93,120"),
    (Tier::Deep, "../operator/operate.py target/debug/ashlar --deep --seeds 1000-1019 --jobs 4"),
    (Tier::Cluster, "test_minio_settings.py target/debug/ashlar"),
    (Tier::Deep, "test_containers.py target/debug/ashlar"),
    (Tier::Deep, "test_systemd.py target/debug/ashlar"),
    (Tier::Deep, "test_kubernetes.py target/debug/ashlar"),
    (Tier::Deep, "ashlar-powercut --kills 16 --cuts 64 --seconds 24"),
    (Tier::Deep, "ashlar-chaos smoke --seed 1"),
];

/// Runs the suites of a tier. Each suite of a higher tier counts as one skip.
pub(crate) fn run(tier: Tier) -> Result<Counts> {
    let python = python::with_clients()?;
    let demo = Demo::start(Path::new(ASHLAR), Path::new("target/e2e/demo"), &["--port", "9200"])?;
    println!("demo ready in {:.1} s", demo.ready_in.as_secs_f64());
    let mut counts = run_suites(ON_DEMO, tier, &python, Some(&demo.json))?;
    counts.record("Ctrl-C stops the demo cleanly", demo.stop());
    counts.add(run_suites(STANDALONE, tier, &python, None)?);
    Ok(counts)
}

/// The deep tier's operator test: ten sequences for each shape, with upgrades from the binary `released`.
pub(crate) fn operator_test(released: &str) -> Result<Counts> {
    let mut command = program("../operator/operate.py", &python::with_clients()?);
    counts::of_suite(command.args([ASHLAR, "--seeds", "1-90", "--from", released]))
}

/// Upgrades a node in which the binary `released` has stored policies that are now refused.
pub(crate) fn stored_policies_test(released: &str) -> Result<Counts> {
    let mut command = program("test_stored_policies.py", &python::with_clients()?);
    counts::of_suite(command.args([ASHLAR, released]))
}

fn run_suites(
    suites: &[(Tier, &str)],
    tier: Tier,
    python: &Path,
    demo: Option<&Path>,
) -> Result<Counts> {
    let mut counts = Counts::default();
    for &(lowest, line) in suites {
        let (name, arguments) = line.split_once(' ').unwrap_or((line, ""));
        if lowest > tier {
            counts.skip(1, &format!("{name} (--{lowest:?})").to_lowercase());
            continue;
        }
        let mut command = match name {
            "test_sign_on.py" => program(name, &python::for_sign_on()?),
            "test_brokers.py" => program(name, &python::for_brokers()?),
            "test_history_scale.py" => program(name, &python::for_delta_lake()?),
            _ => program(name, python),
        };
        counts.add(counts::of_suite(command.args(arguments.split_whitespace()).args(demo))?);
    }
    Ok(counts)
}

fn program(name: &str, python: &Path) -> Command {
    if !name.ends_with(".py") {
        return Command::new(Path::new("target/debug").join(name));
    }
    let mut command = Command::new(python);
    command.args(["-u", "-B"]).arg(Path::new("jepsen/clients").join(name));
    command
}
