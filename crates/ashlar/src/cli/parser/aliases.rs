//! Accepts the usual synonyms of a verb.

use clap::Command;

const SYNONYMS: [&[&str]; 2] = [&["ls", "list"], &["rm", "remove", "delete"]];

pub(super) fn add(command: Command) -> Command {
    let name = command.get_name();
    let synonyms = SYNONYMS.into_iter().filter(|names| names.contains(&name)).flatten().copied();
    let aliases: Vec<&'static str> = synonyms.filter(|synonym| *synonym != name).collect();
    command.visible_aliases(aliases)
}

#[cfg(test)]
mod tests {
    use crate::cli::parser::parsed;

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
