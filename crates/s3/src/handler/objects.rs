//! Operations on objects: put, get, head, delete, delete many.

use super::Handler;
use super::lifecycle::set_expiration;
use super::versions::not_read;
use crate::access::RequestRecord;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{BodyError, Request, parse_key};
use crate::protocol::response::{Answer, document, empty, set, set_named};
use crate::protocol::time::http_date;
use crate::protocol::version::{
    DELETE_MARKER, VERSION_ID, parse_version, set_version, set_written_version,
};
use crate::protocol::xml::{self, Xml};
use crate::protocol::{checksum, condition, description};
use crate::resources;
use crate::routing::Operation;
use crate::storage::failure::{done, refusal};
use crate::storage::keys::reveal;
use crate::storage::upload::{OBJECT_BYTES_MAX, Upload};
use crate::storage::{
    Content, DeleteRequest, DeleteVersionRequest, Deleted, Failure, Found, GetRequest, Place,
    PutRequest,
};
use ashlar_types::{
    Attributes, Checksum, ChecksumType, ForeignId, ObjectKey, ObjectRecord, Span, VersionName,
    WriteCondition,
};
use futures::StreamExt as _;
use http::{HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use std::task::Poll;

/// The number of headers in a typical response to GET or HEAD.
const USUAL_HEADERS: usize = 12;

/// Most keys of one DeleteObjects.
const DELETES_MAX: usize = 1000;
/// How many of them are under way at once: enough to fill a batch of each range's log.
const DELETES_AT_ONCE: usize = 64;

/// The headers that a `response-<header>` parameter can override.
const OVERRIDABLE: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];

/// A key or a version to be deleted, or why it cannot be.
struct Doomed {
    key: String,
    version: Option<String>,
    parsed: S3Result<(ObjectKey, Option<VersionName>)>,
    condition: WriteCondition,
}

