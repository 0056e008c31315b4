//! Copies: the source is read and written like any upload. Only a copy onto itself that replaces what is said of the
//! object moves no bytes; where versions are kept, that one too makes a new object beside the old one.

use super::Handler;
use super::objects::{parse_range, part_number};
use super::versions::not_copied;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::Request;
use crate::protocol::response::{Answer, document};
use crate::protocol::time::iso;
use crate::protocol::version::{set_source_version, set_written_version};
use crate::protocol::xml::Xml;
use crate::protocol::{checksum, condition, description};
use crate::resources;
use crate::resources::encryption::headers::is_requested;
use crate::routing::copy_source::Source;
use crate::storage::failure::{done, refusal};
use crate::storage::keys::reveal;
use crate::storage::upload::{OBJECT_BYTES_MAX, Upload};
use crate::storage::{
    Failure, Found, GetRequest, Place, PutPartRequest, PutRequest, RedescribeRequest, Written,
};
use ashlar_types::encryption::Scheme;
use ashlar_types::{
    AttributeChange, AttributeKind, Attributes, Checksum, ChecksumAlgorithm, ChecksumType,
    Description, Etag, ObjectRecord, Span, VersionName,
};

/// How often a copy onto itself is begun anew because the object changed in between.
const TRIES_MAX: usize = 4;

impl Handler<'_> {
    async fn read_source(&self, source: &Source, span: Span) -> S3Result<(Found, Attributes)> {
        let request = GetRequest::new(&source.place, source.version, span);
        let found = self.storage.get(GetRequest { for_copy: true, ..request }).await;
        let found = self.served(&source.place, source.version, found).await;
        let (found, attributes) = found.map_err(|failure| not_copied(&failure, source.version))?;
        condition::check_copy_source(&self.request, &found.record)?;
        let mut found = self.decrypt_source(found, &attributes).await?;
        found.content = self.confirmed_content(found.content);
        Ok((found, attributes))
    }

    pub(crate) async fn copy_object(&self) -> S3Result<Answer> {
        let (source, target) = (Source::of(&self.request)?, self.place()?);
        let has = |name| self.request.headers.contains_key(name);
        if has("x-amz-copy-source-range") {
            let message = "CopyObject cannot copy a range; use UploadPartCopy";
            return Err(S3Error::new(Code::InvalidArgument, message));
        }
        let replacement =
            self.replaces_description()?.then(|| description::read(&self.request)).transpose()?;
        let asked = self.request.header("x-amz-checksum-algorithm")?;
        let asked = asked.map(checksum::parse_name).transpose()?;
        let changes = replacement.is_some()
            || asked.is_some()
            || has(description::REDIRECT)
            || has("x-amz-storage-class");
        for _ in 0..TRIES_MAX {
            let (found, of_source) = self.read_source(&source, Span::All).await?;
            self.require_copied_tags(&of_source)?;
            let mut attributes =
                self.owned(resources::attributes_of_copy(&self.request, &of_source)?)?;
            let keys = self.new_keys(&mut attributes).await?;
            let is_encrypted = keys.is_some() || of_source.encryption().is_some();
            let (from, keeps_versions) = (found.version, found.version.is_some());
            let onto_itself = source.place == target;
            // a version that is named becomes the newest again: that is a change
            let restores = keeps_versions && source.version.is_some();
            if onto_itself && !changes && !is_encrypted && !restores {
                return Err(useless_copy());
            }
            let described = match &replacement {
                Some(replacement) => replacement.clone(),
                None => description::copied(&self.request, &found.record.description)?,
            };
            let keeps_bytes = asked.is_none_or(|algorithm| has_checksum(&found.record, algorithm))
                && !checksum::ALL.iter().any(|row| has(row.2))
                && (!is_encrypted || self.keeps_data_key(&of_source, &attributes));
            let written = if onto_itself && keeps_bytes && !keeps_versions {
                if let Some(key) = of_source.get(AttributeKind::Encryption) {
                    attributes.change(AttributeChange::Put(key.clone()));
                }
                // Unchanged attributes are not sent, so a concurrent change to them survives.
                let changed = (attributes != of_source).then_some(attributes);
                self.redescribe(&target, &found.record, &described, changed).await
            } else {
                // what was written there meanwhile is newer than what was read, and stays
                let replaced = (onto_itself && !restores).then_some(found.record.etag);
                let mut body = body_of(found, &self.request)?;
                self.encrypt(&mut body, keys.as_ref(), None);
                self.copy_bytes(&target, body, described, attributes, from, replaced).await
            };
            match written {
                Err(Failure::Changed) => {}
                other => {
                    let mut written = done(other)?;
                    reveal(keys.as_ref(), &mut written.checksums);
                    let mut answer = copied("CopyObjectResult", &written, self.version_text(from));
                    set_written_version(&mut answer, written.version);
                    return Ok(answer);
                }
            }
        }
        Err(refusal(&Failure::Changed))
    }

    /// Whether an SSE-S3 object stays one by the bucket's default. An explicit header asks for a new key.
    fn keeps_data_key(&self, source: &Attributes, copy: &Attributes) -> bool {
        let is_managed = |object: &Attributes| {
            object.encryption().is_some_and(|encryption| encryption.scheme == Scheme::Managed)
        };
        is_managed(source) && is_managed(copy) && !is_requested(&self.request)
    }

    async fn redescribe(
        &self,
        place: &Place,
        record: &ObjectRecord,
        description: &Description,
        attributes: Option<Attributes>,
    ) -> Result<Written, Failure> {
        let precondition = self.precondition(place).await?;
        let condition = precondition.condition.clone();
        let redescribe = RedescribeRequest {
            place,
            attributes,
            condition,
            generation: record.generation,
            description: description.clone(),
            checksums: record.checksums.clone(),
            token: self.token(),
        };
        precondition.outcome(self.storage.redescribe(redescribe).await)
    }

    async fn copy_bytes(
        &self,
        place: &Place,
        body: Upload,
        description: Description,
        attributes: Attributes,
        from: Option<VersionName>,
        replaced: Option<Etag>,
    ) -> Result<Written, Failure> {
        let precondition = self.precondition(place).await?;
        let condition = precondition.condition.clone();
        let narrowed = replaced.and_then(|etag| condition::narrow(&condition, etag));
        let is_narrowed = narrowed.is_some();
        let condition = narrowed.unwrap_or(condition);
        let put = PutRequest { place, condition, description, attributes, token: self.token() };
        match self.keeping_alive(from, self.storage.put(put, body)).await {
            Err(Failure::ConditionFailed) if is_narrowed => Err(Failure::Changed),
            written => precondition.outcome(written),
        }
    }

    fn replaces_description(&self) -> S3Result<bool> {
        match self.request.header("x-amz-metadata-directive")? {
            None | Some("COPY") => Ok(false),
            Some("REPLACE") => Ok(true),
            Some(_) => {
                let message = "x-amz-metadata-directive must be COPY or REPLACE";
                Err(S3Error::new(Code::InvalidArgument, message))
            }
        }
    }

    pub(crate) async fn upload_part_copy(&self) -> S3Result<Answer> {
        let (source, target) = (Source::of(&self.request)?, self.place()?);
        let upload = self.upload_id()?;
        let number = part_number(self.request.number("partNumber")?.unwrap_or_default())?;
        let (open, keys, attributes) = self.open_upload().await?;
        let span = match self.request.header("x-amz-copy-source-range")? {
            None => Span::All,
            Some(text) => match parse_range(text) {
                Some(span @ Span::Between { .. }) => span,
                _ => {
                    let message = "x-amz-copy-source-range must have the form bytes=first-last";
                    return Err(S3Error::new(Code::InvalidArgument, message));
                }
            },
        };
        let (found, _) = self.read_source(&source, span).await?;
        let from = found.version;
        check_span(span, found.record.size)?;
        crate::handler::objects::check_size(found.to - found.from)?;
        let mut body =
            Upload::copied(found.content, found.to - found.from).held().verified(&self.request)?;
        let shown = self.checksum_part(&mut body, &open.record)?;
        self.encrypt(&mut body, keys.as_ref(), Some((upload, number)));
        let request = PutPartRequest::new(&target, upload, number).in_class_of(&attributes);
        let write = self.storage.put_part(request, body);
        let mut written = done(self.keeping_alive(from, write).await)?;
        reveal(keys.as_ref(), &mut written.checksums);
        written.checksums.retain(|sum| Some(sum.algorithm) == shown);
        Ok(copied("CopyPartResult", &written, self.version_text(from)))
    }
}

