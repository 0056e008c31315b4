//! Sends versions and tombstones to a bucket in an ashlar cluster.

use super::store::{Store, StoreError};
use super::transfer::{Error, Gone, Outcome, PARTS_AT_ONCE, Route, collect, key_of};
use crate::multipart::{self, Recovery::Resume, Step};
use ashlar_outbound::Body;
use ashlar_s3::Found;
use ashlar_s3::replica::{
    Action, MEDIA_TYPE, Message, PARAMETER, Reply, Response, SITE_PARAMETER, append_frame,
    streamed_frame, without_secrets,
};
use ashlar_types::encryption::Scheme;
use ashlar_types::lock::{LockMode, Retention};
use ashlar_types::replication::{ItemState, QueueEntry, ReplicaVersion};
use ashlar_types::{
    Attribute, AttributeChange, AttributeKind, Generation, PartSummary, STANDARD_CLASS, Span,
    decode,
};
use bytes::Bytes;
use futures::TryFutureExt as _;
use http::Method;
use http::header::CONTENT_TYPE;

/// A batch is sent once it has this size. With its last frame, it stays below the protocol's limit.
const BATCH_BYTES: usize = 768 << 10;
const READS_AT_ONCE: usize = 8;

pub(super) struct Peer<'a> {
    route: &'a Route,
    store: &'a Store,
    /// The other site runs a release that refuses ACLs and ignores governance bypasses.
    is_old_site: bool,
}

impl Store {
    /// A request of the replication protocol. `None` if the store does not know it.
    pub(super) async fn call_peer(
        &self,
        method: Method,
        bucket: &str,
        query: &[(&str, &str)],
        body: Body,
    ) -> Result<Option<Response>, StoreError> {
        let request =
            self.client.request(method, bucket, "", &[&[(PARAMETER, "")], query].concat());
        let (headers, body) = self.send(request, body).await?;
        if headers.get(CONTENT_TYPE).is_none_or(|kind| kind != MEDIA_TYPE) {
            return Ok(None);
        }
        decode(&body).map(Some).map_err(|error| StoreError::Interrupted(error.to_string()))
    }
}

impl<'a> Peer<'a> {
    /// Asks the destination whether it is upgraded, if any of `entries` needs that.
    pub(super) async fn new(
        route: &'a Route,
        store: &'a Store,
        entries: &[QueueEntry],
    ) -> Result<Self, Error> {
        let mut is_old_site = false;
        if entries.iter().any(needs_new_site) {
            let (bucket, query) = (&route.destination.bucket, [(SITE_PARAMETER, "")]);
            let response = store.call_peer(Method::GET, bucket, &query, Body::default()).await;
            let response = response.map_err(|error| Error::Link(error.to_string()))?;
            is_old_site = !matches!(response, Some(Response::SiteVersions(..)));
        }
        Ok(Self { route, store, is_old_site })
    }

    pub(super) async fn send_small(&self, entries: &[QueueEntry]) -> Vec<Outcome> {
        let mut replies = self
            .exchange(entries.iter().map(|entry| (entry, entry.has_new_content)).collect())
            .await;
        let lacks = |reply: &Result<Reply, Error>| matches!(reply, Ok(Reply::ContentNeeded));
        let lacking = entries.iter().zip(&replies).filter(|(_, reply)| lacks(reply));
        let again = self.exchange(lacking.map(|(entry, _)| (entry, true)).collect()).await;
        replies
            .iter_mut()
            .filter(|reply| lacks(reply))
            .zip(again)
            .for_each(|(old, new)| *old = new);
        self.repeat_with_bypass(entries, &mut replies).await;
        let outcomes = replies.into_iter().map(|reply| reply.and_then(done));
        outcomes
            .zip(entries)
            .map(|(sent, entry)| sent.and_then(|()| self.check_complete(entry)))
            .collect()
    }

