//! The command reference, generated from `--help`. It omits the examples, and describes repeated arguments once.

use super::help::{Entry, Help};
use super::page::{assert_current, item, repository, sources};
use std::collections::{BTreeMap, BTreeSet};

const INTRODUCTION: &str = "\
# Command reference

`ashlar COMMAND --help` shows examples. The exit status is 0 on success, 1 on failure and 2 on a usage error. Scripts
should use `--json`: its fields are kept across releases, while tables and messages may change.

`list` means `ls`, and `rm`, `remove` and `delete` are interchangeable. `<BUCKET>` is a name or `s3://NAME`. An argument
that a section uses repeatedly is described at its first use, and again only if its meaning changes. `$NAME` is the
environment variable that sets an option.
";

const VARIABLES: &[(&str, &str)] = &[
    (
        "ASHLAR_CLUSTER_SECRET",
        "Secret for `--peers`. This and the root keys can be read from a file: add `_FILE` to the name.",
    ),
    ("ASHLAR_LOG", "Log filter: a level such as `debug`, or a list such as `warn,ashlar=info`."),
    ("ASHLAR_RESTART_DISKS", "Internal; do not set it."),
    ("ASHLAR_RESTART_KEYS", "Internal; do not set it."),
    ("ASHLAR_ROOT_ACCESS_KEY", "Root access key of a new cluster. Generated if unset."),
    ("ASHLAR_ROOT_SECRET_KEY", "Root secret key of a new cluster. Set both keys or neither."),
];

/// Variables that replace a file with a secret. The help of the file's option names them.
const SECRET_VARIABLES: [&str; 5] = [
    "ASHLAR_PEER_SECRET_KEY",
    "ASHLAR_SOURCE_SECRET_KEY",
    "ASHLAR_TARGET_PASSWORD",
    "ASHLAR_TARGET_SIGNING_SECRET",
    "ASHLAR_VAULT_TOKEN",
];

/// The description of `<BUCKET>` that the introduction covers.
const BUCKET_HELP: &str = "Bucket name, or s3://NAME";
/// Its subcommands are described under `ashlar backup`.
const OLD_SPELLING: &str = "ashlar cluster snapshot ";

/// Options that are described once for the whole page.
struct SharedOptions {
    global: Vec<Entry>,
    connection: Vec<Entry>,
    external_key: Vec<Entry>,
}

impl SharedOptions {
    fn new(all: &[Help]) -> Self {
        let help = |command: &str| all.iter().find(|help| help.command == command).unwrap();
        let status = help("ashlar status");
        let mut connection = status.entries("Connection options:");
        connection.extend(status.options().into_iter().filter(|(name, _)| name == "--json"));
        Self {
            global: help("ashlar").options(),
            connection,
            external_key: help("ashlar server").entries("External key options:"),
        }
    }

    fn markdown(&self, all: &[Help]) -> String {
        let offline = all.iter().filter(|help| depth(help) == 1 && !has(help, &self.connection));
        let offline: Vec<String> =
            offline.map(|help| format!("`{}`", short(&help.command))).collect();
        format!(
            "\n## Global options\n{}\n## Connection options\n\nFor all commands except {}.\n{}\n## External key options\n{}",
            list(&self.global),
            offline.join(", "),
            list(&self.connection),
            list(&self.external_key)
        )
    }

    fn contains(&self, entry: &Entry) -> bool {
        [&self.global, &self.connection, &self.external_key].iter().any(|set| set.contains(entry))
    }
}

/// Renders a top-level command and its subcommands.
struct Section<'a> {
    shared: &'a SharedOptions,
    /// The options that all subcommands accept.
    inherited: Vec<Entry>,
    /// The latest description of each argument.
    described: BTreeMap<String, String>,
}

