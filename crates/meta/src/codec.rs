//! The binary encodings of log entries, votes, log ids and Raft messages.
//!
//! All integers are fixed-size and little-endian; `docs/formats/raft.md` has the layouts. The
//! proposer encodes an entry's payload once, and the WAL and the network carry those bytes
//! unchanged.

pub(crate) mod reread;

use crate::identity::boots::Boot;
use crate::raft::{
    AppendEntriesRequest, Entry, EntryPayload, LogId, Membership, Operation, PeerNode, RaftEntry,
    StoredMembership, StreamAppendError, StreamAppendResult, TransferLeaderRequest, Types, Vote,
    VoteRequest, VoteResponse, log_id, peer_node,
};
use ashlar_types::{ClusterId, RangeDescriptor, RangeId, decode, encode};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::{BTreeMap, BTreeSet};

/// The version of a payload in the log, and of a vote and a log id in the WAL.
pub(crate) const STORED_VERSION: u8 = 1;
/// The version of a Raft message.
pub(crate) const MESSAGE_VERSION: u8 = 1;

/// A decoding error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}: {detail}")]
pub(crate) struct BadBytes {
    what: &'static str,
    detail: String,
}

fn bad(what: &'static str, detail: impl Into<String>) -> BadBytes {
    BadBytes { what, detail: detail.into() }
}

impl From<BadBytes> for std::io::Error {
    fn from(error: BadBytes) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// A cursor over encoded fields. `what` names the structure in errors.
struct Fields {
    what: &'static str,
    bytes: Bytes,
}

impl Fields {
    fn new(what: &'static str, bytes: Bytes) -> Self {
        Self { what, bytes }
    }

    fn need(&self, count: usize) -> Result<(), BadBytes> {
        let short =
            || bad(self.what, format!("{} bytes where {count} are needed", self.bytes.len()));
        (self.bytes.len() >= count).then_some(()).ok_or_else(short)
    }

    fn u8(&mut self) -> Result<u8, BadBytes> {
        self.need(1)?;
        Ok(self.bytes.get_u8())
    }

    fn u32(&mut self) -> Result<u32, BadBytes> {
        self.need(4)?;
        Ok(self.bytes.get_u32_le())
    }

    fn u64(&mut self) -> Result<u64, BadBytes> {
        self.need(8)?;
        Ok(self.bytes.get_u64_le())
    }

    fn u128(&mut self) -> Result<u128, BadBytes> {
        self.need(16)?;
        Ok(self.bytes.get_u128_le())
    }

    fn flag(&mut self) -> Result<bool, BadBytes> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(bad(self.what, format!("{other} where 0 or 1 was expected"))),
        }
    }

    fn slice(&mut self) -> Result<Bytes, BadBytes> {
        let length = usize::try_from(self.u32()?)
            .map_err(|_| bad(self.what, "length exceeds the address space"))?;
        self.need(length)?;
        Ok(self.bytes.split_to(length))
    }

    fn version(&mut self, known: u8) -> Result<(), BadBytes> {
        let found = self.u8()?;
        let newer = || {
            bad(
                self.what,
                format!(
                    "unsupported format {found} (expected {known}): run the same ashlar release on all nodes"
                ),
            )
        };
        (found == known).then_some(()).ok_or_else(newer)
    }

    fn end(self) -> Result<(), BadBytes> {
        let rest = || bad(self.what, format!("{} trailing bytes", self.bytes.len()));
        self.bytes.is_empty().then_some(()).ok_or_else(rest)
    }

    fn log_id(&mut self) -> Result<LogId, BadBytes> {
        Ok(log_id(self.u64()?, self.u64()?))
    }

    fn optional_log_id(&mut self) -> Result<Option<LogId>, BadBytes> {
        if self.flag()? { self.log_id().map(Some) } else { Ok(None) }
    }

    fn boot(&mut self) -> Result<Boot, BadBytes> {
        Ok(Boot { incarnation: self.u64()?, nonce: self.u64()? })
    }

    fn vote(&mut self) -> Result<Vote, BadBytes> {
        let (term, node) = (self.u64()?, self.u64()?);
        Ok(if self.flag()? { Vote::new_committed(term, node) } else { Vote::new(term, node) })
    }
}

fn put_log_id(to: &mut BytesMut, id: LogId) {
    to.put_u64_le(id.leader_id.term);
    to.put_u64_le(id.index);
}

fn put_optional_log_id(to: &mut BytesMut, id: Option<LogId>) {
    to.put_u8(u8::from(id.is_some()));
    if let Some(id) = id {
        put_log_id(to, id);
    }
}

fn put_vote(to: &mut BytesMut, vote: &Vote) {
    to.put_u64_le(vote.leader_id.term);
    to.put_u64_le(vote.leader_id.voted_for);
    to.put_u8(u8::from(vote.committed));
}

fn put_boot(to: &mut BytesMut, boot: Boot) {
    to.put_u64_le(boot.incarnation);
    to.put_u64_le(boot.nonce);
}

fn put_count(to: &mut BytesMut, count: usize) {
    to.put_u32_le(
        u32::try_from(count).expect("bounded by the batch limits, far below four thousand million"),
    );
}

/// Encodes a vote for the WAL.
pub(crate) fn vote_bytes(vote: &Vote) -> Bytes {
    let mut to = BytesMut::with_capacity(18);
    to.put_u8(STORED_VERSION);
    put_vote(&mut to, vote);
    to.freeze()
}

