//! The root stores these messages in the results of refused commands, so they are part of its state
//! hash. Rewording one would make replicas of different releases diverge.

use ashlar_placement::BadPlacement;
use ashlar_types::{DiskId, PgId, RootRefusal};

#[test]
fn r9_stored_messages_are_those_of_the_release() {
    let (group, disk) = (PgId(1), DiskId(2));
    let messages = [
        RootRefusal::AlreadyMoving(group).to_string(),
        BadPlacement::Profile(group).to_string(),
        BadPlacement::Width { group, expected: 3, found: 2 }.to_string(),
        BadPlacement::UnknownDisk { group, disk }.to_string(),
    ];
    let released = [
        format!("{group} is moving a slot: one at a time"),
        format!(
            "{group} has a profile that cannot be: at least one data slot and at most 32 in all"
        ),
        format!("{group} needs 3 homes and has 2"),
        format!("{group} has a slot on disk {disk}, which is not known"),
    ];
    assert_eq!(messages, released);
}
