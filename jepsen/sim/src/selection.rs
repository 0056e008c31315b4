//! The command-line options that select the parts of a run.
//!
//! With `--faults`, a run has exactly the parts that are named. Without it, the seed draws every list that is not given.

use crate::options::{Fault, Feature, Options, Part, Work};
use crate::swarm;
use std::fmt;

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Selection {
    /// Inject these faults, and draw no workloads or features. The list may be empty.
    #[arg(long, value_delimiter = ',', num_args = 0..=1)]
    faults: Option<Vec<Fault>>,
    /// Run these workloads instead of the drawn ones.
    #[arg(long, value_delimiter = ',')]
    work: Vec<Work>,
    /// Enable these features instead of the drawn ones.
    #[arg(long, value_delimiter = ',')]
    features: Vec<Feature>,
    /// Add the feature `versioning`.
    #[arg(long)]
    versions: bool,
    /// Add the feature `kept-maps`.
    #[arg(long)]
    kept_maps: bool,
    /// The number of nodes that join the cluster.
    #[arg(long, value_parser = clap::value_parser!(u8).range(..=8))]
    spares: Option<u8>,
    /// The number of data disks per node.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    disks: Option<u8>,
    /// The longest pause of a client between two requests, in milliseconds.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    think_ms: Option<u64>,
    /// Omit these faults, workloads and features, but keep the topology.
    #[arg(long, value_delimiter = ',', value_parser = Part::parse)]
    without: Vec<Part>,
    /// Omit the faults that destroy shards.
    #[arg(long)]
    no_losses: bool,
    /// Like --no-losses, and also omit the spare nodes and the faults that need them.
    #[arg(long)]
    no_spares: bool,
}

impl Selection {
    /// Draws the missing lists and expands the shorthand flags.
    pub(crate) fn complete(mut self, seed: u64) -> Self {
        if self.faults.is_none() {
            self.draw(seed);
        }
        self.features.extend(self.versions.then_some(Feature::Versioning));
        self.features.extend(self.kept_maps.then_some(Feature::KeptMaps));
        let faults = self.faults.get_or_insert_default();
        if self.no_losses || self.no_spares {
            faults.retain(|fault| !fault.costs_shards());
        }
        if self.no_spares {
            faults.retain(|fault| !fault.needs_spares());
            self.spares = Some(0);
        }
        self
    }

    fn draw(&mut self, seed: u64) {
        let (draws_work, draws_features) = (self.work.is_empty(), self.features.is_empty());
        let faults = self.faults.insert(Vec::new());
        for part in swarm::draw(seed, &Part::list(&[], &self.work, &self.features)) {
            match part {
                Part::Fault(fault) => faults.push(fault),
                Part::Work(work) if draws_work => self.work.push(work),
                Part::Feature(feature) if draws_features => self.features.push(feature),
                Part::Work(_) | Part::Feature(_) => {}
            }
        }
        if faults.contains(&Fault::SwapDisks) {
            self.disks.get_or_insert(2);
        }
        if faults.iter().any(Fault::needs_spares) && self.options(seed).spares == 0 {
            self.spares.get_or_insert(1);
        }
        // Requests take most of the CPU time, so each further workload slows all clients down.
        let think_ms = self.options(seed).think_ms_max + 150 * self.work.len() as u64;
        self.think_ms.get_or_insert(think_ms);
    }

    /// The options of a [complete](Self::complete) selection.
    pub(crate) fn options(&self, seed: u64) -> Options {
        let mut options = Options::of(seed);
        options.under(self.faults.as_deref().unwrap_or_default());
        options.with_work(&self.work);
        self.features.iter().for_each(|&feature| options.enable(feature));
        options.spares = self.spares.unwrap_or(options.spares);
        options.disks = self.disks.map_or(options.disks, usize::from);
        options.think_ms_max = self.think_ms.unwrap_or(options.think_ms_max);
        options.without(&self.without);
        options
    }
}

/// The arguments that repeat a complete selection without drawing, each after a space.
impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = self.faults.as_deref().unwrap_or_default();
        if faults.is_empty() {
            write!(f, " --faults")?;
        }
        for (flag, parts) in [
            ("faults", &Part::list(faults, &[], &[])),
            ("work", &Part::list(&[], &self.work, &[])),
            ("features", &Part::list(&[], &[], &self.features)),
            ("without", &self.without),
        ] {
            let names: Vec<String> = parts.iter().map(|part| part.name()).collect();
            if !names.is_empty() {
                write!(f, " --{flag} {}", names.join(","))?;
            }
        }
        for (flag, count) in [
            ("spares", self.spares.map(u64::from)),
            ("disks", self.disks.map(u64::from)),
            ("think-ms", self.think_ms),
        ] {
            if let Some(count) = count {
                write!(f, " --{flag} {count}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;

    #[test]
    fn the_printed_scenario_has_the_options_of_the_drawn_run() {
        for seed in 0..300 {
            let drawn = Selection::default().complete(seed);
            let line = format!("ashlar-sim --seed {seed}{drawn}");
            let read = crate::Args::parse_from(line.split(' ')).selection.complete(seed);
            assert_eq!(read.options(seed).to_string(), drawn.options(seed).to_string());
        }
    }
}
