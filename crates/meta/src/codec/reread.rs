//! Decode-and-encode round trips for this crate's messages and records, which `jepsen/fuzz` calls
//! with arbitrary bytes.

use crate::codec::{
    StoredCreated, append_result_bytes, arrived_bytes, astray_bytes, created_bytes,
    heartbeat_answers_bytes, log_id_bytes, message_bytes, payload_bytes, read_append_result,
    read_arrived, read_astray, read_created, read_entry, read_heartbeat_answers, read_log_id,
    read_message, read_resync_answer, read_stored_membership, read_vote, read_vote_response,
    read_witness, resync_answer_bytes, stored_membership_bytes, vote_bytes, vote_response_bytes,
    witness_bytes,
};
use bytes::Bytes;

/// Decodes the bytes and encodes the value again. Returns `None` if they are invalid.
pub type Reread = fn(Bytes) -> Option<Bytes>;

/// Every round trip, with the name of its format.
pub const REREAD: [(&str, Reread); 13] = [
    ("message", message),
    ("append response", append_answer),
    ("heartbeat responses", heartbeat_answers),
    ("what has arrived", arrived),
    ("resync response", resync_answer),
    ("state hashes", witness),
    ("vote response", vote_answer),
    ("refusal", astray),
    ("log entry", entry),
    ("vote", vote),
    ("log id", log_id),
    ("membership", membership),
    ("created", created),
];

fn message(bytes: Bytes) -> Option<Bytes> {
    let (envelope, message) = read_message(bytes).ok()?;
    Some(message_bytes(&envelope, &message))
}

fn append_answer(bytes: Bytes) -> Option<Bytes> {
    Some(append_result_bytes(&read_append_result(bytes).ok()?))
}

fn heartbeat_answers(bytes: Bytes) -> Option<Bytes> {
    Some(heartbeat_answers_bytes(&read_heartbeat_answers(bytes).ok()?))
}

fn arrived(bytes: Bytes) -> Option<Bytes> {
    read_arrived(bytes).ok().map(arrived_bytes)
}

fn resync_answer(bytes: Bytes) -> Option<Bytes> {
    Some(resync_answer_bytes(&read_resync_answer(bytes).ok()?))
}

fn witness(bytes: Bytes) -> Option<Bytes> {
    Some(witness_bytes(&read_witness(bytes).ok()?))
}

fn vote_answer(bytes: Bytes) -> Option<Bytes> {
    Some(vote_response_bytes(&read_vote_response(bytes).ok()?))
}

fn astray(bytes: Bytes) -> Option<Bytes> {
    read_astray(bytes).ok().map(astray_bytes)
}

fn entry(bytes: Bytes) -> Option<Bytes> {
    Some(payload_bytes(&read_entry(1, 1, bytes).ok()?))
}

fn vote(bytes: Bytes) -> Option<Bytes> {
    Some(vote_bytes(&read_vote(bytes).ok()?))
}

fn log_id(bytes: Bytes) -> Option<Bytes> {
    read_log_id(bytes).ok().map(log_id_bytes)
}

fn membership(bytes: Bytes) -> Option<Bytes> {
    Some(stored_membership_bytes(&read_stored_membership(bytes).ok()?))
}

fn created(bytes: Bytes) -> Option<Bytes> {
    let StoredCreated { cluster, descriptor, origin, reinitialised_at } =
        read_created(bytes).ok()?;
    Some(created_bytes(cluster, &descriptor, origin.as_ref(), reinitialised_at))
}