/// The inverse of [`vote_bytes`].
pub(crate) fn read_vote(bytes: Bytes) -> Result<Vote, BadBytes> {
    let mut fields = Fields::new("vote", bytes);
    fields.version(STORED_VERSION)?;
    let vote = fields.vote()?;
    fields.end().map(|()| vote)
}

/// Encodes a log id for the WAL and the key-value store.
pub(crate) fn log_id_bytes(id: LogId) -> Bytes {
    let mut to = BytesMut::with_capacity(17);
    to.put_u8(STORED_VERSION);
    put_log_id(&mut to, id);
    to.freeze()
}

/// The inverse of [`log_id_bytes`].
pub(crate) fn read_log_id(bytes: Bytes) -> Result<LogId, BadBytes> {
    let mut fields = Fields::new("log id", bytes);
    fields.version(STORED_VERSION)?;
    let id = fields.log_id()?;
    fields.end().map(|()| id)
}

const KIND_BLANK: u8 = 0;
const KIND_BATCH: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;

/// The payload of an entry that carries a batch: version, kind, then the batch under its own version.
pub(crate) fn batch_operation(batch: &[u8]) -> Operation {
    let mut to = BytesMut::with_capacity(2 + batch.len());
    to.put_slice(&[STORED_VERSION, KIND_BATCH]);
    to.put_slice(batch);
    Operation(to.freeze())
}

/// The batch inside an operation.
pub(crate) fn batch_of(operation: &Operation) -> Bytes {
    operation.0.slice(2.min(operation.0.len())..)
}

/// Encodes an entry's payload, for both the WAL and the network.
pub(crate) fn payload_bytes(entry: &Entry) -> Bytes {
    match &entry.payload {
        EntryPayload::Blank => Bytes::from_static(&[STORED_VERSION, KIND_BLANK]),
        EntryPayload::Normal(operation) => operation.0.clone(),
        EntryPayload::Membership(membership) => {
            let mut to = BytesMut::new();
            to.put_slice(&[STORED_VERSION, KIND_MEMBERSHIP]);
            put_membership(&mut to, membership);
            to.freeze()
        }
    }
}

/// Decodes an entry from its payload.
pub(crate) fn read_entry(term: u64, index: u64, bytes: Bytes) -> Result<Entry, BadBytes> {
    let mut fields = Fields::new("log entry", bytes.clone());
    fields.version(STORED_VERSION)?;
    let payload = match fields.u8()? {
        KIND_BLANK => fields.end().map(|()| EntryPayload::Blank)?,
        KIND_BATCH => EntryPayload::Normal(Operation(bytes)),
        KIND_MEMBERSHIP => {
            let membership = membership(&mut fields)?;
            fields.end().map(|()| EntryPayload::Membership(membership))?
        }
        other => {
            return Err(bad("log entry", format!("unknown kind {other}: upgrade this binary")));
        }
    };
    Ok(Entry::new(log_id(term, index), payload))
}

fn put_membership(to: &mut BytesMut, membership: &Membership) {
    put_count(to, membership.get_joint_config().len());
    for config in membership.get_joint_config() {
        put_count(to, config.len());
        config.iter().for_each(|&node| to.put_u64_le(node));
    }
    let nodes: Vec<u64> = membership.nodes().map(|(&node, _)| node).collect();
    put_count(to, nodes.len());
    nodes.into_iter().for_each(|node| to.put_u64_le(node));
}

fn membership(fields: &mut Fields) -> Result<Membership, BadBytes> {
    let mut configs = Vec::new();
    for _ in 0..fields.u32()? {
        let count = fields.u32()?;
        let config: Result<BTreeSet<u64>, BadBytes> = (0..count).map(|_| fields.u64()).collect();
        configs.push(config?);
    }
    let count = fields.u32()?;
    let nodes: Result<BTreeMap<u64, PeerNode>, BadBytes> =
        (0..count).map(|_| Ok((fields.u64()?, peer_node()))).collect();
    let (nodes, empty) = (nodes?, configs.is_empty());
    if empty && nodes.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(configs, nodes).map_err(|error| bad("membership", error.to_string()))
}

/// Encodes a membership with its log id, for the key-value store and snapshots.
pub(crate) fn stored_membership_bytes(stored: &StoredMembership) -> Bytes {
    let mut to = BytesMut::new();
    to.put_u8(STORED_VERSION);
    put_optional_log_id(&mut to, *stored.log_id());
    put_membership(&mut to, stored.membership());
    to.freeze()
}

/// The inverse of [`stored_membership_bytes`].
pub(crate) fn read_stored_membership(bytes: Bytes) -> Result<StoredMembership, BadBytes> {
    let mut fields = Fields::new("membership", bytes);
    fields.version(STORED_VERSION)?;
    let id = fields.optional_log_id()?;
    let membership = membership(&mut fields)?;
    fields.end().map(|()| StoredMembership::new(id, membership))
}

/// Marks a `Created` record that has its own version byte. In version 1 this position holds the
/// descriptor's version, which is never 0.
const OWN_VERSION_FOLLOWS: u8 = 0;
/// The `Created` version for a range created by a split.
const CREATED_VERSION: u8 = 2;
/// The `Created` version for a reinitialised replica.
const CREATED_REINITIALISED_VERSION: u8 = 3;

