//! Collects and parses the `--help` output of every command.

use crate::support::Machine;

/// The name and description of an argument, option or subcommand.
pub(crate) type Entry = (String, String);

/// The `--help` output of one command.
pub(crate) struct Help {
    /// For example `ashlar node ls`.
    pub(crate) command: String,
    text: String,
}

impl Help {
    /// Every command, each before its subcommands.
    pub(crate) fn all() -> Vec<Self> {
        Self::below(&Machine::new(), &["ashlar"])
    }

    fn below(machine: &Machine, words: &[&str]) -> Vec<Self> {
        let mut command = machine.command(&words[1..]);
        command.arg("--help").env("NO_COLOR", "1");
        let output = command.output().unwrap();
        assert!(output.status.success(), "{words:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        let help = Self { command: words.join(" "), text };
        let below = |(name, _): &Entry| Self::below(machine, &[words, &[name]].concat());
        let subcommands: Vec<Self> = help.subcommands().iter().flat_map(below).collect();
        std::iter::once(help).chain(subcommands).collect()
    }

    pub(super) fn about(&self) -> &str {
        self.text.split_once("Usage: ").unwrap().0.trim_end()
    }

    /// The usage line, with only the required options.
    pub(super) fn usage(&self) -> String {
        let usage = self.text.split_once("Usage: ").unwrap().1.split("\n\n").next().unwrap();
        assert!(!usage.contains('\n'), "{} has several usage lines", self.command);
        usage.replace(" [OPTIONS]", "")
    }

    pub(crate) fn positionals(&self) -> Vec<Entry> {
        self.entries("Arguments:")
    }

    pub(crate) fn options(&self) -> Vec<Entry> {
        self.entries_where(lists_options)
    }

    /// The top-level help has several headings for them.
    fn subcommands(&self) -> Vec<Entry> {
        self.entries_where(|heading| {
            !lists_options(heading) && !["Arguments:", "Examples:"].contains(&heading)
        })
    }

    fn entries_where(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<Entry> {
        let lines = self.text.split_once("Usage: ").unwrap().1.lines();
        let headings = lines.filter(|line| !line.starts_with(' ') && line.ends_with(':'));
        headings.filter(|line| is_wanted(line)).flat_map(|line| self.entries(line)).collect()
    }

    /// The entries under a heading, in either of clap's layouts. Omits `help` itself.
    pub(super) fn entries(&self, heading: &str) -> Vec<Entry> {
        let section = self.text.lines().skip_while(|line| *line != heading).skip(1);
        let lines = section.filter(|line| !line.trim().is_empty());
        let mut entries: Vec<Entry> = Vec::new();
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
}

fn lists_options(heading: &str) -> bool {
    heading.to_lowercase().ends_with("options:")
}