impl<'a> Section<'a> {
    fn markdown(commands: &[&Help], shared: &'a SharedOptions) -> String {
        let (top, subcommands) = commands.split_first().unwrap();
        let mut inherited = top.options();
        inherited.retain(|entry| {
            !shared.contains(entry)
                && !subcommands.is_empty()
                && subcommands.iter().all(|help| help.options().contains(entry))
        });
        let mut text = format!("\n## {}\n", top.command);
        if !inherited.is_empty() {
            text += &format!("\nFor all subcommands:\n{}", list(&inherited));
        }
        let mut section = Self { shared, inherited, described: BTreeMap::new() };
        text.extend(commands.iter().map(|help| section.command(help)));
        text
    }

    fn command(&mut self, help: &Help) -> String {
        let mut usage = help.usage();
        // The one-line summary of a group only repeats its subcommands.
        let is_summary = usage.ends_with("<COMMAND>") && !help.about().contains('\n');
        if is_summary && help.command != OLD_SPELLING.trim_end() {
            return String::new();
        }
        let mut entries = Vec::new();
        for entry in [help.positionals(), help.options()].concat() {
            let (name, description) = entry.clone();
            assert!(!description.is_empty(), "{} {name} has no help", help.command);
            if self.shared.contains(&entry) || self.inherited.contains(&entry) {
                continue;
            }
            let previous = self.described.insert(name.clone(), description.clone());
            if previous.as_deref().unwrap_or(BUCKET_HELP) != description {
                entries.push(entry);
            } else if !usage.contains(&name) {
                usage += &format!(" [{}]", spelling(&name));
            }
        }
        let mut text =
            format!("\n**`{}`**: {}\n{}", short(&usage), prose(help.about()), list(&entries));
        if has(help, &self.shared.external_key) {
            text += "- [External key options](#external-key-options)\n";
        }
        text
    }
}

/// 1 for a top-level command.
fn depth(help: &Help) -> usize {
    help.command.matches(' ').count()
}

fn has(help: &Help, set: &[Entry]) -> bool {
    let options = help.options();
    set.iter().all(|entry| options.contains(entry))
}

fn short(command: &str) -> &str {
    command.strip_prefix("ashlar ").unwrap()
}

/// Joins paragraphs, unless the text has its own line breaks.
fn prose(about: &str) -> String {
    let joined = about.replace("\n\n", " ");
    if joined.contains('\n') { about.to_owned() } else { joined }
}

/// Turns `--limit <COUNT>` into `--limit=COUNT`.
fn spelling(name: &str) -> String {
    match name.split_once(" <") {
        Some((flag, value)) => format!("{flag}={}", value.replace('>', "")),
        None => name.to_owned(),
    }
}

fn list(entries: &[Entry]) -> String {
    let line = |(name, help): &Entry| {
        let help = help.replace("[possible values: ", "[values: ");
        let Some((before, rest)) = help.split_once(" [env: ") else {
            return item(&spelling(name), &[], &help);
        };
        let (variable, after) = rest.split_once(']').unwrap();
        let variable = variable.split('=').next().unwrap();
        item(&spelling(name), &[&format!("`${variable}`")], &format!("{before}{after}"))
    };
    let lines: String = entries.iter().map(line).collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

#[test]
fn the_page_is_current() {
    let all = Help::all();
    let shared = SharedOptions::new(&all);
    let mut page = INTRODUCTION.to_owned() + &shared.markdown(&all);
    page += "\n## Environment variables\n\nBesides those listed with an option:\n\n";
    page.extend(VARIABLES.iter().map(|(name, help)| item(name, &[], help)));
    let commands: Vec<&Help> =
        all[1..].iter().filter(|help| !help.command.starts_with(OLD_SPELLING)).collect();
    let sections = commands.chunk_by(|_, next| depth(next) > 1);
    page.extend(sections.map(|commands| Section::markdown(commands, &shared)));
    for name in SECRET_VARIABLES {
        assert!(page.contains(&format!("Or set {name}")), "no help names {name}");
    }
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
    assert_eq!(read, VARIABLES.iter().map(|(name, _)| *name).chain(SECRET_VARIABLES).collect());
}
