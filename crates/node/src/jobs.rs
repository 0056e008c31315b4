//! Reports this node's part of the background jobs to operators: slot moves and the scrub.
//!
//! The root leader knows how many slots remain. This node knows the copy rate and the reasons for
//! delays.

use crate::DataNode;
use ashlar_types::{Cause, Job, WorkKind};
use std::collections::BTreeMap;

impl DataNode {
    /// This node's part of each job.
    pub fn jobs(&self) -> Vec<Job> {
        let mut jobs = self.moves();
        jobs.push(self.scrub_job());
        jobs
    }

    fn moves(&self) -> Vec<Job> {
        let mut jobs: BTreeMap<Cause, Job> = BTreeMap::new();
        let slowed = self.why_slowed();
        for (cause, rate) in self.incoming.rates(self.host.clock.now()) {
            let job = jobs.entry(cause).or_insert_with(|| Job::new(cause));
            job.bytes_per_second = rate;
            job.held_up = slowed.clone().filter(|_| cause.kind != WorkKind::Rebuild);
        }
        let map = self.map();
        for (step, why) in self.incoming.delays() {
            let Some(group) = map.groups.get(&step.group) else { continue };
            let (cause, _) = map.cause_of_move(group, step.slot);
            let job = jobs.entry(cause).or_insert_with(|| Job::new(cause));
            job.held_up = Some(format!("{}: {why}", step.group));
        }
        jobs.into_values().collect()
    }

    fn why_slowed(&self) -> Option<String> {
        let throttle = self.throttle();
        let mib = throttle.rate() >> 20;
        throttle.yields().then(|| format!("throttled for client traffic: {mib} MiB/s per disk"))
    }

    /// The verified and remaining bytes of the current pass, summed over all disks.
    fn scrub_job(&self) -> Job {
        let mut job = Job::new(Cause::of(WorkKind::Scrub));
        for store in self.stores().values() {
            let done = store.scrub_progress().pass_bytes;
            job.done_bytes += done;
            job.left_bytes += store.live_bytes().saturating_sub(done);
        }
        let mut scrubbed = self.scrubbed.lock();
        job.bytes_per_second = scrubbed.rate(self.host.clock.now());
        job
    }
}
