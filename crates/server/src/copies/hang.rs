//! Gives up a primary copy whose disk hangs. Stuck threads may hold the gate and the register.

use super::Copies;
use super::record::View;
use ashlar_node::NOT_RESPONDING;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

impl Copies {
    /// The number of syncs that the primary has completed.
    pub(crate) fn primary_syncs(&self) -> u64 {
        self.set.primary_syncs.load(Ordering::Relaxed)
    }

    /// The directories on other disks than the primary's that vote or hold a copy.
    pub(crate) fn other_directories(&self) -> BTreeSet<PathBuf> {
        let (members, own) = (self.set.members(), self.set.primary.domain());
        let all = members.copies.iter().chain(&members.voters);
        all.filter(|one| one.is_healthy() && one.domain() != own)
            .map(|one| one.dir.clone())
            .collect()
    }

    /// Whether the node can restart from a copy with only these directories.
    pub(crate) fn can_continue_in(&self, dirs: &BTreeSet<PathBuf>) -> bool {
        self.has_quorum(dirs, View::can_commit)
    }

    /// Makes all further changes fail. `dirs` are the directories that respond. Blocks.
    pub(crate) fn abandon_primary(&self, dirs: &BTreeSet<PathBuf>) {
        let set = &*self.set;
        set.primary.abandon(NOT_RESPONDING);
        if self.can_continue_in(dirs) && !self.has_quorum(dirs, View::can_start) {
            // Exactly half of the disks can start only after they have voted the others out.
            let members = set.members();
            let all = members.copies.iter().chain(&members.voters);
            all.filter(|one| !dirs.contains(&one.dir)).for_each(|one| one.abandon(NOT_RESPONDING));
            // This reports the primary's failure.
            drop(set.change_copies(|_| ()));
        }
        set.halted.get_or_init(|| {
            format!("the metadata in {} has failed: {NOT_RESPONDING}", set.root.display())
        });
    }

    pub(crate) fn is_primary_abandoned(&self) -> bool {
        self.set.primary.is_abandoned()
    }

    fn has_quorum(
        &self,
        dirs: &BTreeSet<PathBuf>,
        rule: fn(&View, &BTreeSet<u64>) -> bool,
    ) -> bool {
        let members = self.set.members();
        let view = View {
            voters: members.voters.iter().map(|one| one.id).collect(),
            copies: members.copies.iter().map(|one| one.id).collect(),
        };
        let all = members.copies.iter().chain(&members.voters);
        rule(&view, &all.filter(|one| dirs.contains(&one.dir)).map(|one| one.id).collect())
    }
}
