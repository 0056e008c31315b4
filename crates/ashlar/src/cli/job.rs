//! `ashlar job ls | pause | resume`.

use crate::cli::output::format::{as_json, bytes, span, table};
use crate::cli::status;
use crate::cli::target::{AskArgs, member};
use anyhow::{Context, Result};
use ashlar::jobs::ChangePause;
use ashlar::operator::Member;
use ashlar_api::Empty;
use ashlar_api::jobs::{Jobs, PauseInfo};
use ashlar_api::topology::LIST_REMOVALS;
use ashlar_host::Host;
use ashlar_types::WorkKind;
use clap::{Args, Subcommand};

#[derive(Debug, Args)]
pub(crate) struct JobArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    verb: JobVerb,
}

#[derive(Debug, Subcommand)]
enum JobVerb {
    /// List running and waiting jobs, most urgent first.
    ///
    /// SHARD MARGIN is the number of further shards that the job's weakest data can lose. For fault tolerance
    /// including metadata, use `cluster durability`.
    Ls,
    /// Pause one type of job on all nodes. The pause persists across restarts.
    Pause {
        /// Job type: rebuild, repair, drain, rebalance, recode, scrub, lifecycle, migration, restore, inventory, garbage or audit.
        kind: WorkKind,
        /// Resume automatically after this time, such as 90s, 1h30m or 7d.
        #[arg(long = "for", value_name = "TIME")]
        span: Option<String>,
        /// Also pause work on data with no redundancy left. One more disk failure can destroy that data.
        #[arg(long)]
        accept: bool,
    },
    /// Resume a paused type of job.
    Resume {
        /// Job type: rebuild, repair, drain, rebalance, recode, scrub, lifecycle, migration, restore, inventory, garbage or audit.
        kind: WorkKind,
    },
}

pub(crate) async fn run(host: Host, args: JobArgs) -> Result<()> {
    let member = member(&host, &args.ask)?;
    let json = args.ask.json;
    match args.verb {
        JobVerb::Ls => list(&member, json).await,
        JobVerb::Pause { kind, span, accept } => {
            pause(&member, kind, span.as_deref(), accept, json).await
        }
        JobVerb::Resume { kind } => resume(&member, kind, json).await,
    }
}

/// Shows what goes on.
async fn list(member: &Member, json: bool) -> Result<()> {
    print!("{}", jobs(&member.list_jobs().await?, json)?);
    if !json {
        match member.api().call(&LIST_REMOVALS, &Empty {}).await {
            Err(error) if error.is_unsupported() => {}
            removals => removals?.iter().for_each(|one| println!("{}", status::removal(one))),
        }
    }
    Ok(())
}

/// Has work of a kind stand still, and says what that means.
async fn pause(
    member: &Member,
    kind: WorkKind,
    span: Option<&str>,
    all: bool,
    json: bool,
) -> Result<()> {
    let for_seconds = span.map(seconds_named).transpose()?;
    member.change_pause(&ChangePause::Pause { kind, for_seconds, all }).await?;
    if !json && let Some(risk) = risk(kind, all) {
        println!("{risk}");
    }
    list(member, json).await
}

/// Has work of a kind go on.
async fn resume(member: &Member, kind: WorkKind, json: bool) -> Result<()> {
    member.change_pause(&ChangePause::Resume(kind)).await?;
    list(member, json).await
}

/// What an operator has to know who pauses what brings lost shards back.
fn risk(kind: WorkKind, all: bool) -> Option<&'static str> {
    match (kind, all) {
        (WorkKind::Rebuild | WorkKind::Repair, false) => Some(
            "Data with no redundancy left (shard margin 0) is still repaired, because one more disk failure could destroy it. Pass --accept to pause that too.",
        ),
        (WorkKind::Rebuild | WorkKind::Repair, true) => Some(
            "Warning: repair of data with no redundancy left (shard margin 0) is paused too. One more disk failure can destroy that data.",
        ),
        _ => None,
    }
}

