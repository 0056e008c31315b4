//! `ashlar-check HISTORY.jsonl`: judges a recorded history and says so in a sentence and as JSON.
//!
//! Exit code 0 is pass, 1 is fail, 2 is inconclusive; a file that cannot be read or is no history is inconclusive.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool reports to its terminal"
)]

use anyhow::{Context, Result};
use ashlar_check::history::read_operations;
use ashlar_check::{Report, Verdict, edn, judge_operations};
use clap::Parser;
use std::fs::File;
use std::io::BufReader;
use std::process::ExitCode;

/// Check a recorded history. Exit codes: 0 pass, 1 fail, 2 inconclusive or invalid input.
#[derive(Parser)]
#[command(args_override_self = true)]
struct Args {
    /// The history, as JSON lines
    history: String,
    /// Also write the history for Knossos (cas-register)
    #[arg(long, value_name = "OUT")]
    edn: Option<String>,
    /// Limit the Knossos history to one object
    #[arg(long, requires = "edn", allow_hyphen_values = true)]
    key: Option<String>,
    /// Also write the history for Elle (rw-register)
    #[arg(long, value_name = "OUT")]
    elle: Option<String>,
}

fn main() -> ExitCode {
    match run() {
        Ok(verdict) => ExitCode::from(verdict.exit_code()),
        Err(error) => {
            eprintln!("ashlar-check: {error:#}");
            ExitCode::from(Verdict::Inconclusive.exit_code())
        }
    }
}

fn run() -> Result<Verdict> {
    let args = Args::parse();
    let file = File::open(&args.history).with_context(|| format!("opening {}", args.history))?;
    let report = match read_operations(BufReader::new(file)) {
        Err(why) => Report::unreadable(&why),
        Ok((operations, _)) => {
            if let Some(out) = &args.edn {
                let twin = edn::register(&operations, args.key.as_deref());
                std::fs::write(out, twin).with_context(|| format!("writing {out}"))?;
            }
            if let Some(out) = &args.elle {
                let (twin, left_out) = edn::elle(&operations);
                std::fs::write(out, twin).with_context(|| format!("writing {out}"))?;
                eprintln!("{out}: {left_out} keys with deletes or conditions are left out");
            }
            judge_operations(&operations)
        }
    };
    println!("{report}");
    println!("{}", report.to_json());
    Ok(report.verdict)
}
