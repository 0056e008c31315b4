//! Runs the list of known failures. Each entry must still fail, and only in the way that it states.

use super::{End, Job, Program, scenarios};
use anyhow::{Context as _, Result, bail, ensure};
use std::fs;
use std::process::Command;

const FILE: &str = "jepsen/known-failures.txt";
/// The only names that the list may have. Remove a name together with its entry, and add none.
const BASELINE: &[&str] = &[];

struct Entry<'a> {
    name: &'a str,
    program: &'a str,
    arguments: &'a str,
    /// Each finding contains one of these texts, and each text occurs.
    expected: Vec<&'a str>,
}

pub(super) fn check(simulation: Program) -> Result<()> {
    let text = fs::read_to_string(FILE).context(FILE)?;
    let mut problems = Vec::new();
    for entry in parse(&text, BASELINE).context(FILE)? {
        let Some(findings) = entry.run(simulation)? else {
            println!("SKIP known failure {}: this machine cannot run it", entry.name);
            continue;
        };
        match entry.compare(&findings) {
            Ok(()) => println!("known failure {}: fails as listed", entry.name),
            Err(problem) => problems.push(problem.to_string()),
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

fn parse<'a>(text: &'a str, baseline: &[&str]) -> Result<Vec<Entry<'a>>> {
    let entries: Vec<_> = scenarios::entries(text).map(Entry::parse).collect::<Result<_>>()?;
    let names: Vec<_> = entries.iter().map(|entry| entry.name).collect();
    ensure!(
        names == baseline,
        "the list may only shrink: it has {names:?}, but the baseline in {} is {baseline:?}",
        file!()
    );
    Ok(entries)
}

impl<'a> Entry<'a> {
    fn parse(line: &'a str) -> Result<Self> {
        let fields: Vec<_> = line.split('|').map(str::trim).collect();
        ensure!(
            fields.len() > 3 && !fields.contains(&""),
            "expected NAME | PROGRAM | ARGUMENTS | FINDING: {line}"
        );
        Ok(Self {
            name: fields[0],
            program: fields[1],
            arguments: fields[2],
            expected: fields[3..].to_vec(),
        })
    }

    /// The findings of the run, or `None` if it was skipped.
    fn run(&self, simulation: Program) -> Result<Option<Vec<String>>> {
        let (has_passed, output) = match self.program {
            "sim" => {
                let job = Job::parse(self.name, self.arguments)?;
                (
                    simulation.start_job(&job)?.wait()? == End::Clean,
                    fs::read_to_string(job.output())?,
                )
            }
            "operator" => {
                crate::stages::build("ashlar")?;
                let output = Command::new(crate::python::with_clients()?)
                    .args(["-B", "jepsen/operator/operate.py", "target/debug/ashlar"])
                    .args(self.arguments.split_whitespace())
                    .output()?;
                (
                    output.status.success(),
                    String::from_utf8([output.stdout, output.stderr].concat())?,
                )
            }
            other => bail!("{FILE}: the program must be sim or operator, not {other}"),
        };
        if has_passed {
            return Ok((!output.lines().any(|line| line.starts_with("SKIP "))).then(Vec::new));
        }
        let is_finding =
            |line: &&str| ["found", "doubt ", "FAIL "].iter().any(|start| line.starts_with(start));
        let findings: Vec<_> = output.lines().filter(is_finding).map(str::to_owned).collect();
        ensure!(!findings.is_empty(), "{} ended without a verdict:\n{output}", self.name);
        Ok(Some(findings))
    }

    fn compare(&self, findings: &[String]) -> Result<()> {
        let Self { name, expected, .. } = self;
        ensure!(
            !findings.is_empty(),
            "{name} passes: remove it from {FILE}, and keep it as a test"
        );
        let is_same = findings
            .iter()
            .all(|finding| expected.iter().any(|text| finding.contains(text)))
            && expected.iter().all(|text| findings.iter().any(|finding| finding.contains(text)));
        ensure!(is_same, "{name} fails differently: expected {expected:?}, but got {findings:?}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = "stall | sim | --seed 4 | L1: slow | D3";

    #[test]
    fn an_entry_must_fail_with_exactly_its_findings() {
        let accepts = |output: &str| {
            let findings: Vec<_> = output.lines().map(str::to_owned).collect();
            Entry::parse(LINE).unwrap().compare(&findings).is_ok()
        };
        assert!(accepts("found L1: slow read\nfound D3: garbage"));
        for output in
            ["", "found L1: slow read", "found L1: slow\nfound D3: garbage\nfound C1: lost"]
        {
            assert!(!accepts(output), "{output}");
        }
    }

    #[test]
    fn the_list_cannot_gain_or_swap_an_entry() {
        assert!(parse(LINE, &["stall"]).is_ok());
        assert!(parse(LINE, &[]).is_err() && parse(LINE, &["other"]).is_err());
        assert!(parse("stall | sim | --seed 4 |", &["stall"]).is_err());
    }
}