/// Encodes a `Created` record in the oldest version that can hold it, so that older releases can
/// read it where possible.
pub(crate) fn created_bytes(
    cluster: ClusterId,
    descriptor: &RangeDescriptor,
    origin: Option<&Origin>,
    reinitialised_at: Option<u64>,
) -> Bytes {
    let mut to = BytesMut::new();
    to.put_u128_le(cluster.0);
    if let Some(index) = reinitialised_at {
        let has_origin = u8::from(origin.is_some());
        to.put_slice(&[OWN_VERSION_FOLLOWS, CREATED_REINITIALISED_VERSION, has_origin]);
        to.put_u64_le(index);
    }
    if let Some(Origin { parent, split, membership, inherited }) = origin {
        if reinitialised_at.is_none() {
            to.put_slice(&[OWN_VERSION_FOLLOWS, CREATED_VERSION]);
        }
        to.put_u8(u8::from(*inherited));
        to.put_u64_le(parent.0);
        put_log_id(&mut to, *split);
        let membership = stored_membership_bytes(membership);
        put_count(&mut to, membership.len());
        to.put_slice(&membership);
    }
    to.put_slice(&encode(descriptor));
    to.freeze()
}

/// The inverse of [`created_bytes`].
pub(crate) fn read_created(bytes: Bytes) -> Result<StoredCreated, BadBytes> {
    let what = "replica creation record";
    let mut fields = Fields::new(what, bytes);
    let cluster = ClusterId(fields.u128()?);
    let (mut has_origin, mut reinitialised_at) = (false, None);
    if fields.bytes.first() == Some(&OWN_VERSION_FOLLOWS) {
        fields.u8()?;
        has_origin = true;
        if fields.bytes.first() == Some(&CREATED_REINITIALISED_VERSION) {
            fields.u8()?;
            has_origin = fields.flag()?;
            reinitialised_at = Some(fields.u64()?);
        } else {
            fields.version(CREATED_VERSION)?;
        }
    }
    let origin = has_origin.then(|| read_origin(&mut fields)).transpose()?;
    let descriptor = decode(&fields.bytes).map_err(|error| bad(what, error.to_string()))?;
    Ok(StoredCreated { cluster, descriptor, origin, reinitialised_at })
}

/// The split that created a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The range that was split.
    pub(crate) parent: RangeId,
    /// The parent's split entry. The child's log continues from its index.
    pub(crate) split: LogId,
    /// The parent's members at the split, which the child starts with.
    pub(crate) membership: StoredMembership,
    /// Whether the replica started with its parent's state. A resynced one started empty, but must
    /// still wait for the parent before opening.
    pub(crate) inherited: bool,
}

/// The fields of a `Created` record.
pub(crate) struct StoredCreated {
    pub(crate) cluster: ClusterId,
    pub(crate) descriptor: RangeDescriptor,
    pub(crate) origin: Option<Origin>,
    pub(crate) reinitialised_at: Option<u64>,
}

fn read_origin(fields: &mut Fields) -> Result<Origin, BadBytes> {
    let inherited = fields.flag()?;
    let (parent, split) = (RangeId(fields.u64()?), fields.log_id()?);
    let membership = read_stored_membership(fields.slice()?)?;
    Ok(Origin { parent, split, membership, inherited })
}

/// The sender and addressee of a message, checked so that misdirected messages are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Envelope {
    /// The cluster of the sender.
    pub(crate) cluster: ClusterId,
    /// The sender.
    pub(crate) from: u64,
    /// The sender's boot.
    pub(crate) boot: Boot,
    /// The addressee.
    pub(crate) to: u64,
    /// The addressee's expected boot. Any other boot refuses the message.
    pub(crate) to_boot: Boot,
}

fn sealed(envelope: &Envelope, capacity: usize) -> BytesMut {
    let mut to = BytesMut::with_capacity(65 + capacity);
    to.put_u8(MESSAGE_VERSION);
    to.put_u128_le(envelope.cluster.0);
    to.put_u64_le(envelope.from);
    put_boot(&mut to, envelope.boot);
    to.put_u64_le(envelope.to);
    put_boot(&mut to, envelope.to_boot);
    to
}

/// The machine-readable reason for refusing an envelope.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Astray {
    /// The sender is stale. The addressee knows this boot of it.
    Sender(Boot),
    /// The message names the wrong boot of the addressee. This is the current one.
    Addressee(Boot),
    /// The sender's cluster or restore generation differs. These are the addressee's.
    RestoreGeneration(ClusterId, u128),
}

/// The details of a refusal.
pub(crate) fn astray_bytes(astray: Astray) -> Bytes {
    let mut to = BytesMut::with_capacity(34);
    to.put_u8(MESSAGE_VERSION);
    match astray {
        Astray::Sender(boot) => {
            to.put_u8(1);
            put_boot(&mut to, boot);
        }
        Astray::Addressee(boot) => {
            to.put_u8(2);
            put_boot(&mut to, boot);
        }
        Astray::RestoreGeneration(cluster, number) => {
            to.put_u8(3);
            to.put_u128_le(cluster.0);
            to.put_u128_le(number);
        }
    }
    to.freeze()
}

/// The inverse of [`astray_bytes`].
pub(crate) fn read_astray(bytes: Bytes) -> Result<Astray, BadBytes> {
    let mut fields = Fields::new("refusal", bytes);
    fields.version(MESSAGE_VERSION)?;
    let astray = match fields.u8()? {
        1 => Astray::Sender(fields.boot()?),
        2 => Astray::Addressee(fields.boot()?),
        3 => Astray::RestoreGeneration(ClusterId(fields.u128()?), fields.u128()?),
        other => return Err(bad("refusal", format!("unknown kind {other}"))),
    };
    fields.end().map(|()| astray)
}

