//! The command reference, generated from `--help`.

use super::page::{assert_current, repository, row, sources};
use crate::support::Machine;
use std::collections::BTreeSet;

const INTRODUCTION: &str = "\
# Command reference

Commands exit with status 0 on success, 1 on failure and 2 on a usage error. Scripts should use `--json`: its fields
are kept across releases, while tables and messages may change.

## Environment variables

Variables that set an option are listed with that option. The others are:

| Variable | Description |
|---|---|
";

const VARIABLES: &[(&str, &str)] = &[
    (
        "ASHLAR_CLUSTER_SECRET",
        "Secret for `--peers`. This and the root keys can be read from a file: add `_FILE` to the name.",
    ),
    ("ASHLAR_LOG", "Log filter: a level such as `debug`, or a list such as `warn,ashlar=info`."),
    ("ASHLAR_PEER_SECRET_KEY", "For `ashlar site pair`, in place of `--peer-secret-file`."),
    ("ASHLAR_RESTART_DISKS", "Set by the server when it restarts itself. Do not set it."),
    ("ASHLAR_RESTART_KEYS", "Set by the server when it restarts itself. Do not set it."),
    ("ASHLAR_ROOT_ACCESS_KEY", "Root access key of a new cluster. Generated if unset."),
    ("ASHLAR_ROOT_SECRET_KEY", "Root secret key of a new cluster. Set both keys or neither."),
    ("ASHLAR_SOURCE_SECRET_KEY", "Secret key of the store that `ashlar migrate` copies from."),
    ("ASHLAR_TARGET_PASSWORD", "For `ashlar target add`, in place of `--password-file`."),
    (
        "ASHLAR_TARGET_SIGNING_SECRET",
        "For `ashlar target add`, in place of `--signing-secret-file`.",
    ),
    ("ASHLAR_VAULT_TOKEN", "Token for `--vault-key`, in place of `--vault-token-file`."),
];

/// Sets of options that are described once: the title, a command that has them, and their flags.
const OPTION_SETS: [(&str, &str, &str); 2] = [
    (
        "Client options",
        "ashlar status",
        "--member --json --endpoint --access-key --secret-key --session-token --ca-file",
    ),
    (
        "External key options",
        "ashlar server",
        "--master-key-file --previous-master-key-file --vault-key --vault-token-file --vault-ca-file",
    ),
];

/// The name and description of an argument or option.
type Entry = (String, String);

/// The `--help` output of one command.
pub(crate) struct Help {
    /// For example `ashlar node ls`.
    pub(crate) command: String,
    pub(crate) text: String,
}

impl Help {
    /// Every command, each before its subcommands.
    pub(crate) fn all() -> Vec<Self> {
        Self::below(&Machine::new(), &["ashlar"])
    }

