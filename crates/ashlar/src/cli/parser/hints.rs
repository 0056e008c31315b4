//! Points from a guessed command to the real one. By spelling alone, clap would answer `restore` with `recover`.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// A purpose, and the command for it.
type Tip = (&'static str, &'static str);

const RESTORE: Tip =
    ("return a bucket or some objects to an earlier state", "bucket restore BUCKET --at TIME");
const RESTORE_METADATA: Tip = ("restore lost cluster metadata from a backup", "backup restore DIR");
const HISTORY: Tip = ("keep overwritten and deleted objects", "bucket history BUCKET --keep 7d");
const LOG: Tip = ("see what changed in a bucket", "bucket log BUCKET");
const SNAPSHOT: Tip = ("take a snapshot of a bucket", "bucket snapshot create BUCKET NAME");
const BACKUP: Tip = ("back up the cluster's metadata", "backup save DIR");
const DIFF: Tip = ("compare two states of a bucket", "bucket snapshot diff BUCKET FROM");

const GUESSES: [(&[&str], &[Tip]); 10] = [
    (&["restore"], &[RESTORE, RESTORE_METADATA]),
    (&["undo", "undelete", "revert", "rollback", "rewind"], &[RESTORE, LOG]),
    (&["history", "versions", "trash"], &[HISTORY, LOG, RESTORE]),
    (&["snapshot", "snapshots", "snap", "backup", "backups"], &[SNAPSHOT, BACKUP]),
    (&["log", "changes"], &[LOG]),
    (&["diff"], &[DIFF]),
    (&["purge"], &[("erase the history of a key", "bucket history BUCKET --purge KEY")]),
    (&["quota"], &[("limit the size of a bucket", "bucket quota BUCKET SIZE")]),
    (&["profile"], &[("show or change the erasure coding of a bucket", "bucket profile BUCKET")]),
    (&["feed"], &[("show or enable the change feed of a bucket", "bucket feed BUCKET")]),
];

/// A metadata backup does not contain the master key.
const MASTER_KEY_GUESSES: [(&[&str], &[Tip]); 2] = [
    (&["backup", "save"], &[("save the master key", "master-key export FILE")]),
    (&["restore"], &[("restore a lost master key", "master-key import FILE")]),
];

pub(super) fn add(mut error: clap::Error) -> clap::Error {
    let (ErrorKind::InvalidSubcommand, Some(ContextValue::String(word))) =
        (error.kind(), error.get(ContextKind::InvalidSubcommand))
    else {
        return error;
    };
    let word = word.to_lowercase();
    let guesses: &[_] = match parent(&error).as_deref() {
        None | Some("bucket" | "cluster") => &GUESSES,
        Some("master-key") => &MASTER_KEY_GUESSES,
        Some(_) => return error,
    };
    let tips: &[Tip] = match guesses.iter().find(|(words, _)| words.contains(&word.as_str())) {
        Some(&(_, tips)) => {
            error.remove(ContextKind::SuggestedSubcommand);
            tips
        }
        // A misspelt `restore` also resembles `recover`.
        None if suggests_recover(&error) => &[RESTORE, RESTORE_METADATA],
        None => return error,
    };
    let tips = tips.iter().map(|(purpose, line)| format!("to {purpose}, run `ashlar {line}`"));
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips.map(Into::into).collect()));
    error
}

/// The top-level command under which the unknown word stands, from `Usage: ashlar PARENT ...`.
fn parent(error: &clap::Error) -> Option<String> {
    let usage = error.get(ContextKind::Usage)?.to_string();
    let word = usage.split_whitespace().nth(2)?;
    word.starts_with(char::is_lowercase).then(|| word.to_owned())
}

fn suggests_recover(error: &clap::Error) -> bool {
    matches!(
        error.get(ContextKind::SuggestedSubcommand),
        Some(ContextValue::Strings(names)) if names.iter().any(|name| name == "recover")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parser::parsed;

    #[test]
    fn a_guess_leads_to_the_bucket_command_and_not_to_recover() {
        for (line, advice) in [
            ("restore photos --at yesterday", "ashlar bucket restore"),
            ("restore --help", "ashlar backup restore"),
            ("help restore", "ashlar bucket restore"),
            ("--log-format json undo", "ashlar bucket restore"),
            ("bucket revert photos", "ashlar bucket restore"),
            ("history", "ashlar bucket history"),
            ("snapshot create", "ashlar bucket snapshot"),
            ("snapshot save", "ashlar backup save"),
            ("cluster backup", "ashlar backup save"),
        ] {
            let error = parsed(line).unwrap_err();
            assert!(error.contains(advice) && !error.contains("recover"), "{error}");
        }
    }

    #[test]
    fn a_misspelling_keeps_its_suggestion_but_recover_is_never_the_only_one() {
        assert!(parsed("statsu").unwrap_err().contains("'status'"));
        let error = parsed("recovr").unwrap_err();
        assert!(error.contains("'recover'") && error.contains("ashlar bucket restore"), "{error}");
    }

    #[test]
    fn other_commands_do_not_lead_to_a_metadata_backup() {
        for (line, advice) in [
            ("master-key backup", Some("ashlar master-key export")),
            ("master-key restore", Some("ashlar master-key import")),
            ("disk restore", None),
        ] {
            let error = parsed(line).unwrap_err();
            assert_eq!(error.matches("run `").count(), usize::from(advice.is_some()), "{error}");
            assert!(advice.is_none_or(|advice| error.contains(advice)), "{error}");
        }
    }

    #[test]
    fn every_tip_is_a_valid_command() {
        for (_, line) in GUESSES.iter().chain(&MASTER_KEY_GUESSES).flat_map(|(_, tips)| *tips) {
            parsed(line).unwrap();
        }
    }
}