/// A request from one node to another.
#[derive(Debug, Clone)]
pub(crate) enum Message {
    /// Entries, or a heartbeat.
    Append(AppendEntriesRequest<Types>),
    /// A vote, or (`pre`) whether it would be granted. `is_transfer` is sent in place of the request's authorizing leader.
    Vote { pre: bool, is_transfer: bool, request: VoteRequest<Types> },
    /// A leadership transfer: the target should campaign now.
    Transfer(TransferLeaderRequest<Types>),
    /// The header of a snapshot of `length` bytes that covers the log up to `last`.
    Snapshot { vote: Vote, last: Option<LogId>, membership: StoredMembership, length: u64 },
    /// Remove the sender's damaged replica, or (`emptied`) add its empty one.
    Resync { emptied: bool },
    /// A request for the state hashes at these indexes.
    Hashes(Vec<u64>),
    /// Heartbeats of several groups.
    Heartbeats(Vec<Heartbeat>),
    /// The sender's raised incarnation, which its next boot must exceed.
    Incarnation(u64),
}

/// The heartbeat of one group: an append without entries.
#[derive(Debug, Clone)]
pub(crate) struct Heartbeat {
    pub(crate) range: RangeId,
    pub(crate) append: AppendEntriesRequest<Types>,
}

/// The response to a resync request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ResyncAnswer {
    /// Ask the leader.
    NotLeader(Option<u64>),
    /// Not done yet, for this reason. Retry.
    NotYet(String),
    /// The sender's removal is committed under `vote`, at or before index `confirmed`.
    Removed { vote: Vote, confirmed: u64 },
    /// The sender is a voter.
    Voter,
    /// The sender is not a member, and is not assigned the range.
    Outside,
}

const ASK_APPEND: u8 = 1;
const ASK_VOTE: u8 = 2;
const ASK_TRANSFER: u8 = 3;
const ASK_SNAPSHOT: u8 = 4;
const ASK_RESYNC: u8 = 5;
const ASK_HASHES: u8 = 6;
const ASK_HEARTBEATS: u8 = 7;
const ASK_INCARNATION: u8 = 8;

/// The body of a message.
pub(crate) fn message_bytes(envelope: &Envelope, message: &Message) -> Bytes {
    match message {
        Message::Append(request) => append_bytes(envelope, request),
        Message::Vote { pre, is_transfer, request } => {
            let mut to = sealed(envelope, 48);
            to.put_u8(ASK_VOTE);
            to.put_u8(u8::from(*pre));
            put_vote(&mut to, &request.vote);
            put_optional_log_id(&mut to, request.last_log_id);
            to.put_u8(u8::from(*is_transfer));
            to.freeze()
        }
        Message::Transfer(request) => {
            let mut to = sealed(envelope, 48);
            to.put_u8(ASK_TRANSFER);
            put_vote(&mut to, request.from_leader());
            to.put_u64_le(*request.to_node_id());
            put_optional_log_id(&mut to, request.last_log_id().copied());
            to.freeze()
        }
        Message::Snapshot { vote, last, membership, length } => {
            let membership = stored_membership_bytes(membership);
            let mut to = sealed(envelope, 64 + membership.len());
            to.put_u8(ASK_SNAPSHOT);
            put_vote(&mut to, vote);
            put_optional_log_id(&mut to, *last);
            put_count(&mut to, membership.len());
            to.put_slice(&membership);
            to.put_u64_le(*length);
            to.freeze()
        }
        Message::Resync { emptied } => {
            let mut to = sealed(envelope, 2);
            to.put_slice(&[ASK_RESYNC, u8::from(*emptied)]);
            to.freeze()
        }
        Message::Hashes(indices) => {
            let mut to = sealed(envelope, 5 + 8 * indices.len());
            to.put_u8(ASK_HASHES);
            put_count(&mut to, indices.len());
            indices.iter().for_each(|index| to.put_u64_le(*index));
            to.freeze()
        }
        Message::Heartbeats(beats) => {
            let mut to = sealed(envelope, 5 + HEARTBEAT_BYTES_MAX * beats.len());
            to.put_u8(ASK_HEARTBEATS);
            put_count(&mut to, beats.len());
            for Heartbeat { range, append } in beats {
                to.put_u64_le(range.0);
                put_vote(&mut to, &append.vote);
                put_optional_log_id(&mut to, append.prev_log_id);
                put_optional_log_id(&mut to, append.leader_commit);
            }
            to.freeze()
        }
        Message::Incarnation(reached) => {
            let mut to = sealed(envelope, 9);
            to.put_u8(ASK_INCARNATION);
            to.put_u64_le(*reached);
            to.freeze()
        }
    }
}

/// A range id, a vote and two log ids. A frame holds about 250,000 of these.
const HEARTBEAT_BYTES_MAX: usize = 8 + 3 * 17;

fn append_bytes(envelope: &Envelope, request: &AppendEntriesRequest<Types>) -> Bytes {
    let payloads: Vec<Bytes> = request.entries.iter().map(payload_bytes).collect();
    let capacity: usize = payloads.iter().map(|payload| payload.len() + 20).sum();
    let mut to = sealed(envelope, 64 + capacity);
    to.put_u8(ASK_APPEND);
    put_vote(&mut to, &request.vote);
    put_optional_log_id(&mut to, request.prev_log_id);
    put_optional_log_id(&mut to, request.leader_commit);
    put_count(&mut to, payloads.len());
    for (entry, payload) in request.entries.iter().zip(payloads) {
        put_log_id(&mut to, entry.log_id);
        put_count(&mut to, payload.len());
        to.put_slice(&payload);
    }
    to.freeze()
}