impl Handler<'_> {
    pub(crate) async fn put_object(&self, mut body: Upload) -> S3Result<Answer> {
        check_size(body.length())?;
        self.check_checksum_type(ChecksumType::FullObject)?;
        body.compute(body.algorithm().unwrap_or(checksum::DEFAULT));
        let place = self.place()?;
        let precondition = done(self.precondition(&place).await)?;
        let mut put = PutRequest {
            place: &place,
            condition: precondition.condition.clone(),
            description: description::read(&self.request)?,
            attributes: self.new_attributes()?,
            token: self.token(),
        };
        let expiration = self.expiration(body.length(), self.origin.now_ms, &put.attributes);
        let keys = self.new_keys(&mut put.attributes).await?;
        self.encrypt(&mut body, keys.as_ref(), None);
        let mut written = done(precondition.outcome(self.storage.put(put, body).await))?;
        reveal(keys.as_ref(), &mut written.checksums);
        let mut answer = empty(StatusCode::OK);
        set(&mut answer, "etag", format!("\"{}\"", written.etag));
        set_checksums(&mut answer, &written.checksums, 0);
        set_written_version(&mut answer, written.version);
        set_expiration(&mut answer, expiration);
        Ok(answer)
    }

    /// Refuses another type of checksum than the object will have.
    pub(crate) fn check_checksum_type(&self, kind: ChecksumType) -> S3Result<()> {
        let asked = self.request.header("x-amz-checksum-type")?;
        let asked = asked.map(checksum::parse_kind).transpose()?;
        if asked.is_none_or(|asked| asked == kind) {
            return Ok(());
        }
        let message = format!("x-amz-checksum-type must be {}", checksum::kind_name(kind));
        Err(S3Error::new(Code::InvalidRequest, message))
    }

    /// Reads the object in the URL, and authorises the request against it.
    pub(crate) async fn read(
        &self,
        place: &Place,
        version: Option<VersionName>,
        span: Span,
    ) -> Result<(Found, Attributes), Failure> {
        self.served(place, version, self.storage.get(GetRequest::new(place, version, span)).await)
            .await
    }

    pub(crate) async fn get_object(&self) -> S3Result<Answer> {
        let version = self.version()?;
        let place = self.place()?;
        self.check_overrides()?;
        let is_head = self.operation == Operation::HeadObject;
        let wanted = self.span()?;
        let span = match wanted {
            Span::All if is_head => Span::Nothing,
            other => other,
        };
        let (mut found, mut attributes) = match self.read(&place, version, span).await {
            Err(failure @ (Failure::SpanOutside { .. } | Failure::NoSuchPart)) => {
                self.without_range(&place, version, &failure).await?
            }
            other => other.map_err(|failure| not_read(&failure, version))?,
        };
        self.check_read(&found)?;
        let mut is_part = !matches!(wanted, Span::All);
        if is_part && !condition::range_holds(&self.request, &found.record)? {
            let span = if is_head { Span::Nothing } else { Span::All };
            (found, attributes) = done(self.read(&place, version, span).await)?;
            // it may be another one by now
            self.check_read(&found)?;
            is_part = false;
        }
        let mut found = self.decrypt(found, &attributes).await?;
        if !is_head {
            found.content = done(started(found.content).await)?;
        }
        let expiration = self.expiration(found.record.size, found.record.modified_ms, &attributes);
        let mut answer = self.object_answer(found, wanted, is_part, is_head)?;
        set_expiration(
            &mut answer,
            expiration.filter(|_| version.is_none() && !self.authorizer.reads_past()),
        );
        resources::set_attribute_headers(&mut answer, &self.visible(attributes));
        Ok(answer)
    }

    /// Evaluates the preconditions. A 304 repeats the headers that caches need (RFC 9110, 15.4.5).
    pub(crate) fn check_read(&self, found: &Found) -> S3Result<()> {
        let mut error = match condition::check_read(&self.request, &found.record) {
            Err(error) if error.code == Code::NotModified => error,
            other => return other,
        };
        let stored = description::headers(&found.record.description);
        for name in ["cache-control", "expires"] {
            let stored = stored.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            let found = self.overrides().chain(stored).find(|header| header.0 == name);
            error.headers.extend(found.map(|header| (name, header.1.to_owned())));
        }
        error.headers.extend(found.version.map(|version| (VERSION_ID, version.to_string())));
        Err(error
            .header("etag", format!("\"{}\"", found.record.etag))
            .header("last-modified", http_date(found.record.modified_ms)))
    }

    pub(super) fn check_overrides(&self) -> S3Result<()> {
        if self.caller.is_anonymous() && self.overrides().next().is_some() {
            let message = "response-* parameters require a signed request";
            return Err(S3Error::new(Code::InvalidRequest, message));
        }
        Ok(())
    }

    /// The response headers that the query sets.
    pub(super) fn overrides(&self) -> impl Iterator<Item = (&str, &str)> {
        self.request.query.0.iter().filter_map(|(name, value)| {
            let header = name.strip_prefix("response-")?;
            (OVERRIDABLE.contains(&header) && !value.is_empty()).then_some((header, value.as_str()))
        })
    }

    /// What there is where the range lies outside of it. Conditions come before the range, and where `If-Range` does not hold
    /// there is none: RFC 9110, 13.2.2.
    async fn without_range(
        &self,
        place: &Place,
        version: Option<VersionName>,
        failure: &Failure,
    ) -> S3Result<(Found, Attributes)> {
        if condition::reads_conditionally(&self.request) {
            let (whole, attributes) = done(self.read(place, version, Span::Nothing).await)?;
            self.check_read(&whole)?;
            if !condition::range_holds(&self.request, &whole.record)? {
                return Ok((whole, attributes));
            }
        }
        Err(refusal(failure))
    }

    /// Which bytes are wanted. What is not one well-formed range is no range (RFC 9110, 14.2): the whole is answered.
    fn span(&self) -> S3Result<Span> {
        let range = self.request.list("range")?;
        let Some(part) = self.request.number("partNumber")? else {
            return Ok(parse_range(&range).unwrap_or(Span::All));
        };
        if !range.is_empty() {
            let message = "Range and partNumber cannot be used together";
            return Err(S3Error::new(Code::InvalidRequest, message));
        }
        Ok(Span::Part(part_number(part)?))
    }

    fn object_answer(
        &self,
        found: Found,
        wanted: Span,
        is_part: bool,
        is_head: bool,
    ) -> S3Result<Answer> {
        let Found { record, version, from, to, content: bytes } = found;
        let (from, to) = if is_part { (from, to) } else { (0, record.size) };
        // An empty part has no Content-Range, which a 206 requires.
        let status =
            if is_part && to > from { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
        let mut answer = if is_head { empty(status) } else { content(status, bytes) };
        answer.headers_mut().reserve(USUAL_HEADERS);
        describe(&mut answer, &record);
        set_version(&mut answer, version);
        let headers = answer.headers_mut();
        headers.insert(header::ACCEPT_RANGES, const { HeaderValue::from_static("bytes") });
        headers.insert(header::CONTENT_LENGTH, (to - from).into());
        if is_part && to > from {
            set(&mut answer, "content-range", format!("bytes {from}-{}/{}", to - 1, record.size));
        }
        if matches!(wanted, Span::Part(_)) && record.etag.parts > 0 {
            set(&mut answer, "x-amz-mp-parts-count", record.etag.parts.to_string());
        }
        self.set_read_checksums(&mut answer, &record, if is_part { wanted } else { Span::All })?;
        self.overrides().for_each(|(name, value)| set(&mut answer, name, value));
        Ok(answer)
    }

    /// Never a whole object's checksum on a range: clients compare it with what they got.
    fn set_read_checksums(
        &self,
        answer: &mut Answer,
        record: &ObjectRecord,
        span: Span,
    ) -> S3Result<()> {
        match self.request.header("x-amz-checksum-mode")? {
            None => return Ok(()),
            // SDKs differ in how they write it
            Some(mode) if mode.eq_ignore_ascii_case("ENABLED") => {}
            Some(other) => {
                let message = format!("x-amz-checksum-mode must be ENABLED, not '{other}'");
                return Err(S3Error::new(Code::InvalidArgument, message));
            }
        }
        match span {
            Span::All | Span::Nothing => {
                set_checksums(answer, &record.checksums, record.etag.parts as usize);
            }
            Span::Part(_) if record.etag.parts == 0 => set_checksums(answer, &record.checksums, 0),
            Span::Part(number) => {
                let part = record.parts.iter().find(|part| part.number == number);
                if let Some(sum) = part.and_then(|part| part.checksum.as_ref()) {
                    let value = checksum::encode(
                        &Checksum { kind: ChecksumType::FullObject, ..sum.clone() },
                        0,
                    );
                    set(answer, checksum::header(sum.algorithm), value);
                    let kind = record.checksums.first().map_or(sum.kind, |whole| whole.kind);
                    set(answer, "x-amz-checksum-type", checksum::kind_name(kind));
                }
            }
            Span::Between { .. } | Span::From(_) | Span::Last(_) => {}
        }
        Ok(())
    }

    pub(crate) async fn delete_object(&self) -> S3Result<Answer> {
        let condition = condition::of_write(&self.request)?;
        let (place, version) = (self.place()?, self.version()?);
        let deleted = self.delete(&place, version, condition).await?;
        let mut answer = empty(StatusCode::NO_CONTENT);
        set_version(&mut answer, deleted.version);
        if deleted.marker {
            set(&mut answer, DELETE_MARKER, "true");
        }
        Ok(answer)
    }

    /// Deletes the object of a key, or the version that is named.
    async fn delete(
        &self,
        place: &Place,
        version: Option<VersionName>,
        condition: WriteCondition,
    ) -> S3Result<Deleted> {
        let Some(version) = version else {
            // of many keys each is asked by itself whether this request has deleted it, so they may have the same token
            let request = DeleteRequest { place, condition, token: self.token() };
            return done(self.storage.delete(request).await);
        };
        if condition != WriteCondition::Always {
            return Err(S3Error::not_implemented("a conditional delete with a version id"));
        }
        let lock = self
            .has_object_lock()
            .then(|| self.lock_options(&place.key, Some(version)))
            .transpose()?;
        done(self.storage.delete_version(DeleteVersionRequest { place, version, lock }).await)
    }

    pub(crate) async fn delete_objects(&self, body: Upload) -> S3Result<Answer> {
        let (text, _share) = body.xml(self.storage).await?;
        let (mut doomed, quiet) = parse_deletes(&self.request, &xml::parse(&text)?)?;
        let has_policies = !self.caller.is_root_key() || self.state()?.settings.policy().is_some();
        for one in &mut doomed {
            if let Err(denial) = self.require_deletion(one) {
                one.parsed = Err(denial);
            }
            if has_policies {
                yield_now().await;
            }
        }
        // The request cannot be refused once a key is deleted.
        let result_bytes: usize = doomed.iter().map(result_bytes_of).sum();
        let shares = crate::storage::response_memory::reserve(self.storage, result_bytes).await?;
        let outcomes: Vec<(Doomed, S3Result<Deleted>)> = futures::stream::iter(doomed)
            .map(|doomed| async {
                let outcome = self.delete_one(&doomed).await;
                (doomed, outcome)
            })
            .buffered(DELETES_AT_ONCE)
            .collect()
            .await;
        let mut answer = document("DeleteResult", |xml| {
            for (doomed, outcome) in &outcomes {
                match outcome {
                    Ok(_) if quiet => {}
                    Ok(deleted) => xml.element("Deleted", |xml| {
                        name_deleted(xml, doomed);
                        name_marker(xml, doomed, deleted);
                    }),
                    Err(error) => xml.element("Error", |xml| {
                        name_deleted(xml, doomed);
                        xml.text("Code", error.code.as_str());
                        xml.text("Message", &error.message);
                    }),
                }
            }
        });
        let entries = outcomes.into_iter().map(|(Doomed { key, version, .. }, outcome)| {
            (key, version, outcome.err().map(|error| error.code.as_str()))
        });
        let record = RequestRecord { deleted: entries.collect(), ..self.record.clone() };
        answer.extensions_mut().insert(record);
        Ok(crate::storage::response_memory::hold(answer, shares))
    }

    fn require_deletion(&self, doomed: &Doomed) -> S3Result<()> {
        let (key, version) = doomed.parsed.clone()?;
        self.authorizer.foreign_ids.remember(doomed.version.as_deref().and_then(ForeignId::new));
        self.require_on(&key, version, "s3:DeleteObject")?;
        if matches!(doomed.condition, WriteCondition::Matches(_)) {
            self.require_on(&key, version, "s3:GetObject")?;
        }
        Ok(())
    }

    async fn delete_one(&self, doomed: &Doomed) -> S3Result<Deleted> {
        let (key, version) = doomed.parsed.clone()?;
        let place = Place { bucket: self.bucket()?.clone(), key };
        self.delete(&place, version, doomed.condition.clone()).await
    }
}

