//! Multipart uploads: create, parts, complete, abort, and their lists.
//!
//! Completion reads the parts, compares the client's list with them, computes ETag and checksums, and hands the backend
//! the parts that it saw; if they have changed by then, it reads them again. A repeated completion answers the same
//! (C10), one with another list is refused.

mod checksums;

use super::Handler;
use super::copy::checksum_elements;
use super::lists::lossy;
use super::objects::{check_size, part_number};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{Answer, document, empty, set};
use crate::protocol::time::iso;
use crate::protocol::version::set_written_version;
use crate::protocol::xml::{self, Xml};
use crate::protocol::{checksum, description};
use crate::storage::failure::{done, refusal};
use crate::storage::keys::{ObjectKeys, reveal};
use crate::storage::upload::Upload;
use crate::storage::{
    AbortRequest, CompleteRequest, CreateUploadRequest, Failure, GetRequest, ListRequest, Parts,
    PartsRequest, Place, PutPartRequest, Written,
};
use ashlar_types::{
    Checksum, ChecksumAlgorithm, ChecksumType, Etag, Generation, ObjectId, ObjectRecord, Page,
    PartRecord, PartSummary, Span, UploadEntry, UploadId, UploadRecord, VersionId, VersionName,
};
use bytes::Bytes;
use http::StatusCode;
use md5::{Digest as _, Md5};

/// The least size of a part that is not the last.
const PART_BYTES_MIN: u64 = 5 * 1024 * 1024;
/// Most parts of an upload.
const PARTS_MAX: usize = 10_000;
/// Parts asked for at a time.
const PARTS_PAGE: u32 = 1000;
/// How often a completion is begun anew because parts changed in between.
const TRIES_MAX: usize = 4;

/// A part as the client's list names it.
struct Named {
    number: u16,
    etag: Option<Etag>,
    checksums: Vec<(ChecksumAlgorithm, Bytes)>,
}

/// What a completion will make.
struct Whole {
    parts: Vec<(PartSummary, ObjectId)>,
    etag: Etag,
    checksums: Vec<Checksum>,
}

