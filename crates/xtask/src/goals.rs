//! Figures that have goals: a program says them in JSON, and the page shows them in rows, each beside its goal.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::fmt::Write as _;
use std::process::Command;

/// What is wanted of a figure first.
pub(crate) enum Goal {
    None,
    AtMost(f64),
    AtLeast(f64),
    /// Nothing: it cannot be less than this, by a model, and that is more than was wanted.
    Floor(f64),
}

/// A figure of the page, and its first goal.
pub(crate) struct Row {
    name: &'static str,
    unit: &'static str,
    goal: Goal,
    figure: fn(&Value) -> f64,
}

impl Row {
    /// Whether a run has the figure.
    pub(crate) fn is_known(&self, run: &Value) -> bool {
        !(self.figure)(run).is_nan()
    }
}

pub(crate) const fn row(
    name: &'static str,
    unit: &'static str,
    goal: Goal,
    figure: fn(&Value) -> f64,
) -> Row {
    Row { name, unit, goal, figure }
}

/// A number of a run.
pub(crate) fn at(run: &Value, path: &str) -> f64 {
    run.pointer(path).and_then(Value::as_f64).unwrap_or(f64::NAN)
}

/// Runs a program of a release build; what it says.
pub(crate) fn measure(program: &str, arguments: &str) -> Result<Value> {
    println!("{program} {arguments}");
    let output = Command::new(format!("target/dist/{program}"))
        .args(arguments.split_whitespace())
        .output()
        .with_context(|| format!("starting {program}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {arguments}: {said}");
    let report = serde_json::from_slice(&output.stdout)?;
    println!("  {report}");
    Ok(report)
}

/// All rows of a run, but for those that it has not measured: it may be older than they are.
pub(crate) fn table(page: &mut String, run: &Value, rows: &[Row]) -> Result<()> {
    writeln!(page, "| Measurement | Result | Goal | Status |\n|---|---|---|---|")?;
    for Row { name, unit, goal, figure } in rows.iter().filter(|row| row.is_known(run)) {
        let figure = figure(run);
        let (wanted, verdict) = match goal {
            Goal::None => (String::new(), String::new()),
            Goal::AtMost(most) => (format!("<= {most}"), verdict(figure <= *most, figure / most)),
            Goal::AtLeast(least) => {
                (format!(">= {least}"), verdict(figure >= *least, least / figure))
            }
            Goal::Floor(least) => {
                (format!("model minimum {least}"), format!("{:.1}x minimum", figure / least))
            }
        };
        writeln!(page, "| {name} | {figure:.2} {unit} | {wanted} | {verdict} |")?;
    }
    Ok(())
}

fn verdict(is_met: bool, by: f64) -> String {
    if is_met { "met".to_owned() } else { format!("missed, {by:.1}x") }
}