    /// Repeats refused deletes with their governance bypass. Older releases cannot decode that, so it has its own request.
    async fn repeat_with_bypass(
        &self,
        entries: &[QueueEntry],
        replies: &mut [Result<Reply, Error>],
    ) {
        let (mut batch, mut indexes) = (Vec::new(), Vec::new());
        for (index, entry) in entries.iter().enumerate() {
            if let ItemState::Bypassed(tombstone, bypass) = entry.state
                && matches!(replies[index], Ok(Reply::Refused(_)))
            {
                let action = Action::RemoveBypassed(tombstone, bypass);
                append_frame(&mut batch, &self.message(&key_of(entry), action), &[]);
                indexes.push(index);
            }
        }
        if indexes.is_empty() {
            return;
        }
        if let Ok(all) = self.post_batch(batch, indexes.len()).await {
            indexes.into_iter().zip(all).for_each(|(index, reply)| replies[index] = Ok(reply));
        }
    }

    /// A version that was sent without its ACL or its exact retention stays queued.
    fn check_complete(&self, entry: &QueueEntry) -> Outcome {
        if self.is_old_site && needs_new_site(entry) {
            let text =
                "the other site has the object, but needs an upgrade to store its ACL or retention";
            return Err(Error::Refused(text.to_owned()));
        }
        Ok(())
    }

    /// Sends entries in batches, each with or without its content, and returns one reply for each.
    async fn exchange(&self, entries: Vec<(&QueueEntry, bool)>) -> Vec<Result<Reply, Error>> {
        let mut replies = vec![Err(Error::Skipped); entries.len()];
        let (mut batch, mut indexes) = (Vec::new(), Vec::new());
        // A read that is not polled while a batch is sent would time out, so each group is finished first.
        for (group, entries) in entries.chunks(READS_AT_ONCE).enumerate() {
            let prepared = futures::future::join_all(
                entries.iter().map(|&(entry, with)| self.prepare(entry, with)),
            )
            .await;
            for (index, prepared) in (group * READS_AT_ONCE..).zip(prepared) {
                match prepared {
                    Ok(Some((message, content))) => {
                        append_frame(&mut batch, &message, &content);
                        indexes.push(index);
                    }
                    other => replies[index] = other.map(|_| Reply::Done),
                }
                if batch.len() >= BATCH_BYTES
                    && !self.flush(&mut batch, &mut indexes, &mut replies).await
                {
                    return replies;
                }
            }
        }
        self.flush(&mut batch, &mut indexes, &mut replies).await;
        replies
    }

    /// Returns whether the destination has answered.
    async fn flush(
        &self,
        batch: &mut Vec<u8>,
        indexes: &mut Vec<usize>,
        replies: &mut [Result<Reply, Error>],
    ) -> bool {
        let Some(&first) = indexes.first() else { return true };
        match self.post_batch(std::mem::take(batch), indexes.len()).await {
            Ok(all) => {
                indexes.drain(..).zip(all).for_each(|(index, reply)| replies[index] = Ok(reply));
            }
            Err(error) => replies[first] = Err(error),
        }
        indexes.is_empty()
    }

    /// `None` if there is nothing to send.
    async fn prepare(
        &self,
        entry: &QueueEntry,
        with_content: bool,
    ) -> Result<Option<(Message, Bytes)>, Error> {
        let key = key_of(entry);
        let (action, content) = match &entry.state {
            ItemState::Absent | ItemState::Hidden | ItemState::Unselected => return Ok(None),
            ItemState::Tombstone(tombstone) | ItemState::Bypassed(tombstone, _) => {
                (Action::Remove(*tombstone), Bytes::new())
            }
            ItemState::Version(version, _) if !with_content || version.object.is_none() => {
                (Action::Describe(self.outgoing(version, None)), Bytes::new())
            }
            ItemState::Version(version, Some(inline)) => {
                (Action::Object(self.outgoing(version, None)), inline.clone())
            }
            ItemState::Version(version, None) => {
                let Some(found) = self.route.open(&key, version, Span::All).await? else {
                    return Ok(None);
                };
                (
                    Action::Object(self.outgoing(version, Some(&found))),
                    collect(found.content).await?,
                )
            }
        };
        Ok(Some((self.message(&key, action), content)))
    }