/// Lets other requests run between two decisions.
pub(super) async fn yield_now() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Estimates the size of a key's entry in the response.
fn result_bytes_of(doomed: &Doomed) -> usize {
    const MARKUP_BYTES: usize = 256;
    let escaped = |text: &str| -> usize {
        let is_special = |byte: u8| byte.is_ascii_control() || b"<>&'\"".contains(&byte);
        text.bytes().map(|byte| if is_special(byte) { "&quot;".len() } else { 1 }).sum()
    };
    let message = doomed.parsed.as_ref().err().map_or(0, |error| escaped(&error.message));
    MARKUP_BYTES + escaped(&doomed.key) + doomed.version.as_deref().map_or(0, escaped) + message
}

fn name_deleted(xml: &mut Xml, doomed: &Doomed) {
    xml.text("Key", &doomed.key);
    if let Some(version) = &doomed.version {
        xml.text("VersionId", version);
    }
}

/// The delete marker that was made or removed.
fn name_marker(xml: &mut Xml, doomed: &Doomed, deleted: &Deleted) {
    if let (true, Some(marker)) = (deleted.marker, deleted.version) {
        xml.value("DeleteMarker", true);
        xml.text(
            "DeleteMarkerVersionId",
            doomed.version.clone().unwrap_or_else(|| marker.to_string()),
        );
    }
}