impl Handler<'_> {
    /// The upload that is spoken of. What is not an id of ours is an upload that does not exist.
    pub(crate) fn upload_id(&self) -> S3Result<UploadId> {
        let text = self.request.query.get("uploadId").unwrap_or_default();
        text.parse().map_err(|_| S3Error::from(Code::NoSuchUpload).fact("UploadId", text))
    }

    pub(crate) async fn create_upload(&self) -> S3Result<Answer> {
        let place = self.place()?;
        let checksum = self.upload_checksum()?;
        let record = UploadRecord {
            // both are given where the upload is stored
            generation: Generation(0),
            created_ms: 0,
            description: description::read(&self.request)?,
            checksum,
        };
        let mut attributes = self.initiated(self.new_attributes()?);
        self.new_keys(&mut attributes).await?;
        let request = CreateUploadRequest { place: &place, record, attributes };
        let upload = done(self.storage.create_upload(request).await)?;
        let mut answer = document("InitiateMultipartUploadResult", |xml| {
            xml.text("Bucket", place.bucket.as_str());
            xml.text("Key", place.key.as_str());
            xml.value("UploadId", upload);
        });
        self.set_abort_headers(&mut answer, self.origin.now_ms);
        if let Some((algorithm, kind)) = checksum {
            set(&mut answer, "x-amz-checksum-algorithm", checksum::name(algorithm));
            set(&mut answer, "x-amz-checksum-type", checksum::kind_name(kind));
        }
        Ok(answer)
    }

    pub(crate) async fn upload_part(&self, mut body: Upload) -> S3Result<Answer> {
        let (place, upload) = (self.place()?, self.upload_id()?);
        let number = part_number(self.request.number("partNumber")?.unwrap_or_default())?;
        check_size(body.length())?;
        // before the body is sent: is the upload there, and which checksum do its parts carry?
        let (open, keys, attributes) = self.open_upload().await?;
        let shown = self.checksum_part(&mut body, &open.record)?;
        self.encrypt(&mut body, keys.as_ref(), Some((upload, number)));
        let request = PutPartRequest::new(&place, upload, number).in_class_of(&attributes);
        let mut written = done(self.storage.put_part(request, body).await)?;
        reveal(keys.as_ref(), &mut written.checksums);
        let mut answer = empty(StatusCode::OK);
        set(&mut answer, "etag", format!("\"{}\"", written.etag));
        for sum in written.checksums.iter().filter(|sum| Some(sum.algorithm) == shown) {
            set(&mut answer, checksum::header(sum.algorithm), checksum::encode(sum, 0));
        }
        Ok(answer)
    }

    pub(crate) async fn abort_upload(&self) -> S3Result<Answer> {
        done(
            self.storage.abort_upload(AbortRequest::new(&self.place()?, self.upload_id()?)).await,
        )?;
        Ok(empty(StatusCode::NO_CONTENT))
    }

    pub(crate) async fn complete_upload(&self, body: Upload) -> S3Result<Answer> {
        let (place, upload) = (self.place()?, self.upload_id()?);
        let (text, _share) = body.xml(self.storage).await?;
        let named = parse_parts(&xml::parse(&text)?)?;
        self.keeping_alive(None, self.complete_parts(place, upload, &named)).await
    }

    async fn complete_parts(
        &self,
        place: Place,
        upload: UploadId,
        named: &[Named],
    ) -> S3Result<Answer> {
        for _ in 0..TRIES_MAX {
            let precondition = done(self.precondition(&place).await)?;
            let (open, keys) = self.all_parts(self.sends_checksums(named)).await?;
            if let Some(done) = open.completed {
                if etag_of(named) != Some(done.etag) {
                    return Err(no_such_upload(upload));
                }
                // The checksum of an encrypted object is unreadable once the object is deleted.
                if keys.is_some() || !done.checksums.is_empty() {
                    self.verify_object(done.checksums.first(), named.len())?;
                }
                let version = self.version_of(&done).await?;
                return Ok(self.completed(done.etag, &done.checksums, version));
            }
            let mut whole = self.assemble(&choose(named, &open)?, &open.record)?;
            if let Some(concealer) =
                keys.as_ref().and_then(|keys| self.concealer(keys, Some((upload, 0))))
            {
                let of_parts =
                    whole.parts.iter_mut().filter_map(|(part, _)| part.checksum.as_mut());
                of_parts.chain(&mut whole.checksums).for_each(|sum| concealer.seal(sum));
            }
            let complete = CompleteRequest {
                place: &place,
                upload,
                condition: precondition.condition.clone(),
                parts: whole.parts,
                etag: whole.etag,
                checksums: whole.checksums,
                retention: self.default_retention(),
                token: self.token(),
            };
            match precondition.outcome(self.storage.complete_upload(complete).await) {
                Err(Failure::Changed) => {}
                other => {
                    let Written { etag, mut checksums, version, .. } = done(other)?;
                    reveal(keys.as_ref(), &mut checksums);
                    return Ok(self.completed(etag, &checksums, version));
                }
            }
        }
        Err(refusal(&Failure::Changed))
    }

    /// The upload with all its parts.
    async fn all_parts(&self, verifies: bool) -> S3Result<(Parts, Option<ObjectKeys>)> {
        let (place, upload) = (self.place()?, self.upload_id()?);
        let (mut all, attributes) =
            done(self.storage.parts(PartsRequest::new(&place, upload, 0, PARTS_PAGE)).await)?;
        while all.more {
            let after = all.parts.last().map_or(0, |part| part.number);
            let (page, _) = done(
                self.storage.parts(PartsRequest::new(&place, upload, after, PARTS_PAGE)).await,
            )?;
            // an upload that is completed meanwhile has no parts any more
            all.more = page.more && !page.parts.is_empty();
            all.completed = page.completed;
            all.parts.extend(page.parts);
        }
        let keys = self.decrypt_parts(&mut all, &attributes, verifies).await?;
        Ok((all, keys))
    }

    /// Computes the object from its parts, and checks it against the request's headers.
    fn assemble(&self, chosen: &[&PartRecord], upload: &UploadRecord) -> S3Result<Whole> {
        let size: u64 = chosen.iter().map(|part| part.size).sum();
        if let Some(given) = self.request.header("x-amz-mp-object-size")?
            && given.parse() != Ok(size)
        {
            let message = format!("the parts have {size} bytes, not {given}");
            return Err(S3Error::new(Code::InvalidRequest, message));
        }
        let md5 = chosen.iter().fold(Md5::new(), |md5, part| md5.chain_update(part.etag.md5));
        let parts = u32::try_from(chosen.len()).map_err(|_| Code::MalformedXML)?;
        let summary = |part: &PartRecord| PartSummary {
            number: part.number,
            size: part.size,
            checksum: upload
                .checksum
                .and_then(|(algorithm, _)| checksums::stored(part, algorithm).cloned()),
        };
        Ok(Whole {
            parts: chosen.iter().map(|part| (summary(part), part.object)).collect(),
            etag: Etag { md5: md5.finalize().into(), parts },
            checksums: self.checksum_object(chosen, upload)?.into_iter().collect(),
        })
    }

    /// The version that an earlier completion made. One that was `null`, or that is gone, is not named again.
    async fn version_of(&self, done: &ObjectRecord) -> S3Result<Option<VersionName>> {
        let name = VersionName::Id(VersionId::of_object(done.generation, done.object));
        let found =
            self.storage.get(GetRequest::new(&self.place()?, Some(name), Span::Nothing)).await;
        Ok(found.ok().and_then(|(found, _)| found.version))
    }

    fn completed(
        &self,
        etag: Etag,
        checksums: &[Checksum],
        version: Option<VersionName>,
    ) -> Answer {
        // not from a list of parts: what is kept of an earlier completion has none
        let parts = usize::try_from(etag.parts).unwrap_or(usize::MAX);
        let bucket = self.request.bucket.as_ref().map_or("", ashlar_types::BucketName::as_str);
        let key = self.request.key.as_ref().map_or("", ashlar_types::ObjectKey::as_str);
        let mut answer = document("CompleteMultipartUploadResult", |xml| {
            let scheme = crate::protocol::url::scheme(self.request.is_https);
            xml.text(
                "Location",
                format!("{scheme}://{}{}", self.request.host, self.request.resource),
            );
            xml.text("Bucket", bucket);
            xml.text("Key", key);
            xml.text("ETag", format!("\"{etag}\""));
            checksum_elements(xml, checksums, parts);
        });
        set_written_version(&mut answer, version);
        answer
    }

    pub(crate) async fn list_parts(&self) -> S3Result<Answer> {
        let (place, upload) = (self.place()?, self.upload_id()?);
        let asked = self.asked("max-parts")?;
        let marker = self.request.number("part-number-marker")?.unwrap_or(0);
        let after = u16::try_from(marker)
            .map_err(|_| S3Error::new(Code::InvalidArgument, "part-number-marker is too large"))?;
        let (mut page, attributes) = done(
            self.storage.parts(PartsRequest::new(&place, upload, after, asked.limit.max(1))).await,
        )?;
        if page.completed.is_some() {
            return Err(no_such_upload(upload));
        }
        if asked.limit == 0 {
            page.parts.clear();
            page.more = false;
        }
        self.decrypt_parts(&mut page, &attributes, false).await?;
        if page.record.checksum.is_none() {
            for part in &mut page.parts {
                part.checksums.retain(|sum| sum.algorithm != checksum::DEFAULT);
            }
        }
        let next = page.parts.last().map_or(after, |part| part.number);
        let mut answer = document("ListPartsResult", |xml| {
            xml.text("Bucket", place.bucket.as_str());
            asked.names.print(xml, "Key", place.key.as_str());
            asked.names.print_type(xml);
            xml.value("UploadId", upload);
            self.initiator(xml, &attributes);
            self.owner(xml, &attributes);
            xml.text("StorageClass", attributes.storage_class());
            upload_checksum_elements(xml, page.record.checksum);
            xml.value("PartNumberMarker", after);
            xml.value("NextPartNumberMarker", next);
            xml.value("MaxParts", asked.limit);
            xml.value("IsTruncated", page.more);
            page.parts.iter().for_each(|part| part_element(xml, part));
        });
        self.set_abort_headers(&mut answer, page.record.created_ms);
        Ok(answer)
    }

    pub(crate) async fn list_uploads(&self) -> S3Result<Answer> {
        let asked = self.asked("max-uploads")?;
        let query = &self.request.query;
        let key_marker = query.get("key-marker").unwrap_or_default();
        let id_marker = query.get("upload-id-marker").filter(|text| !text.is_empty());
        // without a key, S3 does not look at the id
        let after_upload = match id_marker.filter(|_| !key_marker.is_empty()) {
            None => None,
            Some(text) => Some(text.parse().map_err(|_| {
                S3Error::new(Code::InvalidArgument, "upload-id-marker is not a valid upload id")
            })?),
        };
        let list = self.list_behind(&asked, key_marker.as_bytes())?;
        let page = if asked.limit == 0 {
            done(self.storage.existing_bucket(self.bucket()?).await)?;
            Page { entries: Vec::new(), more: false }
        } else {
            done(self.storage.list_uploads(ListRequest { after_upload, ..list }).await)?
        };
        let bucket = self.bucket()?.as_str();
        Ok(document("ListMultipartUploadsResult", |xml| {
            xml.text("Bucket", bucket);
            asked.names.print(xml, "KeyMarker", key_marker);
            xml.text("UploadIdMarker", id_marker.unwrap_or_default());
            if page.more {
                let (key, upload) =
                    page.entries.last().map(|(entry, _)| next_upload(entry)).unwrap_or_default();
                asked.names.print(xml, "NextKeyMarker", &key);
                xml.text("NextUploadIdMarker", upload);
            }
            asked.names.print(xml, "Prefix", &asked.prefix);
            if let Some(delimiter) = &asked.delimiter {
                asked.names.print(xml, "Delimiter", delimiter);
            }
            asked.names.print_type(xml);
            xml.value("MaxUploads", asked.limit);
            xml.value("IsTruncated", page.more);
            for (entry, attributes) in &page.entries {
                match entry {
                    UploadEntry::Upload { key, upload, record } => xml.element("Upload", |xml| {
                        asked.names.print(xml, "Key", &lossy(key));
                        xml.value("UploadId", upload);
                        self.initiator(xml, attributes);
                        self.owner(xml, attributes);
                        xml.text("StorageClass", attributes.storage_class());
                        xml.text("Initiated", iso(record.created_ms));
                        upload_checksum_elements(xml, record.checksum);
                    }),
                    UploadEntry::CommonPrefix(prefix) => asked.names.print_common(xml, prefix),
                }
            }
        }))
    }
}