/// The inverse of [`message_bytes`]; payloads share the body's memory.
pub(crate) fn read_message(body: Bytes) -> Result<(Envelope, Message), BadBytes> {
    let mut fields = Fields::new("Raft message", body);
    fields.version(MESSAGE_VERSION)?;
    let cluster = ClusterId(fields.u128()?);
    let (from, boot, to, to_boot) = (fields.u64()?, fields.boot()?, fields.u64()?, fields.boot()?);
    let message = match fields.u8()? {
        ASK_APPEND => Message::Append(append(&mut fields)?),
        ASK_VOTE => vote_request(&mut fields)?,
        ASK_TRANSFER => {
            let (vote, node) = (fields.vote()?, fields.u64()?);
            Message::Transfer(TransferLeaderRequest::new(vote, node, fields.optional_log_id()?))
        }
        ASK_SNAPSHOT => Message::Snapshot {
            vote: fields.vote()?,
            last: fields.optional_log_id()?,
            membership: read_stored_membership(fields.slice()?)?,
            length: fields.u64()?,
        },
        ASK_RESYNC => Message::Resync { emptied: fields.flag()? },
        ASK_HASHES => {
            let count = fields.u32()?;
            Message::Hashes((0..count).map(|_| fields.u64()).collect::<Result<_, _>>()?)
        }
        ASK_HEARTBEATS => {
            let count = fields.u32()?;
            let beats: Result<_, BadBytes> = (0..count).map(|_| heartbeat(&mut fields)).collect();
            Message::Heartbeats(beats?)
        }
        ASK_INCARNATION => Message::Incarnation(fields.u64()?),
        other => return Err(bad("Raft message", format!("unknown kind {other}"))),
    };
    fields.end()?;
    Ok((Envelope { cluster, from, boot, to, to_boot }, message))
}

fn append(fields: &mut Fields) -> Result<AppendEntriesRequest<Types>, BadBytes> {
    let vote = fields.vote()?;
    let (prev_log_id, leader_commit) = (fields.optional_log_id()?, fields.optional_log_id()?);
    let count = fields.u32()?;
    let entries: Result<Vec<Entry>, BadBytes> = (0..count)
        .map(|_| {
            let (term, index) = (fields.u64()?, fields.u64()?);
            read_entry(term, index, fields.slice()?)
        })
        .collect();
    Ok(AppendEntriesRequest { vote, prev_log_id, entries: entries?, leader_commit })
}

fn heartbeat(fields: &mut Fields) -> Result<Heartbeat, BadBytes> {
    let (range, vote) = (RangeId(fields.u64()?), fields.vote()?);
    let (prev_log_id, leader_commit) = (fields.optional_log_id()?, fields.optional_log_id()?);
    let append = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit };
    Ok(Heartbeat { range, append })
}

fn vote_request(fields: &mut Fields) -> Result<Message, BadBytes> {
    let (pre, vote, last) = (fields.flag()?, fields.vote()?, fields.optional_log_id()?);
    let request = VoteRequest::new(vote, last);
    let is_transfer = fields.flag()?;
    Ok(Message::Vote { pre, is_transfer, request })
}

/// The answer to one append of a stream.
pub(crate) fn append_result_bytes(result: &StreamAppendResult<Types>) -> Bytes {
    let mut to = BytesMut::with_capacity(20);
    to.put_u8(MESSAGE_VERSION);
    put_append_result(&mut to, result);
    to.freeze()
}

/// The inverse of [`append_result_bytes`].
pub(crate) fn read_append_result(body: Bytes) -> Result<StreamAppendResult<Types>, BadBytes> {
    let mut fields = Fields::new("append response", body);
    fields.version(MESSAGE_VERSION)?;
    let result = append_result(&mut fields)?;
    fields.end().map(|()| result)
}

fn put_append_result(to: &mut BytesMut, result: &StreamAppendResult<Types>) {
    match result {
        Ok(matching) => {
            to.put_u8(0);
            put_optional_log_id(to, *matching);
        }
        Err(StreamAppendError::Conflict(at)) => {
            to.put_u8(1);
            put_log_id(to, *at);
        }
        Err(StreamAppendError::HigherVote(vote)) => {
            to.put_u8(2);
            put_vote(to, vote);
        }
    }
}

fn append_result(fields: &mut Fields) -> Result<StreamAppendResult<Types>, BadBytes> {
    match fields.u8()? {
        0 => Ok(Ok(fields.optional_log_id()?)),
        1 => Ok(Err(StreamAppendError::Conflict(fields.log_id()?))),
        2 => Ok(Err(StreamAppendError::HigherVote(fields.vote()?))),
        other => Err(bad(fields.what, format!("unknown kind {other}"))),
    }
}

/// A heartbeat's position in its message, and its result.
pub(crate) type HeartbeatAnswer = (u32, StreamAppendResult<Types>);

