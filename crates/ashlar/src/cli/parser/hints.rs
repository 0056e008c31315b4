//! Points from a guessed command to the real one. By spelling alone, clap would answer `restore` with `recover`.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// A purpose, and the command for it.
type Tip = (&'static str, &'static str);

const RESTORE: Tip = (
    "return a bucket or some objects to an earlier state",
    "ashlar bucket restore BUCKET --at TIME",
);
const RESTORE_METADATA: Tip =
    ("restore lost cluster metadata from a backup", "ashlar backup restore DIR");
const HISTORY: Tip =
    ("keep overwritten and deleted objects", "ashlar bucket history BUCKET --keep 7d");
const LOG: Tip = ("see what changed in a bucket", "ashlar bucket log BUCKET");
const SNAPSHOT: Tip = ("take a snapshot of a bucket", "ashlar bucket snapshot create BUCKET NAME");
const BACKUP: Tip = ("back up the cluster's metadata", "ashlar backup save DIR");
const DIFF: Tip = ("compare two states of a bucket", "ashlar bucket snapshot diff BUCKET FROM");

const GUESSES: [(&[&str], &[Tip]); 10] = [
    (&["restore"], &[RESTORE, RESTORE_METADATA]),
    (&["undo", "undelete", "revert", "rollback", "rewind"], &[RESTORE, LOG]),
    (&["history", "versions", "trash"], &[HISTORY, LOG, RESTORE]),
    (&["snapshot", "snapshots", "snap", "backup", "backups"], &[SNAPSHOT, BACKUP]),
    (&["log", "changes"], &[LOG]),
    (&["diff"], &[DIFF]),
    (&["purge"], &[("erase the history of a key", "ashlar bucket history BUCKET --purge KEY")]),
    (&["quota"], &[("limit the size of a bucket", "ashlar bucket quota BUCKET SIZE")]),
    (
        &["profile"],
        &[("show or change the erasure coding of a bucket", "ashlar bucket profile BUCKET")],
    ),
    (&["feed"], &[("show or enable the change feed of a bucket", "ashlar bucket feed BUCKET")]),
];

/// Guesses that apply under one command only, and take precedence. The empty parent is `ashlar` itself.
const LOCAL_GUESSES: [(&str, &[&str], &[Tip]); 10] = [
    ("", &["ls", "list"], &[("list the buckets", "ashlar bucket ls")]),
    ("backup", &["create"], &[BACKUP]),
    ("backup", &["ls", "list"], &[("see the holds of backups", "ashlar status")]),
    ("bucket", &["create", "mb"], &[("create a bucket", "aws s3 mb s3://BUCKET")]),
    ("bucket", &["rm", "remove", "delete", "rb"], &[("delete a bucket", "aws s3 rb s3://BUCKET")]),
    ("cluster", &["status"], &[("see the state of the cluster", "ashlar status")]),
    ("disk", &["restore"], &[("see how a failed disk is rebuilt", "ashlar disk replace --help")]),
    // A metadata backup does not contain the master key.
    (
        "master-key",
        &["backup", "save"],
        &[("save the master key", "ashlar master-key export FILE")],
    ),
    ("master-key", &["restore"], &[("restore a lost master key", "ashlar master-key import FILE")]),
    ("node", &["add"], &[("see how a node joins", "ashlar node join --help")]),
];

pub(super) fn add(mut error: clap::Error) -> clap::Error {
    let (ErrorKind::InvalidSubcommand, Some(ContextValue::String(word))) =
        (error.kind(), error.get(ContextKind::InvalidSubcommand))
    else {
        return error;
    };
    let word = word.to_lowercase();
    let tips: &[Tip] = match guess(&parent(&error).unwrap_or_default(), &word) {
        Some(tips) => {
            error.remove(ContextKind::SuggestedSubcommand);
            tips
        }
        // A misspelt `restore` also resembles `recover`.
        None if suggests_recover(&error) => &[RESTORE, RESTORE_METADATA],
        None => return error,
    };
    let tips = tips.iter().map(|(purpose, line)| format!("to {purpose}, run `{line}`"));
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips.map(Into::into).collect()));
    error
}

fn guess(parent: &str, word: &str) -> Option<&'static [Tip]> {
    let local = LOCAL_GUESSES.into_iter().filter(|guess| guess.0 == parent);
    let general = GUESSES.into_iter().filter(|_| ["", "bucket", "cluster"].contains(&parent));
    let mut guesses = local.map(|(_, words, tips)| (words, tips)).chain(general);
    guesses.find(|(words, _)| words.contains(&word)).map(|(_, tips)| tips)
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
    fn a_guess_depends_on_its_parent() {
        for (line, advice) in [
            ("master-key backup", Some("ashlar master-key export")),
            ("master-key restore", Some("ashlar master-key import")),
            ("bucket create photos", Some("aws s3 mb")),
            ("backup create dir", Some("ashlar backup save")),
            ("disk restore", Some("ashlar disk replace")),
            ("key backup", None),
        ] {
            let error = parsed(line).unwrap_err();
            assert_eq!(error.matches("run `").count(), usize::from(advice.is_some()), "{error}");
            assert!(advice.is_none_or(|advice| error.contains(advice)), "{error}");
            assert!(!error.contains("similar"), "{error}");
        }
    }

    #[test]
    fn every_tip_is_a_valid_command() {
        let tips =
            [GUESSES.map(|guess| guess.1).concat(), LOCAL_GUESSES.map(|guess| guess.2).concat()];
        for (_, line) in tips.concat().into_iter().filter(|(_, line)| !line.starts_with("aws ")) {
            if let Err(error) = crate::cli::parser::parse(line.split(' ')) {
                assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}");
            }
        }
    }
}
