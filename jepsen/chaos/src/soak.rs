//! A long calm day with a fault now and then. Memory and open files of each process are measured all the time, and must not
//! grow: judged by the slope of a straight line through the second half of what was measured.

use crate::cluster::Cluster;
use crate::fault::{Atlas, Kind};
use crate::report::Table;
use crate::schedule::one;
use anyhow::Result;
use ashlar_load::process::resident_bytes;
use ashlar_record::Recorder;
use procfs::process::Process;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const MEASURE_EVERY: Duration = Duration::from_secs(2);
/// Faults that leave the processes alone: one that is started again has nothing to grow from.
const KINDS: [Kind; 5] = [Kind::Pause, Kind::Isolate, Kind::Loss, Kind::Delay, Kind::OneWay];
const LOCAL_KINDS: [Kind; 1] = [Kind::Pause];
/// So many faults fall into the time, but none sooner than this after another.
const FAULTS: u32 = 20;
const CALM_MIN: Duration = Duration::from_secs(45);
/// Fewer say nothing about a slope.
const SAMPLES_MIN: usize = 20;
/// What may be added while the line is drawn: a tenth of what there is, and this. An hour more finds an hour's growth.
const PERCENT: f64 = 10.0;
const MEMORY_SLACK_BYTES: f64 = 24.0 * 1_048_576.0;
const FILES_SLACK: f64 = 16.0;

/// A process at a moment: seconds since the beginning, bytes, open files.
type Sample = (f64, f64, f64);

/// What was measured of each process, by its node's name and its number.
#[derive(Default)]
pub(crate) struct Growth(BTreeMap<(String, u32), Vec<Sample>>);

/// Measures for a time, and strikes now and then; how many faults.
pub(crate) async fn play(
    cluster: &mut Cluster,
    recorder: &Recorder,
    seed: u64,
    length: Duration,
) -> Result<(usize, Growth)> {
    let (began, mut atlas, mut growth) = (Instant::now(), Atlas::new(seed), Growth::default());
    let calm = (length / FAULTS).max(CALM_MIN);
    let kinds: &[Kind] = if cluster.switch.is_some() { &KINDS } else { &LOCAL_KINDS };
    let (mut struck, mut last) = (0, Instant::now());
    while began.elapsed() < length {
        growth.measure(cluster, began.elapsed());
        cluster.assert_all_run()?;
        if last.elapsed() > calm {
            let kind = kinds[struck % kinds.len()];
            let nodes = atlas.aim(kind, cluster);
            let names: Vec<String> = nodes.iter().map(|node| cluster.nodes[*node].name()).collect();
            one(kind, &nodes, &names.join(" "), &atlas, cluster, recorder).await?;
            (struck, last) = (struck + 1, Instant::now());
        }
        tokio::time::sleep(MEASURE_EVERY).await;
    }
    Ok((struck, growth))
}

impl Growth {
    fn measure(&mut self, cluster: &Cluster, at: Duration) {
        for node in &cluster.nodes {
            let Ok(pid) = node.pid() else { continue };
            let files = Process::new(pid.cast_signed()).and_then(|process| process.fd_count());
            // a process that has just ended is noticed elsewhere
            let (Some(bytes), Ok(files)) = (resident_bytes(pid), files) else { continue };
            let count = u32::try_from(files).unwrap_or(u32::MAX);
            let sample = (at.as_secs_f64(), as_number(bytes), f64::from(count));
            self.0.entry((node.name(), pid)).or_default().push(sample);
        }
    }

    /// The table of all processes, and what is wrong with them.
    pub(crate) fn judge(&self) -> (Table, Vec<String>) {
        let (mut rows, mut findings) = (Vec::new(), Vec::new());
        for ((name, pid), samples) in &self.0 {
            // caches fill in the first half
            let half = &samples[samples.len() / 2..];
            if half.len() < SAMPLES_MIN {
                findings.push(format!("{name}: {} samples say nothing", half.len()));
                continue;
            }
            let memory: Vec<(f64, f64)> = half.iter().map(|(at, bytes, _)| (*at, *bytes)).collect();
            let files: Vec<(f64, f64)> = half.iter().map(|(at, _, files)| (*at, *files)).collect();
            let (memory, files) = (Line::through(&memory), Line::through(&files));
            for (what, line, slack) in [
                ("bytes of memory", &memory, MEMORY_SLACK_BYTES),
                ("open files", &files, FILES_SLACK),
            ] {
                let may = line.mean * PERCENT / 100.0 + slack;
                if line.growth > may {
                    let Line { growth, mean, .. } = line;
                    findings.push(format!(
                        "{name} grows: {growth:.0} {what} more within the time judged, {may:.0} are allowed beside {mean:.0}"
                    ));
                }
            }
            let mebibytes = |bytes: f64| format!("{:.1} MiB", bytes / 1_048_576.0);
            rows.push(vec![
                format!("{name} (process {pid})"),
                mebibytes(memory.mean),
                format!("{}/h", mebibytes(memory.an_hour)),
                format!("{:.0}", files.mean),
                format!("{:.1}/h", files.an_hour),
            ]);
        }
        let heads = ["process", "memory", "its slope", "open files", "their slope"];
        let title = "Growth, over the second half".to_owned();
        (Table { title, heads: heads.map(str::to_owned).into(), rows }, findings)
    }
}

#[expect(clippy::cast_precision_loss, reason = "a slope of measured bytes")]
fn as_number(bytes: u64) -> f64 {
    bytes as f64
}

/// A straight line through samples.
struct Line {
    mean: f64,
    /// By how much it rises from the first to the last.
    growth: f64,
    an_hour: f64,
}

impl Line {
    /// The one with the least squares.
    fn through(samples: &[(f64, f64)]) -> Self {
        let count = as_number(samples.len() as u64);
        let mean_of = |of: fn(&(f64, f64)) -> f64| samples.iter().map(of).sum::<f64>() / count;
        let (middle, mean) = (mean_of(|sample| sample.0), mean_of(|sample| sample.1));
        let spread: f64 = samples.iter().map(|(at, _)| (at - middle).powi(2)).sum();
        let joint: f64 = samples.iter().map(|(at, value)| (at - middle) * (value - mean)).sum();
        let slope = if spread > 0.0 { joint / spread } else { 0.0 };
        let first = samples.first().map_or(0.0, |sample| sample.0);
        let length = samples.last().map_or(0.0, |sample| sample.0) - first;
        Self { mean, growth: slope * length, an_hour: slope * 3_600.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A process that is measured a hundred times, and grows by so many bytes and files each time.
    fn findings(bytes: f64, files: f64) -> Vec<String> {
        let sample = |at: u32| {
            let noise = f64::from(at % 7) * 1e6;
            let at = f64::from(at);
            (2.0 * at, 100e6 + noise + bytes * at, 50.0 + files * at)
        };
        let samples = (0..100).map(sample).collect();
        Growth(BTreeMap::from([(("node-1".to_owned(), 7), samples)])).judge().1
    }

    #[test]
    fn what_grows_steadily_is_found_and_noise_is_not() {
        assert_eq!(findings(0.0, 0.0), Vec::<String>::new());
        assert!(findings(1e6, 0.0)[0].contains("bytes of memory"));
        assert!(findings(0.0, 1.0)[0].contains("open files"));
    }
}