/// Encodes the results that are ready for one message of heartbeats.
pub(crate) fn heartbeat_answers_bytes(answers: &[HeartbeatAnswer]) -> Bytes {
    let mut to = BytesMut::with_capacity(5 + 23 * answers.len());
    to.put_u8(MESSAGE_VERSION);
    put_count(&mut to, answers.len());
    for (place, result) in answers {
        to.put_u32_le(*place);
        put_append_result(&mut to, result);
    }
    to.freeze()
}

/// The inverse of [`heartbeat_answers_bytes`].
pub(crate) fn read_heartbeat_answers(body: Bytes) -> Result<Vec<HeartbeatAnswer>, BadBytes> {
    let mut fields = Fields::new("heartbeat responses", body);
    fields.version(MESSAGE_VERSION)?;
    let count = fields.u32()?;
    let answers: Result<Vec<_>, BadBytes> =
        (0..count).map(|_| Ok((fields.u32()?, append_result(&mut fields)?))).collect();
    let answers = answers?;
    fields.end().map(|()| answers)
}

/// How many bytes of a snapshot have arrived.
pub(crate) fn arrived_bytes(at: u64) -> Bytes {
    let mut to = BytesMut::with_capacity(9);
    to.put_u8(MESSAGE_VERSION);
    to.put_u64_le(at);
    to.freeze()
}

/// The inverse of [`arrived_bytes`].
pub(crate) fn read_arrived(body: Bytes) -> Result<u64, BadBytes> {
    let mut fields = Fields::new("snapshot progress", body);
    fields.version(MESSAGE_VERSION)?;
    let at = fields.u64()?;
    fields.end().map(|()| at)
}

/// Encodes the response to a resync request.
pub(crate) fn resync_answer_bytes(answer: &ResyncAnswer) -> Bytes {
    let mut to = BytesMut::with_capacity(32);
    to.put_u8(MESSAGE_VERSION);
    match answer {
        ResyncAnswer::NotLeader(leader) => {
            to.put_u8(0);
            to.put_u64_le(leader.unwrap_or(0));
        }
        ResyncAnswer::NotYet(why) => {
            to.put_u8(1);
            put_count(&mut to, why.len());
            to.put_slice(why.as_bytes());
        }
        ResyncAnswer::Removed { vote, confirmed } => {
            to.put_u8(4);
            put_vote(&mut to, vote);
            to.put_u64_le(*confirmed);
        }
        ResyncAnswer::Voter => to.put_u8(3),
        ResyncAnswer::Outside => to.put_u8(5),
    }
    to.freeze()
}

/// The inverse of [`resync_answer_bytes`].
pub(crate) fn read_resync_answer(body: Bytes) -> Result<ResyncAnswer, BadBytes> {
    let mut fields = Fields::new("resync response", body);
    fields.version(MESSAGE_VERSION)?;
    let answer = match fields.u8()? {
        0 => ResyncAnswer::NotLeader(Some(fields.u64()?).filter(|&leader| leader != 0)),
        1 => ResyncAnswer::NotYet(String::from_utf8_lossy(&fields.slice()?).into_owned()),
        // An older peer sends no index, so assume that any entry may predate the removal.
        2 => ResyncAnswer::Removed { vote: fields.vote()?, confirmed: u64::MAX },
        4 => ResyncAnswer::Removed { vote: fields.vote()?, confirmed: fields.u64()? },
        3 => ResyncAnswer::Voter,
        5 => ResyncAnswer::Outside,
        other => return Err(bad("resync response", format!("unknown kind {other}"))),
    };
    fields.end().map(|()| answer)
}

/// A log index and the state hash after it.
pub(crate) type Mark = (u64, u128);

/// A replica's response to a request for state hashes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Witness {
    /// The requested hashes that it still remembers.
    pub(crate) marks: Vec<Mark>,
    /// Its state was copied from another replica and has not been confirmed by all voters.
    pub(crate) is_copy: bool,
}

/// Encodes a response with state hashes.
pub(crate) fn witness_bytes(witness: &Witness) -> Bytes {
    let Witness { marks, is_copy } = witness;
    let mut to = BytesMut::with_capacity(6 + 24 * marks.len());
    to.put_u8(MESSAGE_VERSION);
    to.put_u8(u8::from(*is_copy));
    put_count(&mut to, marks.len());
    for (index, hash) in marks {
        to.put_u64_le(*index);
        to.put_u128_le(*hash);
    }
    to.freeze()
}

/// The inverse of [`witness_bytes`].
pub(crate) fn read_witness(body: Bytes) -> Result<Witness, BadBytes> {
    let mut fields = Fields::new("state hashes", body);
    fields.version(MESSAGE_VERSION)?;
    let is_copy = fields.flag()?;
    let count = fields.u32()?;
    let marks: Result<_, BadBytes> =
        (0..count).map(|_| Ok((fields.u64()?, fields.u128()?))).collect();
    fields.end()?;
    Ok(Witness { marks: marks?, is_copy })
}

/// The answer to a vote.
pub(crate) fn vote_response_bytes(response: &VoteResponse<Types>) -> Bytes {
    let mut to = BytesMut::with_capacity(36);
    to.put_u8(MESSAGE_VERSION);
    put_vote(&mut to, &response.vote);
    to.put_u8(u8::from(response.vote_granted));
    put_optional_log_id(&mut to, response.last_log_id);
    to.freeze()
}

