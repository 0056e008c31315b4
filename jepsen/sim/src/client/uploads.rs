//! The multipart workload. An object must appear whole or not at all, and repeating a completion
//! must give the same result (C10).
//!
//! The client bypasses the S3 layer, so it does that layer's part of a completion: it lists the
//! parts and passes them to the backend, and lists them again if they have changed meanwhile.

use super::{Client, End, Reply, body, place};
use crate::content::content_of;
use crate::options::Options;
use ashlar_check::{Action, Kind, Why};
use ashlar_s3::{Backend, CompleteUpload, Failure, Parts, Place};
use ashlar_types::{
    Description, Etag, Generation, PartRecord, PartSummary, UploadId, UploadRecord, WriteCondition,
};
use bytes::Bytes;
use md5::{Digest as _, Md5};
use std::sync::Arc;

/// The attempts for a step whose outcome is unknown or whose gateway is unavailable.
const TRIES_MAX: usize = 4;
/// More parts than any upload of these clients has.
const PARTS_MAX: u32 = 100;
/// The error of a completion that finds too few parts.
const PART_IS_GONE: &str = "a part that was acknowledged is not there";

/// An open upload.
#[derive(Debug, Clone)]
struct Open {
    key: String,
    id: UploadId,
    /// The value of the resulting object. It also identifies the upload in the history.
    value: u64,
    parts: u32,
    bytes: u64,
}

impl Client {
    pub(super) async fn upload_in_parts(self, options: Options) {
        while !self.world.is_safety_over() {
            let key = format!("key-{:02}", self.dice.below(options.keys));
            self.upload(&key, &options).await;
            tokio::time::sleep(self.dice.millis(0, 2 * options.think_ms_max)).await;
        }
    }

    fn gateway(&self, options: &Options) -> usize {
        self.dice.index(options.gateways.into())
    }

    async fn upload(&self, key: &str, options: &Options) {
        let length = self.length();
        let value = self.recorder.new_value(length);
        let Some(id) = self.begin(self.gateway(options), key, value).await else { return };
        let content = content_of(value, length);
        let part_bytes = length.div_ceil(self.dice.index(4) + 1);
        let parts = u32::try_from(length.div_ceil(part_bytes)).unwrap_or(1);
        let open = Open { key: key.to_owned(), id, value, parts, bytes: length as u64 };
        for (number, bytes) in (1..).zip(content.chunks(part_bytes)) {
            let bytes = content.slice_ref(bytes);
            if !self.part(options, &open, number, &bytes).await {
                return self.abort(self.gateway(options), &open).await;
            }
        }
        if self.dice.percent(10) {
            self.abort(self.gateway(options), &open).await;
        }
        self.complete_often(options, &open).await;
    }

