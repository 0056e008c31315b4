//! The top-level help, which lists the commands by task. clap itself has only one heading for subcommands.

use clap::Command;

const GROUPS: [(&str, &[&str]); 7] = [
    ("Run a cluster", &["server", "demo", "token", "node", "disk", "apply", "export"]),
    ("Monitor", &["status", "trace", "job"]),
    (
        "Buckets and objects",
        &["bucket", "find", "watch", "inventory", "lifecycle", "storage-class"],
    ),
    ("Access and encryption", &["account", "user", "key", "policy", "kms", "master-key"]),
    ("Migration, replication and events", &["migrate", "replication", "site", "target"]),
    ("Maintenance and disaster recovery", &["cluster", "range", "meta", "backup", "recover"]),
    ("Shell", &["completions"]),
];

const FOOTER: &str = "Run `ashlar COMMAND --help` for the options and examples of a command.";

pub(super) fn add(root: Command) -> Command {
    let header = *root.get_styles().get_header();
    // `{all-args}` would list the commands a second time.
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {{before-help}}{header}Options:{header:#}\n{{options}}{{after-help}}\n\n{FOOTER}"
    );
    let listing = listing(&root);
    root.before_help(listing).help_template(template)
}

fn listing(root: &Command) -> String {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let sections = GROUPS.map(|(title, names)| {
        let mut section = format!("{header}{title}:{header:#}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            section += &format!("\n  {literal}{name:width$}{literal:#}  {about}");
        }
        section
    });
    sections.join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parser::{command, parsed};

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let root = command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn the_help_lists_each_command_once_and_mentions_bucket_history() {
        for flag in ["-h", "--help", "help"] {
            let help = parsed(flag).unwrap_err();
            for name in GROUPS.map(|(_, names)| names).concat() {
                assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}: {help}");
            }
            for word in ["history", "snapshots", "ashlar bucket restore", "--version"] {
                assert!(help.contains(word), "{word}: {help}");
            }
        }
    }
}
