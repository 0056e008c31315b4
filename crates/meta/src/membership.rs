//! Changes the voters and the leader of a group.

pub(crate) mod directory;
pub(crate) mod members;
pub(crate) mod successors;
