//! The result of draining, removing or replacing disks.

use crate::cli::output::format::{as_json, bytes, span};
use anyhow::Result;
use ashlar::disk_change::{DiskStep, DisksChange};
use ashlar::disk_replace::Replacement;
use ashlar_types::DiskId;
use serde::Serialize;

/// What a change of disks has come to, or would.
pub(crate) fn disks_change(change: &DisksChange, step: DiskStep, json: bool) -> Result<String> {
    if json {
        return as_json(change);
    }
    let (done, planned) = match step {
        DiskStep::Drain => ("draining", "can be drained"),
        DiskStep::Undrain => ("back in service", "can return to service"),
        DiskStep::Remove => ("removed", "can be removed"),
        DiskStep::Lose | DiskStep::LoseAnyway => {
            ("declared dead; its shards will be rebuilt on other disks", "can be declared dead")
        }
    };
    let verdict = match Verdict::of(change) {
        Verdict::Done => done,
        Verdict::Unknown => "outcome unknown",
        Verdict::InPart => "partially applied",
        Verdict::Refused => "refused; nothing was changed",
        Verdict::Possible => planned,
    };
    let moving = match step {
        // The size excludes disks that do not respond, as a remark says.
        DiskStep::Drain if change.bytes == 0 => format!(": {} slots to move", change.slots),
        DiskStep::Drain => {
            let (slots, moved) = (change.slots, bytes(change.bytes));
            format!(": {slots} slots with {moved} to move{}", at_least(change.seconds))
        }
        DiskStep::Undrain | DiskStep::Remove | DiskStep::Lose | DiskStep::LoseAnyway => {
            String::new()
        }
    };
    let fates = [
        change.changed.iter().map(|disk| format!("disk {disk}: {done}")).collect::<Vec<_>>(),
        change.unknown.iter().map(|disk| format!("disk {disk}: outcome unknown")).collect(),
    ];
    let lines = change.refusals.iter().chain(&change.remarks).chain(fates.iter().flatten());
    let lines = lines.map(|line| format!("- {line}\n"));
    Ok(format!("{verdict}{moving}\n{}", lines.collect::<String>()))
}

/// What is said of a disk that is replaced.
#[derive(Debug, Serialize)]
struct ReplacementLine<'a> {
    old: String,
    /// `None`: it has not come in.
    new: Option<String>,
    /// What becomes of the old one.
    #[serde(flatten)]
    change: &'a DisksChange,
}

/// What has come of replacing a disk, or would.
pub(crate) fn replacement(
    replaced: &Replacement,
    old: DiskId,
    directory: &str,
    json: bool,
) -> Result<String> {
    let Replacement { way_out, change, new } = replaced;
    let new = new.map(|disk| disk.to_string());
    if json {
        return as_json(&ReplacementLine { old: old.to_string(), new, change });
    }
    let came = new.map(|new| format!("disk {new} at {directory}: in use\n")).unwrap_or_default();
    let goes = match way_out.step() {
        Some(step) => disks_change(change, step, false)?,
        None => format!("out of service; {} of its slots remain to be rebuilt\n", change.slots),
    };
    Ok(format!("{came}disk {old}: {goes}"))
}

/// What a change of disks has come to, as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Done to all of the disks.
    Done,
    /// Nobody knows of some of them.
    Unknown,
    /// Done to some, surely not to others.
    InPart,
    /// Surely done to none.
    Refused,
    /// It was only asked what it would mean, and nothing speaks against it.
    Possible,
}

impl Verdict {
    /// That of a change.
    pub(crate) fn of(change: &DisksChange) -> Self {
        if change.done {
            Self::Done
        } else if !change.unknown.is_empty() {
            Self::Unknown
        } else if !change.changed.is_empty() {
            Self::InPart
        } else if !change.refusals.is_empty() {
            Self::Refused
        } else {
            Self::Possible
        }
    }
}

/// How long a drain takes at least.
fn at_least(seconds: u64) -> String {
    match seconds {
        0 => String::new(),
        _ => format!(", which takes at least {}", span(seconds)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c7_what_nobody_knows_of_a_change_of_disks_is_not_called_a_refusal() {
        let told = |change: &DisksChange| {
            let text = disks_change(change, DiskStep::Drain, false).expect("text");
            (Verdict::of(change), text.lines().next().unwrap_or_default().to_owned())
        };
        let refusals = vec!["why".to_owned()];
        let refused = DisksChange { refusals, ..DisksChange::default() };
        assert_eq!(told(&refused).0, Verdict::Refused);
        assert!(told(&refused).1.starts_with("refused; nothing was changed"));
        let in_part = DisksChange { changed: vec!["d".to_owned()], ..refused };
        assert_eq!(told(&in_part).0, Verdict::InPart);
        assert!(told(&in_part).1.starts_with("partially applied"));
        let unknown = DisksChange { unknown: vec!["e".to_owned()], ..in_part };
        assert_eq!(told(&unknown).0, Verdict::Unknown);
        assert!(told(&unknown).1.starts_with("outcome unknown"));
    }
}
