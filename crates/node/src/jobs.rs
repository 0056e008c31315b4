//! What this node does of the work that moves slots, and of the scrub, as operators see it.
//!
//! How many slots are left is known where the root is led; here is known how fast they come, and what holds them up.

use crate::DataNode;
use ashlar_types::{Cause, Job, WorkKind};
use std::collections::BTreeMap;

impl DataNode {
    /// Its part of each piece of work.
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
        let courtesy = self.courtesy();
        let mib = courtesy.rate() >> 20;
        courtesy.yields().then(|| format!("throttled for client traffic: {mib} MiB/s per disk"))
    }

    /// Of all disks together: what the present pass has verified, and what it has not.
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