    pub(super) async fn send_large(&self, entry: &QueueEntry) -> Outcome {
        self.transfer_large(entry).await?;
        self.check_complete(entry)
    }

    async fn transfer_large(&self, entry: &QueueEntry) -> Outcome {
        let (ItemState::Version(version, _), key) = (&entry.state, &key_of(entry)) else {
            return Ok(());
        };
        match self.post_one(key, Action::Describe(self.outgoing(version, None))).await? {
            Reply::ContentNeeded => {}
            other => return done(other),
        }
        match &version.object {
            Some(object) if object.has_parts => self.send_parts(key, version).await,
            object => {
                let size = object.as_ref().map_or(0, |object| object.size);
                let action = |found: &Found| Action::Object(self.outgoing(version, Some(found)));
                self.stream(key, version, (Span::All, size), action).await.map(drop)
            }
        }
    }

    async fn send_parts(&self, key: &str, version: &ReplicaVersion) -> Outcome {
        let Some(found) = self.route.open(key, version, Span::Nothing).await? else {
            return Ok(());
        };
        let (outgoing, mut parts) = (self.outgoing(version, Some(&found)), found.record.parts);
        let (upload, stored) = match self.post_one(key, Action::Begin(outgoing.clone())).await? {
            Reply::Staged(upload, stored) => {
                (upload, std::collections::BTreeSet::from_iter(stored))
            }
            other => return done(other).and_then(|()| Err(unexpected())),
        };
        parts.retain(|part| !stored.contains(&part.number));
        let send_part = |index: usize| {
            let PartSummary { number, size, checksum } = &parts[index];
            let action = move |_: &Found| Action::Part(upload, *number, checksum.clone());
            self.stream(key, version, (Span::Part(*number), *size), action)
        };
        let copy_part = |index| self.route.with_retries(move || send_part(index));
        let end = |action| async move { done(self.post_one(key, action).await?) };
        let complete = |_| end(Action::Complete(upload, outgoing)).map_ok(Step::Done);
        let abort = || end(Action::Abort(upload));
        multipart::copy(Resume, parts.len(), PARTS_AT_ONCE, copy_part, complete, abort)
            .await
            .map(drop)
    }

    /// Streams a span of this size in a request of its own.
    async fn stream(
        &self,
        key: &str,
        version: &ReplicaVersion,
        (span, size): (Span, u64),
        action: impl FnOnce(&Found) -> Action,
    ) -> Result<Step<(), Gone>, Error> {
        let is_ciphertext =
            version.attributes.encryption().is_some_and(|it| it.scheme == Scheme::Customer);
        let length = if is_ciphertext { version.attributes.stored_length(size) } else { size };
        let _admitted = self.store.admit(length).await;
        let Some(found) = self.route.open(key, version, span).await? else {
            return Ok(Step::Abandoned(Gone));
        };
        let (total, frame) =
            streamed_frame(&self.message(key, action(&found)), length, found.content);
        let replies = self.post(self.store.paced(total, frame)).await;
        let replies = replies.map_err(|error| Error::Failed(error.to_string()))?;
        done(replies.into_iter().next().ok_or_else(unexpected)?).map(Step::Done)
    }

    /// `found` has the decrypted checksums.
    fn outgoing(&self, version: &ReplicaVersion, found: Option<&Found>) -> ReplicaVersion {
        let mut version = without_secrets(version.clone());
        if self.is_old_site {
            adapt_to_old_site(&mut version);
        }
        let Some(object) = &mut version.object else { return version };
        if let Some(found) = found {
            object.checksums.clone_from(&found.record.checksums);
        }
        match self.route.destination.storage_class.as_deref() {
            Some(STANDARD_CLASS) => {
                version.attributes.change(AttributeChange::Delete(AttributeKind::StorageClass));
            }
            Some(class) => version
                .attributes
                .change(AttributeChange::Put(Attribute::StorageClass(class.to_owned()))),
            None => {}
        }
        version
    }