    fn below(machine: &Machine, words: &[&str]) -> Vec<Self> {
        let output =
            machine.command(&words[1..]).arg("--help").env("NO_COLOR", "1").output().unwrap();
        assert!(output.status.success(), "{words:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        let help = Self { command: words.join(" "), text };
        let below = |(name, _): &(String, String)| Self::below(machine, &[words, &[name]].concat());
        let subcommands: Vec<Self> = help.entries("Commands:").iter().flat_map(below).collect();
        std::iter::once(help).chain(subcommands).collect()
    }

    /// The names and descriptions under a heading, in either of clap's layouts. Omits `help` itself.
    pub(crate) fn entries(&self, heading: &str) -> Vec<(String, String)> {
        let section = self.text.lines().skip_while(|line| *line != heading).skip(1);
        let lines = section.filter(|line| !line.trim().is_empty());
        let mut entries: Vec<(String, String)> = Vec::new();
        for line in lines.take_while(|line| line.starts_with(' ')) {
            let text = line.trim();
            if line.starts_with("        ") {
                let (_, description) = entries.last_mut().unwrap();
                *description = format!("{description} {text}").trim().to_owned();
            } else {
                let (name, description) = text.split_once("  ").unwrap_or((text, ""));
                entries.push((name.to_owned(), description.trim().to_owned()));
            }
        }
        entries.retain(|(name, _)| name != "help" && name != "-h, --help");
        entries
    }

    fn arguments(&self) -> Vec<Entry> {
        [self.entries("Arguments:"), self.entries("Options:")].concat()
    }

    fn is_below(&self, other: &Self) -> bool {
        self.command.strip_prefix(other.command.as_str()).is_some_and(|rest| rest.starts_with(' '))
    }

    fn has_option(&self, name: &str) -> bool {
        self.entries("Options:").iter().any(|(option, _)| option == name)
    }

    /// Whether this command has subcommands, and shares the option with all of them.
    fn shares_option(&self, name: &str, all: &[Self]) -> bool {
        let mut below = all.iter().filter(|help| help.is_below(self)).peekable();
        self.has_option(name) && below.peek().is_some() && below.all(|help| help.has_option(name))
    }

    /// The command's section, without the options that an enclosing command describes.
    fn markdown(&self, all: &[Self], sets: &[OptionSet]) -> String {
        let (about, rest) = self.text.split_once("Usage: ").unwrap();
        let about = about.trim_end();
        let usage = rest.split("\n\n").next().unwrap().replace(" [OPTIONS]", "");
        assert!(!usage.contains('\n'), "{} has several usage lines", self.command);
        let mut text = if self.command.split(' ').count() > 2 {
            format!("\n### `{usage}`\n\n{about}\n")
        } else {
            format!("\n## {}\n\n{about}\n\n`{usage}`\n", self.command)
        };
        let mut entries = self.arguments();
        for (name, description) in &entries {
            assert!(!description.is_empty(), "{} {name} has no help", self.command);
        }
        for parent in all.iter().filter(|help| self.is_below(help)) {
            entries.retain(|(name, _)| !parent.shares_option(name, all));
        }
        let (shared, own): (Vec<Entry>, Vec<Entry>) =
            entries.into_iter().partition(|(name, _)| self.shares_option(name, all));
        text += &list(own, sets);
        if !shared.is_empty() {
            text += "\nShared with all subcommands:\n";
            text += &list(shared, sets);
        }
        text
    }
}

struct OptionSet {
    title: &'static str,
    entries: Vec<Entry>,
}

impl OptionSet {
    fn new(title: &'static str, help: &Help, flags: &str) -> Self {
        let mut entries = help.arguments();
        entries
            .retain(|(name, _)| flags.split(' ').any(|flag| name.split(' ').next() == Some(flag)));
        assert_eq!(
            entries.len(),
            flags.split(' ').count(),
            "{} lacks one of {flags}",
            help.command
        );
        Self { title, entries }
    }

    fn markdown(&self) -> String {
        format!("\n## {}\n{}", self.title, list(self.entries.clone(), &[]))
    }
}

/// A Markdown list of the entries, with a link in place of each complete set.
fn list(mut entries: Vec<Entry>, sets: &[OptionSet]) -> String {
    let mut links = Vec::new();
    for set in sets {
        if set.entries.iter().all(|entry| entries.contains(entry)) {
            entries.retain(|entry| !set.entries.contains(entry));
            let anchor = set.title.to_lowercase().replace(' ', "-");
            links.push(format!("- [{}](#{anchor})", set.title));
        }
    }
    let items =
        entries.iter().map(|(name, help)| format!("- `{name}`: {}", help.replace("=]", "]")));
    let items: Vec<String> = items.chain(links).collect();
    if items.is_empty() { String::new() } else { format!("\n{}\n", items.join("\n")) }
}

#[test]
fn the_page_is_current() {
    let mut page = INTRODUCTION.to_owned();
    page.extend(VARIABLES.iter().map(|(name, help)| row(&[&format!("`{name}`"), help])));
    let all = Help::all();
    let sets = OPTION_SETS.map(|(title, command, flags)| {
        OptionSet::new(title, all.iter().find(|help| help.command == command).unwrap(), flags)
    });
    page.extend(sets.iter().map(OptionSet::markdown));
    page.extend(all.iter().map(|help| help.markdown(&all, &sets)));
    assert_current("cli.md", &page);
}

#[test]
fn every_environment_variable_is_listed() {
    let code =
        ["crates/ashlar", "crates/server"].map(|dir| sources(&repository().join(dir))).concat();
    let is_name = |text: &&str| text.starts_with("ASHLAR_") && !text.contains(' ');
    let sets_option = |name: &str| code.contains(&format!("env = \"{name}\""));
    let read: BTreeSet<&str> =
        code.split('"').filter(is_name).filter(|name| !sets_option(name)).collect();
    assert_eq!(read, VARIABLES.iter().map(|(name, _)| *name).collect());
}