fn next_upload(entry: &UploadEntry) -> (String, String) {
    match entry {
        UploadEntry::Upload { key, upload, .. } => (lossy(key).into_owned(), upload.to_string()),
        UploadEntry::CommonPrefix(prefix) => (lossy(prefix).into_owned(), String::new()),
    }
}

fn upload_checksum_elements(xml: &mut Xml, checksum: Option<(ChecksumAlgorithm, ChecksumType)>) {
    if let Some((algorithm, kind)) = checksum {
        xml.text("ChecksumAlgorithm", checksum::name(algorithm));
        xml.text("ChecksumType", checksum::kind_name(kind));
    }
}

fn part_element(xml: &mut Xml, part: &PartRecord) {
    xml.element("Part", |xml| {
        xml.value("PartNumber", part.number);
        xml.text("LastModified", iso(part.modified_ms));
        xml.text("ETag", format!("\"{}\"", part.etag));
        xml.value("Size", part.size);
        for sum in &part.checksums {
            xml.text(checksum::element(sum.algorithm), checksum::encode(sum, 0));
        }
    });
}

/// The client's list: not empty, in ascending order.
fn parse_parts(root: &xml::Element) -> S3Result<Vec<Named>> {
    let named = root.children.iter().map(|child| match child.name.as_str() {
        "Part" => parse_part(child),
        _ => Err(Code::MalformedXML.into()),
    });
    let named = named.collect::<S3Result<Vec<_>>>()?;
    // The root is not checked: some SDKs name it after their own type, `CompletedMultipartUpload`.
    if named.is_empty() || named.len() > PARTS_MAX {
        return Err(Code::MalformedXML.into());
    }
    if named.windows(2).any(|pair| pair[0].number >= pair[1].number) {
        return Err(Code::InvalidPartOrder.into());
    }
    Ok(named)
}

