//! Builds the parser: the derived commands, plus the conventions and help that apply to the whole command tree.

mod aliases;
mod examples;
mod hints;
mod overview;

use crate::cli::{Cli, location};
use clap::{Command, CommandFactory, FromArgMatches};
use std::ffi::OsString;

/// The complete command tree. `Cli::command()` lacks the conventions.
pub(super) fn command() -> Command {
    overview::add(with_conventions(Cli::command(), ""))
}

/// Parses a command line, whose first word is the program name.
pub(crate) fn parse(
    words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
) -> Result<Cli, clap::Error> {
    let mut matches = command().try_get_matches_from(words).map_err(hints::add)?;
    Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command()))
}

fn with_conventions(command: Command, parent: &str) -> Command {
    let path = format!("{parent}{} ", command.get_name());
    examples::add(aliases::add(command), &path)
        .mut_args(location::accept_bucket_url)
        .mut_subcommands(|subcommand| with_conventions(subcommand, &path))
}

/// Every command with its path, such as `"ashlar node ls "`.
#[cfg(test)]
fn all_commands() -> Vec<(String, Command)> {
    let mut pending = vec![("ashlar ".to_owned(), command())];
    let mut all = Vec::new();
    while let Some((path, command)) = pending.pop() {
        for subcommand in command.get_subcommands() {
            pending.push((format!("{path}{} ", subcommand.get_name()), subcommand.clone()));
        }
        all.push((path, command));
    }
    all
}

/// The parsed command as text, or the error message. `line` has no quotes and no program name.
#[cfg(test)]
pub(super) fn parsed(line: &str) -> Result<String, String> {
    let words = std::iter::once("ashlar").chain(line.split(' '));
    parse(words).map(|cli| format!("{:?}", cli.command)).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;
    use clap_complete::Shell;

    /// clap checks this only with debug assertions, which the test profile leaves out.
    #[test]
    fn no_spelling_has_two_meanings() {
        for (path, mut command) in all_commands() {
            command.build();
            let mut spellings = Vec::new();
            for verb in command.get_subcommands() {
                spellings
                    .extend(verb.get_all_aliases().chain([verb.get_name()]).map(str::to_owned));
            }
            for arg in command.get_arguments() {
                let longs = arg.get_all_aliases().into_iter().flatten().chain(arg.get_long());
                spellings.extend(longs.map(|long| format!("--{long}")));
                spellings.extend(arg.get_short().map(|short| format!("-{short}")));
            }
            spellings.sort();
            assert_eq!(spellings.windows(2).find(|pair| pair[0] == pair[1]), None, "{path}");
        }
    }

    #[test]
    fn every_shell_gets_completions() {
        for &shell in Shell::value_variants() {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command(), "ashlar", &mut script);
            let script = String::from_utf8(script).unwrap();
            for word in ["backup", "keep-deleted", "delete", "yes"] {
                assert!(script.contains(word), "{shell} lacks {word}");
            }
        }
    }

    #[test]
    fn connection_options_have_their_own_heading() {
        for line in ["status --help", "bucket snapshot ls -h"] {
            let help = parsed(line).unwrap_err();
            let (options, _) = help.split_once("Examples:").unwrap();
            let (own, connection) = options.split_once("Connection options:").unwrap();
            assert!(own.contains("--json") && !own.contains("--endpoint"), "{help}");
            assert!(connection.contains("--endpoint") && !connection.contains("--json"), "{help}");
        }
    }

    #[test]
    fn backup_and_cluster_snapshot_take_the_same_arguments() {
        for rest in ["save dir --hold h --json", "restore dir --member d", "release -y"] {
            let verb = |command| {
                let text = parsed(&format!("{command} {rest}")).unwrap();
                let (_, verb) = text.rsplit_once("verb: ").unwrap();
                verb.trim_end_matches([' ', '}', ')']).to_owned()
            };
            assert_eq!(verb("backup"), verb("cluster snapshot"));
        }
    }

    #[test]
    fn yes_skips_the_question_and_accepts_no_loss() {
        for line in [
            "recover d",
            "disk remove d",
            "backup release",
            "cluster confirm-restore",
            "target drop hook",
            "bucket history photos --purge k",
            "bucket history photos --keep 1h",
        ] {
            let confirmed = parsed(line).unwrap().replace("yes: false", "yes: true");
            for flag in ["--yes", "-y"] {
                assert_eq!(parsed(&format!("{line} {flag}")).unwrap(), confirmed);
            }
        }
        for line in ["disk lose d", "cluster lost", "job pause repair", "site promote"] {
            assert!(parsed(&format!("{line} --yes")).is_err(), "{line}");
        }
    }
}
