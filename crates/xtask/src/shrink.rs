//! Makes a seed smaller that finds something: one fault or kind of work after the other is left out, while the same is found.
//! What is left is what the finding needs; the line that repeats it is printed.

use crate::sim::{End, Program, output};
use anyhow::Result;
use std::fs;

/// Each takes some seconds.
const RUNS_MAX: usize = 60;

/// Leaves out of a run whatever its finding does not need. `more`: the other arguments of the run.
pub(crate) fn shrink(program: Program, seed: u64, more: &[&str]) -> Result<()> {
    let mut runs = Runs { program, seed, more, done: 0 };
    let whole = runs.run(&[])?;
    let Some(finding) = whole.findings.first().cloned() else {
        println!("seed {seed} finds nothing: there is nothing to make smaller");
        return Ok(());
    };
    let mut without: Vec<String> = Vec::new();
    let mut is_smaller = true;
    // what could not be left out at first may be when others are gone
    while is_smaller {
        is_smaller = false;
        for part in &whole.parts {
            if without.contains(part) || runs.done >= RUNS_MAX {
                continue;
            }
            without.push(part.clone());
            if runs.run(&without)?.findings.contains(&finding) {
                is_smaller = true;
            } else {
                without.pop();
            }
        }
    }
    let left: Vec<&str> =
        whole.parts.iter().filter(|part| !without.contains(part)).map(String::as_str).collect();
    // the smallest one comes last, so that its output is the one that stays
    runs.run(&without)?;
    println!("{}", fs::read_to_string(output(seed))?);
    println!(
        "seed {seed} finds {finding} with [{}] alone, after {} runs:",
        left.join(", "),
        runs.done
    );
    println!("{} --seed {seed} {}", program.path(), runs.arguments(&without).join(" "));
    Ok(())
}

/// Runs of one seed.
struct Runs<'a> {
    program: Program,
    seed: u64,
    more: &'a [&'a str],
    done: usize,
}

/// What one of them said.
struct Said {
    /// Faults and work, by name.
    parts: Vec<String>,
    /// Which promises were broken, each once.
    findings: Vec<String>,
}

impl Runs<'_> {
    fn arguments(&self, without: &[String]) -> Vec<String> {
        let mut arguments: Vec<String> = self.more.iter().map(|&word| word.to_owned()).collect();
        if !without.is_empty() {
            arguments.extend(["--without".to_owned(), without.join(",")]);
        }
        arguments
    }

    fn run(&mut self, without: &[String]) -> Result<Said> {
        self.done += 1;
        let arguments = self.arguments(without);
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let end = self.program.start(self.seed, &arguments)?.wait()?;
        Ok(Said::parse(&fs::read_to_string(output(self.seed))?).at(end))
    }
}

impl Said {
    /// Reads what a run printed: its first line names its parts, and each finding or doubt has one that begins with its promise,
    /// or with the checker that has it.
    fn parse(text: &str) -> Self {
        let first = text.lines().next().unwrap_or_default();
        let list = first.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
        let parts = list.map_or("", |(list, _)| list).split(", ").filter(|part| !part.is_empty());
        let mut findings: Vec<String> = Vec::new();
        for line in text.lines() {
            let finding = match line.strip_prefix("found: ") {
                Some(whole) => whole.split(';').next(),
                None => {
                    let told = line.strip_prefix("found ").or_else(|| line.strip_prefix("doubt "));
                    told.and_then(|rest| rest.split(": ").next())
                }
            };
            let finding = finding.map(str::to_owned);
            findings.extend(finding.filter(|finding| !findings.contains(finding)));
        }
        Self { parts: parts.map(str::to_owned).collect(), findings }
    }

    /// With what its end alone says.
    fn at(mut self, end: End) -> Self {
        match end {
            End::Clean => self.findings.clear(),
            End::Hung => self.findings = vec!["a run that does not end".to_owned()],
            End::Found if self.findings.is_empty() => {
                self.findings.push("an end without a verdict".to_owned());
            }
            End::Found => {}
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_says_what_it_is_made_of_and_which_promises_it_found_broken() {
        let text = "seed 7: 3 nodes, 12 s of [kill, lose-disk, uploads], a last cut\n\
                    found L1: node-1 does not start: no disk\nfound L1: node-2 does not stop\n\
                    found register (C2): key-01: value 3 was seen again\nagain: ashlar-sim --seed 7\n";
        let said = Said::parse(text);
        assert_eq!(said.parts, ["kill", "lose-disk", "uploads"]);
        assert_eq!(said.findings, ["L1", "register (C2)"]);
        let panic = Said::parse("seed 7: 12 s of []\nfound: a panic; again: ashlar-sim --seed 7\n");
        assert_eq!((panic.parts.len(), panic.findings), (0, vec!["a panic".to_owned()]));
    }

    #[test]
    fn a_run_that_fails_has_something_to_look_for_whatever_it_says() {
        let first = "seed 7: 12 s of [kill]\n";
        let findings = |text: &str, end| Said::parse(&format!("{first}{text}")).at(end).findings;
        let doubt = "doubt conditional: key-01: the search for an order was given up\n";
        assert_eq!(findings(doubt, End::Found), ["conditional"]);
        assert_eq!(findings("", End::Found), ["an end without a verdict"], "it has aborted");
        assert_eq!(findings("", End::Clean), Vec::<String>::new());
    }
}