fn jobs(all: &Jobs, json: bool) -> Result<String> {
    if json {
        return as_json(all);
    }
    let none = || "-".to_owned();
    let rows = all.jobs.iter().map(|line| {
        vec![
            line.work.to_owned(),
            line.why.clone(),
            line.margin.map_or_else(none, |margin| margin.to_string()),
            amount(line.done, line.unit.as_deref(), line.done_bytes),
            amount(line.left, line.unit.as_deref(), line.left_bytes),
            format!("{}/s", bytes(line.bytes_per_second)),
            line.seconds_left.map_or_else(none, span),
            line.paused.as_ref().map_or_else(none, pause_text),
            line.held_up.clone().unwrap_or_else(none),
        ]
    });
    let heads = [
        "JOB",
        "REASON",
        "SHARD MARGIN",
        "DONE",
        "LEFT",
        "RATE",
        "TIME LEFT",
        "PAUSED",
        "BLOCKED BY",
    ];
    let mut text = table(&heads, rows);
    if !all.silent.is_empty() {
        let silent = all.silent.join(", ");
        text += &format!("Cannot reach {silent}; their jobs are not listed.\n");
    }
    if !all.knows_moves {
        text += "Pending slot moves are not listed because the root range leader has not reported them. Try again shortly.\n";
    }
    Ok(text)
}

fn pause_text(pause: &PauseInfo) -> String {
    let ends = pause.ends_in_seconds.map_or_else(|| "until resumed".to_owned(), span);
    if pause.all { ends } else { format!("{ends}, except margin 0") }
}

fn amount(count: u64, unit: Option<&str>, size: u64) -> String {
    match unit {
        Some(unit) => format!("{count} {unit}, {}", bytes(size)),
        None => bytes(size),
    }
}

/// Parses a duration such as `90s`, `1h30m` or `7d` into whole seconds.
fn seconds_named(text: &str) -> Result<u64> {
    let seconds = humantime::parse_duration(text).ok().map(|duration| duration.as_secs());
    seconds.filter(|seconds| *seconds > 0).with_context(|| {
        format!("invalid duration '{text}'; use one second or more, such as 90s, 1h30m or 7d")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar::jobs::{JobsReport, ListedJob};
    use ashlar::operator::views;
    use ashlar_types::{Cause, Job, NodeId, Pause, Pauses};

    #[test]
    fn lengths_of_time_are_said_as_people_say_them() {
        let said = |text| seconds_named(text).ok();
        assert_eq!(
            [said("90s"), said("30m"), said("2h"), said("7d")],
            [Some(90), Some(1800), Some(7200), Some(604_800)]
        );
        assert_eq!([said("1h30m"), said("007s")], [Some(5400), Some(7)]);
        for wrong in ["", "2", "h", "-1h", "0s", "5ms", "99999999999999999999h"] {
            assert_eq!(said(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn work_is_shown_with_what_is_left_and_what_holds_it_up() {
        let listed = |job, reason: &str| ListedJob { job, reason: reason.to_owned() };
        let rebuild = Job {
            margin: Some(0),
            done: 4,
            left: 60,
            done_bytes: 4 << 20,
            left_bytes: 60 << 20,
            bytes_per_second: 1 << 20,
            ..Job::new(Cause::of(WorkKind::Rebuild))
        };
        let held_up = Some("why".to_owned());
        let drain = Job { left: 3, held_up, ..Job::new(Cause::of(WorkKind::Drain)) };
        let pause = |kind, until_ms| Pause { kind, since_ms: 1000, until_ms, all: false };
        let pauses = vec![pause(WorkKind::Rebuild, Some(61_000)), pause(WorkKind::Drain, None)];
        let report = views::jobs(&JobsReport {
            jobs: vec![listed(rebuild, "it is dead"), listed(drain, "it drains")],
            pauses: Pauses(pauses),
            time_ms: 1000,
            silent: vec![NodeId(3)],
            knows_moves: true,
        });
        let expected = "\
JOB      REASON      SHARD MARGIN  DONE              LEFT                RATE       TIME LEFT  PAUSED                         BLOCKED BY
rebuild  it is dead  0       4 slots, 4.0 MiB  60 slots, 60.0 MiB  1.0 MiB/s  60 s       60 s, except margin 0  -
drain    it drains   -       0 slots, 0 B      3 slots, 0 B        0 B/s      -          until resumed                  why
Cannot reach node-3; their jobs are not listed.
";
        let text = jobs(&report, false).expect("a table");
        let squeezed = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(squeezed(&text), squeezed(expected));
        let json: serde_json::Value =
            serde_json::from_str(&jobs(&report, true).expect("JSON")).expect("JSON");
        assert_eq!(json["jobs"][0]["paused"]["ends_in_seconds"], 60);
        assert_eq!(json["jobs"][0]["seconds_left"], 60);
        assert_eq!(json["jobs"][1]["paused"]["all"], true);
    }
}