fn body_of(source: Found, request: &Request) -> S3Result<Upload> {
    if source.record.size > OBJECT_BYTES_MAX {
        let message = "the source exceeds the 5 GiB limit of CopyObject; use UploadPartCopy";
        return Err(S3Error::new(Code::InvalidRequest, message));
    }
    let mut body = Upload::copied(source.content, source.record.size).held().verified(request)?;
    let kept = source.record.checksums.first().map(|sum| sum.algorithm);
    body.compute(body.algorithm().or(kept).unwrap_or(checksum::DEFAULT));
    Ok(body)
}

/// Unlike a GET's, the range of a copied part must lie in the source.
fn check_span(span: Span, size: u64) -> S3Result<()> {
    match span {
        Span::Between { last, .. } if last >= size => {
            let message = format!("the range extends beyond the source, which has {size} bytes");
            Err(S3Error::new(Code::InvalidArgument, message))
        }
        _ => Ok(()),
    }
}

fn has_checksum(record: &ObjectRecord, algorithm: ChecksumAlgorithm) -> bool {
    // A copy has a full-object checksum, even if its source has a composite one.
    record
        .checksums
        .iter()
        .any(|sum| sum.algorithm == algorithm && sum.kind == ChecksumType::FullObject)
}

fn useless_copy() -> S3Error {
    let message = "a copy of an object onto itself must change something: \
                   use x-amz-metadata-directive: REPLACE";
    S3Error::new(Code::InvalidRequest, message)
}

/// `from` is the version that was copied.
fn copied(root: &str, written: &Written, from: Option<String>) -> Answer {
    let mut answer = document(root, |xml| {
        xml.text("LastModified", iso(written.modified_ms));
        xml.text("ETag", format!("\"{}\"", written.etag));
        checksum_elements(xml, &written.checksums, 0);
    });
    set_source_version(&mut answer, from);
    answer
}

/// Checksums as elements.
pub(crate) fn checksum_elements(xml: &mut Xml, checksums: &[Checksum], parts: usize) {
    for sum in checksums {
        xml.text(checksum::element(sum.algorithm), checksum::encode(sum, parts));
        xml.text("ChecksumType", checksum::kind_name(sum.kind));
    }
}