    async fn begin(&self, gateway: usize, key: &str, value: u64) -> Option<UploadId> {
        let action = Action::Begin { key: key.to_owned(), upload: value };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &action);
        let place = place(key);
        let record = UploadRecord {
            // The range assigns this and `created_ms`.
            generation: Generation(0),
            created_ms: 0,
            description: Description::default(),
            checksum: None,
        };
        let reply = self
            .ask(gateway, move |backend| async move { backend.create_upload(&place, record).await })
            .await;
        self.recorder.end(operation, self.number, number, action, self.end_of_step(&reply));
        match reply {
            Reply::Answer(answer) => answer.ok(),
            Reply::Nothing | Reply::NoGateway => None,
        }
    }

    /// Uploads a part until it is acknowledged, and sometimes once more.
    async fn part(&self, options: &Options, open: &Open, number: u16, bytes: &Bytes) -> bool {
        let again = self.dice.percent(10);
        let mut is_there = false;
        for _ in 0..TRIES_MAX {
            let is_done = self.send_part(self.gateway(options), open, number, bytes).await;
            if is_done && (is_there || !again) {
                return true;
            }
            is_there |= is_done;
        }
        is_there
    }

    async fn send_part(&self, gateway: usize, open: &Open, number: u16, bytes: &Bytes) -> bool {
        let Open { key, id, value, .. } = open.clone();
        let action = Action::Part { key: key.clone(), upload: value, number: number.into() };
        let through = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, through, &action);
        let (place, bytes) = (place(&key), bytes.clone());
        let reply = self
            .ask(gateway, move |backend| async move {
                backend.put_part(&place, id, number, body(&bytes)).await
            })
            .await;
        let end = self.end_of_step(&reply);
        self.recorder.end(operation, self.number, through, action, end);
        end.kind == Kind::Ok
    }

    async fn abort(&self, gateway: usize, open: &Open) {
        let Open { key, id, value, .. } = open.clone();
        let action = Action::Abort { key: key.clone(), upload: value };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &action);
        let place = place(&key);
        let reply = self
            .ask(gateway, move |backend| async move { backend.abort_upload(&place, id).await })
            .await;
        self.recorder.end(operation, self.number, number, action, self.end_of_step(&reply));
    }

    /// Completes an upload with retries, sometimes concurrently through two gateways. Sometimes
    /// repeats the completion later, when the key may have been overwritten.
    async fn complete_often(&self, options: &Options, open: &Open) {
        let (one, other) = (self.gateway(options), self.gateway(options));
        if self.dice.percent(40) {
            futures::future::join(self.complete(one, open, 0), self.complete(other, open, 1)).await;
        }
        for _ in 0..TRIES_MAX {
            let end = self.complete(self.gateway(options), open, 0).await;
            if end.kind == Kind::Ok || end.why == Some(Why::Missing) {
                break;
            }
        }
        if self.dice.percent(30) {
            tokio::time::sleep(self.dice.millis(0, 2_000)).await;
            self.complete(self.gateway(options), open, 0).await;
        }
    }

    /// `hand` distinguishes concurrent requests, which the history must see as different clients.
    async fn complete(&self, gateway: usize, open: &Open, hand: u64) -> End {
        let Open { key, id, value, parts, bytes } = open.clone();
        let action = |answer| Action::Complete {
            key: key.clone(),
            upload: value,
            parts: (1..=parts).collect(),
            value,
            bytes: Some(bytes),
            answer,
        };
        let (client, number) = (self.number + 1_000 * hand, Self::gateway_number(gateway));
        let operation = self.recorder.invoke(client, number, &action(None));
        let place = place(&key);
        let reply = self
            .ask(gateway, move |backend| async move { completed(backend, &place, id, parts).await })
            .await;
        let etag = match &reply {
            Reply::Answer(Ok(etag)) => Some(*etag),
            Reply::Answer(Err(_)) | Reply::Nothing | Reply::NoGateway => None,
        };
        if let Some(etag) = etag {
            self.etags.learn(value, etag);
        }
        let end = self.end_of_step(&reply);
        let answer = etag.map(|etag| etag.to_string());
        self.recorder.end(operation, client, number, action(answer), end);
        end
    }

    /// Classifies the reply to a step. `NoSuchUpload` is an expected, definite failure.
    fn end_of_step<T>(&self, reply: &Reply<T>) -> End {
        match reply {
            Reply::Answer(Err(Failure::NoSuchUpload)) => End::failed(Why::Missing),
            // The parts changed during every attempt.
            Reply::Answer(Err(Failure::Changed)) => End::failed(Why::Unavailable),
            other => self.end_of_write(other),
        }
    }
}

/// Completes an upload, or finds it already completed. Returns the object's ETag.
pub(crate) async fn completed(
    backend: Arc<dyn Backend>,
    place: &Place,
    upload: UploadId,
    parts: u32,
) -> Result<Etag, Failure> {
    for _ in 0..TRIES_MAX {
        let Parts { parts: found, completed, .. } =
            backend.parts(place, upload, 0, PARTS_MAX).await?;
        if let Some(done) = completed {
            return Ok(done.etag);
        }
        if found.len() != usize::try_from(parts).unwrap_or(usize::MAX) {
            return Err(Failure::Internal(PART_IS_GONE.to_owned()));
        }
        let complete = CompleteUpload {
            place: place.clone(),
            upload,
            condition: WriteCondition::Always,
            etag: tag_of(&found),
            parts: found.iter().map(|part| (summary(part), part.object)).collect(),
            checksums: Vec::new(),
            token: None,
        };
        match backend.complete_upload(complete).await {
            Err(Failure::Changed) => {}
            other => return other.map(|written| written.etag),
        }
    }
    Err(Failure::Changed)
}

fn summary(part: &PartRecord) -> PartSummary {
    PartSummary { number: part.number, size: part.size, checksum: None }
}

fn tag_of(parts: &[PartRecord]) -> Etag {
    let mut md5 = Md5::new();
    parts.iter().for_each(|part| md5.update(part.etag.md5));
    Etag { md5: md5.finalize().into(), parts: u32::try_from(parts.len()).unwrap_or(u32::MAX) }
}
