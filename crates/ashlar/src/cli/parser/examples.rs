//! Ends each command's help with examples from `examples.txt`.

use clap::Command;

const EXAMPLES: &str = include_str!("examples.txt");
const SHOWN_MAX: usize = 5;

/// `path` is the command's words, each followed by a space.
pub(super) fn add(command: Command, path: &str) -> Command {
    let header = command.get_styles().get_header();
    let lines = select(&command, path).join("\n  ");
    let section = format!("{header}Examples:{header:#}\n  {lines}");
    command.after_help(section)
}

/// The first examples of a command. A command with subcommands shows only one for each.
fn select(command: &Command, path: &str) -> Vec<&'static str> {
    let path = preferred_spelling(path);
    let (mut examples, mut verbs) = (Vec::new(), Vec::new());
    for line in EXAMPLES.lines() {
        let Some(rest) = after(line, &path) else { continue };
        let verb = rest.split(' ').next().unwrap_or_default();
        if command.find_subcommand(verb).is_none() || !verbs.contains(&verb) {
            verbs.push(verb);
            examples.push(line);
        }
    }
    examples.truncate(SHOWN_MAX);
    examples
}

/// The rest of `line`, if it starts with the words of `path`.
fn after<'a>(line: &'a str, path: &str) -> Option<&'a str> {
    line.strip_prefix(path).or_else(|| (line == path.trim_end()).then_some(""))
}

fn preferred_spelling(path: &str) -> String {
    path.replace("ashlar cluster snapshot ", "ashlar backup ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parser::{all_commands, parse};

    /// Splits a line as a shell does, up to a comment, pipe or redirection. Handles double quotes only.
    fn words(line: &str) -> Vec<&str> {
        let mut words = Vec::new();
        for (index, part) in line.split('"').enumerate() {
            match index % 2 {
                0 => words.extend(part.split_whitespace()),
                _ => words.push(part),
            }
        }
        words.into_iter().take_while(|word| !["#", "|", ">"].contains(word)).collect()
    }

    #[test]
    fn every_example_parses() {
        for line in EXAMPLES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            assert!(line.starts_with("ashlar "), "{line}");
            if let Err(error) = parse(words(line)) {
                panic!("{line}\n{error}");
            }
        }
    }

    #[test]
    fn every_command_shows_an_example_of_itself() {
        for (path, command) in all_commands() {
            let help = command.get_after_help().unwrap().to_string();
            let example = help.lines().nth(1).unwrap_or_default().trim();
            assert!(
                after(example, &preferred_spelling(&path)).is_some(),
                "add an example of `{path}` to examples.txt"
            );
        }
    }
}
