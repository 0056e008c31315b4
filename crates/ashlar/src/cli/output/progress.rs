//! Progress of `--wait`: a bar on a terminal, one line per change elsewhere, and nothing with `--json`.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// A progress display on standard output. Dropping it clears the bar.
pub(crate) struct Progress {
    /// `None` with `--json`; hidden when the output is not a terminal.
    bar: Option<ProgressBar>,
    remaining: Option<u64>,
}

impl Progress {
    pub(crate) fn new(json: bool) -> Self {
        let bar = (!json).then(|| {
            let style = ProgressStyle::with_template("{bar:30} {percent:>3}% {wide_msg}");
            ProgressBar::with_draw_target(None, ProgressDrawTarget::stdout())
                .with_style(style.expect("the template is a valid constant"))
        });
        Self { bar, remaining: None }
    }

    /// Reports the remaining units of work. The largest count so far is the length of the bar.
    pub(crate) fn update(&mut self, remaining: u64, message: String) {
        let Some(bar) = &self.bar else { return };
        if !bar.is_hidden() {
            let total = bar.length().unwrap_or(0).max(remaining);
            bar.set_length(total);
            bar.set_position(total - remaining);
            bar.set_message(message);
        } else if self.remaining.replace(remaining) != Some(remaining) {
            println!("{message}");
        }
    }

    /// Prints a line that stays above the bar.
    pub(crate) fn note(&self, line: &str) {
        if let Some(bar) = &self.bar {
            bar.suspend(|| println!("{line}"));
        }
    }
}