fn parse_deletes(request: &Request, root: &xml::Element) -> S3Result<(Vec<Doomed>, bool)> {
    let malformed = || S3Error::from(Code::MalformedXML);
    if root.name != "Delete" {
        return Err(malformed());
    }
    let mut doomed = Vec::new();
    let mut quiet = false;
    for child in &root.children {
        match child.name.as_str() {
            "Object" => doomed.push(parse_delete(request, child)?),
            "Quiet" => {
                quiet = root
                    .text("Quiet")
                    .is_some_and(|text| text == "1" || text.eq_ignore_ascii_case("true"));
            }
            _ => return Err(malformed()),
        }
    }
    if doomed.is_empty() || doomed.len() > DELETES_MAX {
        return Err(malformed());
    }
    Ok((doomed, quiet))
}

fn parse_delete(request: &Request, object: &xml::Element) -> S3Result<Doomed> {
    let mut condition = WriteCondition::Always;
    for field in &object.children {
        match field.name.as_str() {
            "Key" | "VersionId" => {}
            "ETag" => {
                condition = condition::matches(&object.text("ETag").unwrap_or_default());
            }
            _ if field.is_empty() => {}
            name @ ("LastModifiedTime" | "Size") => {
                return Err(S3Error::not_implemented(format!("DeleteObjects with <{name}>")));
            }
            _ => return Err(Code::MalformedXML.into()),
        }
    }
    let key = request.stored_key(object.raw_text("Key").ok_or(Code::MalformedXML)?).to_owned();
    let version = object.text("VersionId").filter(|id| !id.is_empty());
    let named = version.as_deref().map(parse_version).transpose();
    let parsed = parse_key(&key).and_then(|key| named.map(|version| (key, version)));
    Ok(Doomed { key, version, parsed, condition })
}