    fn message(&self, key: &str, action: Action) -> Message {
        Message { key: key.to_owned(), resync_ms: self.route.destination.resync_ms, action }
    }

    async fn post_one(&self, key: &str, action: Action) -> Result<Reply, Error> {
        let mut batch = Vec::new();
        append_frame(&mut batch, &self.message(key, action), &[]);
        self.post_batch(batch, 1).await?.pop().ok_or_else(unexpected)
    }

    async fn post_batch(&self, batch: Vec<u8>, frames: usize) -> Result<Vec<Reply>, Error> {
        let _admitted = self.store.admit(batch.len() as u64).await;
        let replies = match self.post(Bytes::from(batch).into()).await {
            Ok(replies) => replies,
            Err(error) if self.is_obsolete(&error).await => vec![Reply::Done; frames],
            Err(error) => return Err(Error::Link(error.to_string())),
        };
        Some(replies).filter(|replies| replies.len() == frames).ok_or_else(unexpected)
    }

    /// Whether the last deletes of a deleted bucket have no bucket in the other site to apply to.
    async fn is_obsolete(&self, error: &StoreError) -> bool {
        self.route.destination.is_site()
            && (error.has_code("NoSuchBucket") || error.has_code("InvalidBucketState"))
            && self.route.is_deleted().await
    }

    async fn post(&self, body: Body) -> Result<Vec<Reply>, StoreError> {
        let (bucket, source) = (&self.route.destination.bucket, self.route.bucket.0.to_string());
        match self.store.call_peer(Method::POST, bucket, &[("source", &source)], body).await? {
            Some(Response::Replies(replies)) => Ok(replies),
            _ => Ok(Vec::new()),
        }
    }
}

fn needs_new_site(entry: &QueueEntry) -> bool {
    matches!(&entry.state, ItemState::Version(version, _) if version.has_site_attributes())
}

/// An old site would combine compliance mode with a bypassed date (O5), and store the stamp of a bypass without applying it.
fn adapt_to_old_site(version: &mut ReplicaVersion) {
    version.remove_site_attributes();
    let attributes = &mut version.attributes;
    let mut stamps = attributes.stamps();
    if stamps.get(AttributeKind::Retention) == Generation(0) {
        return;
    }
    stamps.set(AttributeKind::Retention, Generation(0));
    attributes.change(AttributeChange::Put(Attribute::Stamps(stamps)));
    if let Some(&Attribute::Retention(retention)) = attributes.get(AttributeKind::Retention) {
        let reversible = Retention { mode: LockMode::Governance, ..retention };
        attributes.change(AttributeChange::Put(Attribute::Retention(reversible)));
    }
}

fn done(reply: Reply) -> Outcome {
    match reply {
        Reply::Done => Ok(()),
        Reply::Failed(text) => Err(Error::Failed(format!("the destination answered {text}"))),
        Reply::Refused(text) => Err(Error::Refused(format!("the destination answered {text}"))),
        Reply::ContentNeeded | Reply::Staged(..) => Err(unexpected()),
    }
}

fn unexpected() -> Error {
    Error::Link("the target did not answer as an ashlar cluster does".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::replication::Stamps;

    #[test]
    fn o5_an_old_site_gets_no_compliance_mode_after_a_bypass() {
        let version = |mode, stamp| {
            let mut stamps = Stamps::default();
            stamps.set(AttributeKind::Retention, Generation(stamp));
            let retention = Attribute::Retention(Retention { mode, until_ms: 9 });
            let attributes = [retention, Attribute::Stamps(stamps)].into_iter().collect();
            ReplicaVersion {
                position: Generation(1),
                tag: None,
                modified_ms: 1,
                object: None,
                attributes,
            }
        };
        for (stamp, expected) in [(0, LockMode::Compliance), (1 << 60, LockMode::Governance)] {
            let mut sent = version(LockMode::Compliance, stamp);
            adapt_to_old_site(&mut sent);
            assert_eq!(sent, version(expected, 0));
        }
    }
}
