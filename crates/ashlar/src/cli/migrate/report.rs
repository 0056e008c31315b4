//! The plan and the status of a migration as text.

use crate::cli::output::format::{bytes, printable, table};
use ashlar_api::migration::{BucketProgress, Finding, Migration, MigrationPlan, Phase, Stage};
use std::collections::BTreeMap;

pub(super) fn plan(plan: &MigrationPlan) -> String {
    let rows = plan.buckets.iter().map(|bucket| {
        let more = if bucket.truncated { "+" } else { "" };
        vec![
            printable(&bucket.name),
            format!("{}{more}", bucket.objects),
            bytes(bucket.bytes) + more,
            bucket.settings.join(", "),
        ]
    });
    table(&["BUCKET", "VERSIONS", "SIZE", "SETTINGS"], rows)
        + &identities(&plan.identities)
        + &findings(&plan.findings, 0)
        + "\nNothing was changed.\n"
}

pub(super) fn status(migration: &Migration) -> String {
    if migration.phase == Phase::None {
        return "No migration was started.\n".to_owned();
    }
    let mut text = summary(migration) + "\n";
    if let Some(cause) = &migration.paused {
        text += &format!("Paused: {}\n", printable(cause));
    }
    let rows = migration.buckets.iter().map(|bucket| {
        vec![
            printable(&bucket.name),
            bucket.state.to_string(),
            bucket.objects.to_string(),
            bucket.source_objects.map_or_else(|| "-".to_owned(), |count| count.to_string()),
            bytes(bucket.bytes),
            bucket.unresolved.to_string(),
            printable(bucket.error.as_deref().unwrap_or_default()),
        ]
    });
    let heads = ["BUCKET", "STATE", "VERSIONS", "AT SOURCE", "SIZE", "UNRESOLVED", "ERROR"];
    text + "\n"
        + &table(&heads, rows)
        + &identities(&migration.identities)
        + &identity_changes(&migration.identity_changes)
        + &findings(&migration.findings, migration.findings_omitted)
        + next_step(migration)
}

pub(super) fn summary(migration: &Migration) -> String {
    let Migration { source, phase, objects, .. } = migration;
    format!("Migration from {source}: {phase}, {objects} versions, {}", bytes(migration.bytes))
}

/// The versions left in the current passes. A bucket of unknown size counts as one.
pub(super) fn remaining(migration: &Migration) -> u64 {
    let left = |bucket: &BucketProgress| match (bucket.state, bucket.source_objects) {
        (Stage::Pending | Stage::Copying | Stage::Settling, None) => 1,
        (Stage::Settling, Some(total)) => total.saturating_sub(bucket.scanned),
        _ => 0,
    };
    migration.buckets.iter().map(left).sum()
}

fn identities(counts: &BTreeMap<String, u64>) -> String {
    let counts: Vec<_> = counts.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
    if counts.is_empty() { String::new() } else { format!("\nIdentities: {}\n", counts.join(", ")) }
}

fn identity_changes(changes: &[Finding]) -> String {
    if changes.is_empty() {
        return String::new();
    }
    let line = |one: &Finding| printable(&format!("  {}: {}", one.subject, one.reason)) + "\n";
    let lines: String = changes.iter().map(line).collect();
    format!(
        "\nIdentities that changed at the source:\n{lines}These changes also apply here, unless a finding says otherwise. Undo those that were only meant to stop writes, for example with `mc admin user enable`.\n"
    )
}

fn findings(all: &[Finding], omitted: u64) -> String {
    let mut text = String::new();
    for (heading, blocking) in [("Blocking findings", true), ("Not carried over unchanged", false)]
    {
        let line = |Finding { bucket, subject, reason, .. }: &Finding| {
            let bucket = bucket.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
            printable(&format!("  {bucket}{subject}: {reason}")) + "\n"
        };
        let lines: String = all.iter().filter(|one| one.blocking == blocking).map(line).collect();
        if !lines.is_empty() {
            text += &format!("\n{heading}:\n{lines}");
        }
    }
    if omitted > 0 {
        text += &format!("\n{omitted} more findings are in the logs of the metadata nodes.\n");
    }
    text
}

fn next_step(migration: &Migration) -> &'static str {
    match migration.phase {
        _ if migration.paused.is_some() => {
            "\nNext: remove the cause of the pause, or end the migration with `ashlar migrate cancel`.\n"
        }
        Phase::Switched if migration.findings.iter().any(|finding| finding.blocking) => {
            "\nNext: with clients on this cluster, resolve or accept the blocking findings, and run `ashlar migrate finish`.\n"
        }
        Phase::Copying => {
            "\nNext: stop writes to the source, and run `ashlar migrate switch`.\nStop the applications or block their connections; a user that you disable there is also disabled here.\n"
        }
        Phase::Switched => {
            "\nNext: point clients at this cluster, and run `ashlar migrate finish`.\nIf the source is permanently gone, run `ashlar migrate cancel --accept` instead.\n"
        }
        _ => "",
    }
}