/// The inverse of [`vote_response_bytes`].
pub(crate) fn read_vote_response(body: Bytes) -> Result<VoteResponse<Types>, BadBytes> {
    let mut fields = Fields::new("vote response", body);
    fields.version(MESSAGE_VERSION)?;
    let (vote, granted) = (fields.vote()?, fields.flag()?);
    let last = fields.optional_log_id()?;
    fields.end().map(|()| VoteResponse::new(vote, last, granted))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::tests::only_voter;
    use ashlar_wal::GroupHealth;

    fn members() -> Membership {
        let voters = BTreeSet::from([1, 2, 3]);
        let nodes: BTreeMap<u64, PeerNode> = [1, 2, 3, 9].map(|node| (node, peer_node())).into();
        Membership::new(vec![voters], nodes).expect("a voter is a node")
    }

    #[test]
    fn stored_bytes_of_format_1() {
        assert_eq!(
            vote_bytes(&Vote::new_committed(7, 3)).as_ref(),
            [1, 7, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 1]
        );
        assert_eq!(
            log_id_bytes(log_id(7, 258)).as_ref(),
            [1, 7, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0]
        );
        let voters = BTreeSet::from([5]);
        let one = Membership::new(vec![voters], BTreeMap::from([(5, peer_node())]));
        let entry = Entry::new(log_id(1, 0), EntryPayload::Membership(one.expect("valid")));
        assert_eq!(
            payload_bytes(&entry).as_ref(),
            [
                1, 2, 1, 0, 0, 0, 1, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 5, 0, 0, 0, 0, 0,
                0, 0
            ]
        );
        assert_eq!(payload_bytes(&Entry::new(log_id(1, 0), EntryPayload::Blank)).as_ref(), [1, 0]);
        assert_eq!(batch_operation(b"xy").0.as_ref(), [1, 1, b'x', b'y']);
    }

    #[test]
    fn entries_read_back() {
        for payload in [
            EntryPayload::Blank,
            EntryPayload::Normal(batch_operation(b"batch")),
            EntryPayload::Membership(members()),
        ] {
            let entry = Entry::new(log_id(4, 9), payload);
            assert_eq!(read_entry(4, 9, payload_bytes(&entry)), Ok(entry));
        }
        assert!(read_entry(4, 9, Bytes::from_static(&[1, 7])).is_err());
        assert!(read_entry(4, 9, Bytes::from_static(&[2, 0])).is_err());
        assert!(read_entry(4, 9, Bytes::new()).is_err());
    }

    #[test]
    fn an_append_reads_back_and_any_shorter_body_is_refused() {
        let boot = |incarnation| Boot { incarnation, nonce: 7 };
        let envelope =
            Envelope { cluster: ClusterId(5), from: 1, boot: boot(4), to: 2, to_boot: boot(1) };
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(4, 1),
            prev_log_id: Some(log_id(3, 8)),
            entries: vec![Entry::new(log_id(4, 9), EntryPayload::Normal(batch_operation(b"op")))],
            leader_commit: None,
        };
        let body = message_bytes(&envelope, &Message::Append(request.clone()));
        let (found, message) = read_message(body.clone()).expect("well formed");
        assert_eq!(found, envelope);
        let Message::Append(read) = message else { panic!("another kind") };
        assert_eq!(
            (read.vote, read.prev_log_id, read.entries),
            (request.vote, request.prev_log_id, request.entries)
        );
        for length in 0..body.len() {
            assert!(read_message(body.slice(..length)).is_err(), "{length}");
        }
    }

    const BOOT: Boot = Boot { incarnation: 4, nonce: 7 };
    const ENVELOPE: Envelope =
        Envelope { cluster: ClusterId(5), from: 2, boot: BOOT, to: 1, to_boot: BOOT };
    const ENVELOPE_BYTES: usize = 65;

    /// An append of term 4 with the entry at index 1.
    fn append_with(leader_commit: Option<LogId>) -> AppendEntriesRequest<Types> {
        AppendEntriesRequest {
            vote: Vote::new_committed(4, 2),
            prev_log_id: Some(log_id(0, 0)),
            entries: vec![Entry::new(log_id(4, 1), EntryPayload::Blank)],
            leader_commit,
        }
    }

    /// A deposed and re-elected leader of a release up to ff765750 can send one with an overwritten entry.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r6_a_commit_position_of_a_later_term_commits_nothing() {
        let committed_after = async |request| {
            let group = only_voter(GroupHealth::TornTail, None).await;
            assert!(group.raft.append_entries(request).await.unwrap().is_ok());
            let committed = group.raft.with_raft_state(|state| state.local_committed().copied());
            let committed = committed.await.unwrap();
            assert!(group.raft.shutdown().await.is_ok());
            committed
        };
        let received = |commit_term| {
            let body = append_bytes(&ENVELOPE, &append_with(Some(log_id(commit_term, 2))));
            let Ok((_, Message::Append(request))) = read_message(body) else {
                panic!("not an append")
            };
            request
        };
        assert_eq!(committed_after(received(6)).await, None);
        assert_eq!(committed_after(received(4)).await, Some(log_id(4, 1)));
    }

    #[test]
    fn election_messages_keep_their_released_bytes() {
        let term_and_node = [5, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0];
        let last = [1, 4, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0];
        let check = |message: Message, expected: &[&[u8]]| {
            let body = message_bytes(&ENVELOPE, &message);
            assert_eq!(body[ENVELOPE_BYTES..], expected.concat());
            assert_eq!(message_bytes(&ENVELOPE, &read_message(body.clone()).unwrap().1), body);
        };
        for (pre, is_transfer) in [(false, false), (true, false), (false, true)] {
            let request = VoteRequest::new(Vote::new(5, 2), Some(log_id(4, 9)));
            check(
                Message::Vote { pre, is_transfer, request },
                &[&[2, pre.into()], &term_and_node, &[0], &last, &[is_transfer.into()]],
            );
        }
        let order = TransferLeaderRequest::new(Vote::new_committed(5, 2), 3, Some(log_id(4, 9)));
        let target = [3, 0, 0, 0, 0, 0, 0, 0];
        check(Message::Transfer(order), &[&[3], &term_and_node, &[1], &target, &last]);
    }

    #[test]
    fn heartbeats_and_their_answers_are_these_bytes_and_read_back() {
        let boot = Boot { incarnation: 4, nonce: 7 };
        let envelope = Envelope { cluster: ClusterId(5), from: 1, boot, to: 2, to_boot: boot };
        let append = AppendEntriesRequest {
            vote: Vote::new_committed(4, 1),
            prev_log_id: Some(log_id(3, 8)),
            entries: Vec::new(),
            leader_commit: None,
        };
        let beats =
            [9, 10].map(|range| Heartbeat { range: RangeId(range), append: append.clone() });
        let body = message_bytes(&envelope, &Message::Heartbeats(beats.to_vec()));
        // After the version, the cluster, and the sender and addressee with their boots.
        assert_eq!(body[65..70], [7, 2, 0, 0, 0]);
        let vote = [4, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1];
        let before = [1, 3, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0];
        let first = [&[9, 0, 0, 0, 0, 0, 0, 0], &vote[..], &before, &[0]].concat();
        assert_eq!(body[70..70 + first.len()], first);
        let (found, message) = read_message(body.clone()).expect("well formed");
        assert_eq!(found, envelope);
        let Message::Heartbeats(read) = message else { panic!("another kind") };
        assert_eq!(read.iter().map(|beat| beat.range.0).collect::<Vec<_>>(), [9, 10]);
        for Heartbeat { append: read, .. } in read {
            assert_eq!((read.vote, read.prev_log_id), (append.vote, append.prev_log_id));
            assert_eq!((read.leader_commit, read.entries), (None, Vec::new()));
        }
        assert!(read_message(body.slice(..body.len() - 1)).is_err());

        let body = message_bytes(&envelope, &Message::Incarnation(258));
        assert_eq!(body[65..], [8, 2, 1, 0, 0, 0, 0, 0, 0]);
        let read = read_message(body).expect("well formed");
        assert!(matches!(read, (found, Message::Incarnation(258)) if found == envelope));

        let answers = vec![
            (1, Ok(Some(log_id(2, 3)))),
            (0, Err(StreamAppendError::HigherVote(Vote::new(9, 1)))),
            (2, Err(StreamAppendError::Conflict(log_id(2, 3)))),
        ];
        let body = heartbeat_answers_bytes(&answers);
        assert_eq!(body[..12], [1, 3, 0, 0, 0, 1, 0, 0, 0, 0, 1, 2]);
        assert!(read_heartbeat_answers(body.slice(..body.len() - 1)).is_err());
        assert_eq!(read_heartbeat_answers(body), Ok(answers));
    }

    #[test]
    fn answers_read_back() {
        for result in [
            Ok(None),
            Ok(Some(log_id(2, 3))),
            Err(StreamAppendError::Conflict(log_id(2, 3))),
            Err(StreamAppendError::HigherVote(Vote::new(9, 1))),
        ] {
            assert_eq!(read_append_result(append_result_bytes(&result)), Ok(result));
        }
        for answer in [
            ResyncAnswer::NotLeader(None),
            ResyncAnswer::NotLeader(Some(3)),
            ResyncAnswer::NotYet("why".to_owned()),
            ResyncAnswer::Removed { vote: Vote::new_committed(2, 1), confirmed: 77 },
            ResyncAnswer::Voter,
            ResyncAnswer::Outside,
        ] {
            assert_eq!(read_resync_answer(resync_answer_bytes(&answer)), Ok(answer));
        }
        for (marks, is_copy) in [(vec![], true), (vec![(9, 1), (1024, u128::MAX)], false)] {
            let witness = Witness { marks, is_copy };
            let body = witness_bytes(&witness);
            assert_eq!(read_witness(body.clone()), Ok(witness));
            assert!(read_witness(body.slice(..body.len() - 1)).is_err());
        }
        assert_eq!(arrived_bytes(258).as_ref(), [1, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(read_arrived(arrived_bytes(258)), Ok(258));
        let boot = Boot { incarnation: 258, nonce: 3 };
        let life = Astray::RestoreGeneration(ClusterId(4), 5);
        for wrong in [Astray::Sender(boot), Astray::Addressee(boot), life] {
            assert_eq!(read_astray(astray_bytes(wrong)), Ok(wrong));
        }
        assert_eq!(
            astray_bytes(Astray::Addressee(boot)).as_ref(),
            [1, 2, 2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0]
        );
        let response = VoteResponse::new(Vote::new(2, 1), Some(log_id(1, 1)), true);
        assert_eq!(read_vote_response(vote_response_bytes(&response)), Ok(response));
        let stored = StoredMembership::new(Some(log_id(1, 1)), members());
        assert_eq!(read_stored_membership(stored_membership_bytes(&stored)), Ok(stored));
        let none = StoredMembership::default();
        assert_eq!(read_stored_membership(stored_membership_bytes(&none)), Ok(none));
    }
}
