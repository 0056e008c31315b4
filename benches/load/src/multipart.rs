//! Multipart uploads as the AWS CLI sends them over HTTP: ten parts at a time, each with a signed SHA-256 and a CRC32.
//!
//! The digests are computed once, so every upload has the same content.

use crate::client::{Answer, Call, Client, Trouble};
use crate::content::Content;
use crate::sign;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;

/// The default of the CLI's `max_concurrent_requests`.
const CONCURRENT_PARTS: usize = 10;

/// An object that is divided into parts and hashed.
pub(crate) struct Multipart {
    pub(crate) content: Content,
    parts: Vec<Part>,
}

struct Part {
    bytes: Bytes,
    sha256: String,
    crc32: String,
}

impl Multipart {
    pub(crate) fn new(content: Content, part_bytes: NonZeroUsize) -> Self {
        let parts = (0..content.len().max(1)).step_by(part_bytes.get()).map(|offset| {
            let bytes = content.slice(offset, part_bytes.get());
            let crc = crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, &bytes).to_be_bytes();
            Part { sha256: sign::sha256(&bytes), crc32: BASE64_STANDARD.encode(&crc[4..]), bytes }
        });
        Self { content, parts: parts.collect() }
    }

    pub(crate) async fn upload(
        &self,
        client: &Client,
        bucket: &str,
        key: &str,
    ) -> Result<(), Trouble> {
        let call = |method| Call::new(method, bucket, key);
        let create = call(Method::POST)
            .query("uploads", "")
            .signed_header("x-amz-checksum-algorithm", "CRC32");
        let id = element(&client.expect(create).await?, "UploadId")?;
        let parts: BTreeMap<_, _> = stream::iter(0..self.parts.len())
            .map(|index| self.upload_part(client, call(Method::PUT).query("uploadId", &id), index))
            .buffer_unordered(CONCURRENT_PARTS)
            .try_collect()
            .await?;
        let parts: String = parts.into_values().collect();
        let xml = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let sha256 = sign::sha256(&xml);
        let complete =
            call(Method::POST).query("uploadId", &id).signed_payload(xml.into(), &sha256);
        // The request can fail with status 200.
        element(&client.expect(complete).await?, "ETag").map(drop)
    }

    /// Returns the index and the part's entry for the final request.
    async fn upload_part(
        &self,
        client: &Client,
        call: Call<'_>,
        index: usize,
    ) -> Result<(usize, String), Trouble> {
        let Part { bytes, sha256, crc32 } = &self.parts[index];
        let number = (index + 1).to_string();
        let call = call
            .query("partNumber", &number)
            .signed_header("x-amz-checksum-crc32", crc32)
            .signed_payload(bytes.clone(), sha256);
        let answer = client.expect(call).await?;
        let etag = answer.header("etag").unwrap_or_default();
        let fields = format!("<ETag>{etag}</ETag><ChecksumCRC32>{crc32}</ChecksumCRC32>");
        Ok((index, format!("<Part><PartNumber>{number}</PartNumber>{fields}</Part>")))
    }
}

fn element(answer: &Answer, name: &str) -> Result<String, Trouble> {
    let xml = String::from_utf8_lossy(&answer.body);
    xml.split_once(&format!("<{name}>"))
        .and_then(|(_, rest)| rest.split_once('<'))
        .map(|(text, _)| text.to_owned())
        .ok_or_else(|| Trouble::WrongBytes(format!("no {name} in {xml}")))
}