/// Headers that every answer about an object has.
fn describe(answer: &mut Answer, record: &ObjectRecord) {
    for (name, value) in description::headers(&record.description) {
        set(answer, &name, value);
    }
    set_named(answer, header::ETAG, format!("\"{}\"", record.etag));
    set_named(answer, header::LAST_MODIFIED, http_date(record.modified_ms));
}

/// Sets the checksums and what they cover; `parts` of a multipart object.
pub(crate) fn set_checksums(answer: &mut Answer, checksums: &[Checksum], parts: usize) {
    for sum in checksums {
        set(answer, checksum::header(sum.algorithm), checksum::encode(sum, parts));
        set(answer, "x-amz-checksum-type", checksum::kind_name(sum.kind));
    }
}

pub(crate) fn check_size(bytes: u64) -> S3Result<()> {
    if bytes <= OBJECT_BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("{bytes} bytes exceed the 5 GiB limit per request; upload in smaller parts");
    Err(S3Error::new(Code::EntityTooLarge, message)
        .fact("ProposedSize", bytes.to_string())
        .fact("MaxSizeAllowed", OBJECT_BYTES_MAX.to_string()))
}

/// A part's number: 1 to 10,000.
pub(crate) fn part_number(number: u64) -> S3Result<u16> {
    let number = u16::try_from(number).ok().filter(|number| (1..=10_000).contains(number));
    number.ok_or_else(|| {
        S3Error::new(Code::InvalidArgument, "partNumber must be between 1 and 10000")
    })
}

/// One range of bytes, or nothing that is one.
pub(crate) fn parse_range(text: &str) -> Option<Span> {
    let (_, ranges) =
        text.split_once('=').filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"))?;
    // A list may have empty members (RFC 9110, 5.6.1.2).
    let (first, last) = ranges.trim_matches([',', ' ', '\t']).split_once('-')?;
    let number = |text: &str| {
        let is_digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        // beyond any object, so no more than its end
        is_digits.then(|| text.parse().unwrap_or(u64::MAX))
    };
    match (first, last) {
        ("", last) => Some(Span::Last(number(last)?)),
        (first, "") => Some(Span::From(number(first)?)),
        (first, last) => {
            let (first, last) = (number(first)?, number(last)?);
            (first <= last).then_some(Span::Between { first, last })
        }
    }
}

/// Waits for the first bytes, while a failure can still become an error response. They are then sent together with the head.
pub(super) async fn started(mut content: Content) -> Result<Content, Failure> {
    Ok(match content.next().await.transpose()? {
        Some(first) => futures::stream::iter([Ok(first)]).chain(content).boxed(),
        None => futures::stream::empty().boxed(),
    })
}

/// An object's bytes.
pub(super) fn content(status: StatusCode, content: Content) -> Answer {
    let frames = content.map(|bytes| {
        // the status has gone out: all that is left is to cut the connection
        bytes.map(Frame::data).map_err(|failure| Box::new(failure) as BodyError)
    });
    let mut answer = Response::new(StreamBody::new(frames).boxed_unsync());
    *answer.status_mut() = status;
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_one_range_is_none() {
        assert_eq!(parse_range("bytes=0-9"), Some(Span::Between { first: 0, last: 9 }));
        assert_eq!(parse_range("bytes=5-"), Some(Span::From(5)));
        assert_eq!(parse_range("bytes=-5"), Some(Span::Last(5)));
        for none in
            ["bytes=0-1,3-4", "bytes=9-0", "bytes=-", "bytes=a-b", "lines=0-1", "bytes=+1-2", ""]
        {
            assert_eq!(parse_range(none), None, "{none}");
        }
    }
}