fn parse_part(part: &xml::Element) -> S3Result<Named> {
    let number = part.text("PartNumber").and_then(|text| text.parse().ok());
    let number = part_number(number.ok_or(Code::MalformedXML)?)?;
    let etag = part.text("ETag").ok_or(Code::MalformedXML)?.parse().ok();
    let mut checksums = Vec::new();
    for field in part.children.iter().filter(|field| !field.is_empty()) {
        match checksum::ALL.iter().find(|row| row.3 == field.name) {
            Some((algorithm, ..)) if checksums.iter().any(|(seen, _)| seen == algorithm) => {
                return Err(Code::MalformedXML.into());
            }
            Some((algorithm, ..)) => {
                let text = part.text(&field.name).unwrap_or_default();
                checksums.push((*algorithm, checksum::decode(*algorithm, &text)?));
            }
            // Some clients send the entries of ListParts back unchanged.
            None if matches!(
                field.name.as_str(),
                "PartNumber" | "ETag" | "Size" | "LastModified"
            ) => {}
            None => return Err(Code::MalformedXML.into()),
        }
    }
    Ok(Named { number, etag, checksums })
}

fn no_such_upload(upload: UploadId) -> S3Error {
    S3Error::from(Code::NoSuchUpload).fact("UploadId", upload.to_string())
}

