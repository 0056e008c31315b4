//! Writes objects with random sizes and attributes.

use super::request::Request;
use super::session::Session;
use super::settings::xml;
use crate::client::completed;
use crate::content::content_of;
use crate::options::Dice;
use anyhow::{Context as _, Result};
use ashlar_s3::Place;
use ashlar_types::{ObjectKey, UploadId};

/// The bucket is split between the two letters.
pub(super) const KEYS: [&str; 10] = ["a0", "a1", "a2", "a3", "a4", "n0", "n1", "n2", "n3", "n4"];
pub(super) const SPLIT_KEY: &str = "m";
/// The last two are stored in extents.
const SIZES: [usize; 5] = [0, 100, 3_000, 10_000, 30_000];

pub(super) struct Writer<'a> {
    pub(super) session: &'a Session,
    pub(super) dice: &'a Dice,
    pub(super) sets_acls: bool,
    pub(super) sets_locks: bool,
}

impl Writer<'_> {
    pub(super) async fn put(&self, key: &str) -> Result<()> {
        let content = content_of(self.dice.u64(), self.dice.pick(&SIZES));
        self.session.send(self.describe(Request::new("PUT", key)).body(content)).await.map(drop)
    }

    /// Uploads one part, and sometimes leaves the upload open.
    pub(super) async fn upload(&self, key: &str) -> Result<()> {
        let id = self.create_upload(key).await?;
        let etag = self.put_part(key, &id, 1).await?;
        if self.dice.percent(20) {
            return Ok(());
        }
        let part = format!("<PartNumber>1</PartNumber><ETag>{etag}</ETag>");
        let request = Request::new("POST", key).query("uploadId", &id);
        self.session.send(request.body(xml("CompleteMultipartUpload/Part", &part))).await.map(drop)
    }

    /// The completion bypasses S3, which requires a first part of 5 MiB. Use it only before the faults.
    pub(super) async fn upload_two_parts(&self, key: &str) -> Result<()> {
        let id = self.create_upload(key).await?;
        self.put_part(key, &id, 1).await?;
        self.put_part(key, &id, 2).await?;
        let id: UploadId = id.parse().ok().context("the upload id is invalid")?;
        let key = ObjectKey::parse(key)?;
        let completing = self.session.ask(move |it, bucket| async move {
            Ok(completed(it.backend, &Place { bucket: bucket.name, key }, id, 2).await?)
        });
        completing.await.map(drop)
    }

    /// Adds random metadata and attributes to a request that creates an object.
    pub(super) fn describe(&self, mut request: Request) -> Request {
        let (dice, number) = (self.dice, self.dice.below(1_000));
        let (pair, retains) = (format!("number={number}"), self.sets_locks && dice.percent(40));
        for (is_set, name, value) in [
            (dice.percent(60), "x-amz-meta-note", pair.as_str()),
            (dice.percent(40), "content-type", dice.pick(&["text/plain", "image/png"])),
            (dice.percent(20), "cache-control", "no-cache"),
            (dice.percent(50), "x-amz-tagging", pair.as_str()),
            (dice.percent(30), "x-amz-storage-class", dice.pick(&["STANDARD_IA", "GLACIER"])),
            (dice.percent(35), "x-amz-server-side-encryption", dice.pick(&["AES256", "aws:kms"])),
            (self.sets_acls && dice.percent(30), "x-amz-acl", "public-read"),
            (retains, "x-amz-object-lock-mode", "GOVERNANCE"),
            (retains, "x-amz-object-lock-retain-until-date", "2030-01-01T00:00:00Z"),
            (self.sets_locks && dice.percent(30), "x-amz-object-lock-legal-hold", "ON"),
        ] {
            if is_set {
                request = request.header(name, value);
            }
        }
        request
    }

    async fn create_upload(&self, key: &str) -> Result<String> {
        let request = self.describe(Request::new("POST", key).query("uploads", ""));
        self.session.send(request).await?.field("UploadId")
    }

    /// Returns the part's ETag.
    async fn put_part(&self, key: &str, id: &str, number: u16) -> Result<String> {
        let request =
            Request::new("PUT", key).query("uploadId", id).query("partNumber", &number.to_string());
        let content = content_of(self.dice.u64(), self.dice.pick(&SIZES[1..]));
        let reply = self.session.send(request.body(content)).await?;
        Ok(reply.headers.get("etag").context("a part has no ETag")?.to_str()?.to_owned())
    }
}
