//! Accepts the usual synonyms of a verb, and `--yes` for every removal and restore.

use clap::{Arg, ArgAction, Command};

const REMOVE: &[&str] = &["rm", "remove", "delete"];
const SYNONYMS: [&[&str]; 2] = [&["ls", "list"], REMOVE];

pub(super) fn add(command: Command) -> Command {
    let name = command.get_name();
    let synonyms = SYNONYMS.into_iter().filter(|names| names.contains(&name)).flatten().copied();
    let aliases: Vec<&'static str> = synonyms.filter(|synonym| *synonym != name).collect();
    // Scripts need not know which of these commands ask a question.
    let lacks_yes = (REMOVE.contains(&name) || name == "restore")
        && command.get_arguments().all(|arg| arg.get_long() != Some("yes"));
    let yes = || Arg::new("yes").long("yes").short('y').action(ArgAction::SetTrue).hide(true);
    command.visible_aliases(aliases).args(lacks_yes.then(yes))
}

#[cfg(test)]
mod tests {
    use crate::cli::parser::parsed;

    #[test]
    fn a_removal_without_a_question_ignores_yes() {
        assert_eq!(parsed("user delete alice --yes").unwrap(), parsed("user rm alice").unwrap());
    }

    #[test]
    fn synonyms_select_the_same_command() {
        for (line, verb, synonyms) in [
            ("node VERB", "ls", "list"),
            ("bucket snapshot VERB photos", "ls", "list"),
            ("bucket snapshot VERB photos old", "rm", "remove delete"),
            ("disk VERB d", "remove", "rm delete"),
            ("user VERB alice", "rm", "remove delete"),
            ("policy VERB name file", "put", "create"),
        ] {
            let with = |verb| parsed(&line.replace("VERB", verb)).unwrap();
            for synonym in synonyms.split(' ') {
                assert_eq!(with(synonym), with(verb));
            }
        }
    }
}
