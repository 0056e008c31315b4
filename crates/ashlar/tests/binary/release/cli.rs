//! The release's commands, flags, environment variables and `--json` fields still exist. Additions are allowed.

use super::json;
use super::pins::assert_kept;
use crate::reference::help::Help;
use crate::support::{Machine, Process};
use std::collections::BTreeSet;

#[test]
fn commands_arguments_and_defaults_are_kept() {
    let mut current = BTreeSet::new();
    for help in Help::all() {
        let positional = help.positionals().into_iter().zip(1..);
        let positional = positional.map(|((name, text), place)| (format!("#{place} {name}"), text));
        for (name, text) in positional.chain(help.options()) {
            // the placeholder of a value may be renamed
            let (flags, value) = name.split_at(name.find(['<', '[']).unwrap_or(name.len()));
            let value = value.replace(|c: char| c.is_alphabetic() || "_:".contains(c), "");
            for spelling in flags.split(", ") {
                let argument = format!("{} {spelling}{value}", help.command);
                let notes = text
                    .split('[')
                    .skip(1)
                    .filter_map(|note| note.split(']').next()?.split_once(": "));
                for (kind, values) in notes {
                    current.extend(
                        values.split(", ").map(|value| format!("{argument} {kind}: {value}")),
                    );
                }
                current.insert(argument);
            }
        }
        current.insert(help.command);
    }
    assert_kept(
        "cli.txt",
        &[
            include_str!("0.1.0/cli.txt"),
            include_str!("ff765750/cli.txt"),
            include_str!("6d50f151/cli.txt"),
        ],
        &current,
    );
}

/// Also depends on `ASHLAR_MEMBER` and the root key variables.
#[test]
fn json_fields_are_kept() {
    assert_kept(
        "json.txt",
        &[
            include_str!("0.1.0/json.txt"),
            include_str!("ff765750/json.txt"),
            include_str!("6d50f151/json.txt"),
        ],
        &json::fields(),
    );
}

#[test]
fn the_log_variables_are_kept() {
    let machine = Machine::new();
    let mut server = machine.server(&["d"]);
    server.env("ASHLAR_LOG", "debug,openraft=off,h2=off").env("ASHLAR_LOG_FORMAT", "json");
    Process::spawn(&mut server).wait_until(|node| node.stderr().contains(r#""level":"DEBUG""#));
}
