//! Changes the node record on a quorum of locations. This is Paxos with disks as acceptors and one proposer at a time; a change of
//! members passes through a joint view. Everything here blocks.

use super::location::{IO_TIMEOUT, Job, LAG_TIMEOUT, Location, in_parallel, is_shortage};
use super::record::{LocationId, Record, State, View};
use ashlar_host::Host;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

pub(super) struct Register {
    pub(super) host: Host,
    /// Every location that receives the record, whether or not it votes.
    pub(super) locations: Vec<Arc<Location>>,
    /// Its writes have no timeout, so that a stall of all disks is not taken for their failure.
    pub(super) primary: Option<LocationId>,
    /// The latest proposal. It has no view until the node has a record.
    pub(super) state: State,
}

impl Register {
    pub(super) fn is_established(&self) -> bool {
        !self.state.views.is_empty()
    }

    /// Claims this start's ballot, and returns the locations that have stored the claim.
    pub(super) fn promise(&self) -> BTreeSet<LocationId> {
        self.write(None)
    }

    pub(super) fn commit(&mut self) -> io::Result<()> {
        self.state.version.revision += 1;
        let written = self.write(Some(&self.state));
        if self.state.views.iter().all(|view| view.can_commit(&written)) {
            return Ok(());
        }
        Err(io::Error::other(
            "cannot write the node record to half of this node's disks and to one with the metadata",
        ))
    }

    /// Whether the view in force has these copies, and the healthy disks as voters.
    pub(super) fn has_view(&self, copies: &[LocationId]) -> bool {
        self.state.views == [self.view(copies)]
    }

    pub(super) fn change_view(&mut self, copies: &[LocationId]) -> io::Result<()> {
        let view = self.view(copies);
        self.state.views.retain(|old| *old != view);
        self.state.views.push(view.clone());
        if self.state.views.len() > 1 {
            self.commit()?;
            self.state.views = vec![view];
        }
        self.commit()
    }

    fn view(&self, copies: &[LocationId]) -> View {
        let voters = self.locations.iter().filter(|location| location.votes());
        View { voters: voters.map(|location| location.id).collect(), copies: copies.to_vec() }
    }

    /// Also tries locations whose copy has failed: they can still vote for their own removal.
    fn write(&self, state: Option<&State>) -> BTreeSet<LocationId> {
        let reachable = self.locations.iter().filter(|location| !location.is_hung());
        let (own, others): (Vec<_>, Vec<_>) = reachable
            .partition(|location| Some(location.id) == self.primary && location.is_healthy());
        let job = |location: &&Arc<Location>| -> Job<()> {
            let (disk, target, state) =
                (self.host.disk.clone(), Arc::clone(location), state.cloned());
            let ballot = self.state.version.ballot;
            let update = location.job(move || {
                Record::update(&*disk, &target.dir, target.id, |record| {
                    (record.promised, record.is_retired) = (ballot, target.is_leaving());
                    record.state = state.or_else(|| record.state.take());
                })
            });
            let (host, location) = (self.host.clone(), Arc::clone(location));
            Box::new(move || location.run_until_abandoned(&host, update))
        };
        let timeout = if own.is_empty() { IO_TIMEOUT } else { LAG_TIMEOUT };
        let mut results = Vec::new();
        let write_own = || results.extend(own.iter().map(|location| job(location)()));
        let rest = in_parallel(&self.host, timeout, write_own, others.iter().map(job).collect());
        let mut written = BTreeSet::new();
        for (location, result) in own.iter().chain(&others).zip(results.into_iter().chain(rest)) {
            match result {
                Ok(()) => written.extend([location.id]),
                Err(error) if is_shortage(&error) => {}
                Err(error) => location.fail(error),
            }
        }
        written
    }
}