/// The ETag of an object whose parts are those that the client names: all that is left of an upload that was completed to
/// compare its list with.
fn etag_of(named: &[Named]) -> Option<Etag> {
    let mut md5 = Md5::new();
    for part in named {
        md5.update(part.etag?.md5);
    }
    Some(Etag { md5: md5.finalize().into(), parts: u32::try_from(named.len()).ok()? })
}

fn bad_part(number: u16) -> S3Error {
    S3Error::from(Code::InvalidPart).fact("PartNumber", number.to_string())
}

/// Finds the named parts among those that are there.
fn choose<'a>(named: &[Named], open: &'a Parts) -> S3Result<Vec<&'a PartRecord>> {
    let mut chosen = Vec::with_capacity(named.len());
    for name in named {
        let at = open.parts.binary_search_by_key(&name.number, |part| part.number).ok();
        let part = at.and_then(|at| open.parts.get(at)).filter(|part| name.etag == Some(part.etag));
        let part = part.ok_or_else(|| bad_part(name.number))?;
        checksums::verify_part(part, name, &open.record)?;
        chosen.push(part);
    }
    let but_last = chosen.iter().take(chosen.len() - 1);
    if let Some(small) = but_last.into_iter().find(|part| part.size < PART_BYTES_MIN) {
        return Err(S3Error::from(Code::EntityTooSmall)
            .fact("ProposedSize", small.size.to_string())
            .fact("MinSizeAllowed", PART_BYTES_MIN.to_string())
            .fact("PartNumber", small.number.to_string()));
    }
    Ok(chosen)
}
