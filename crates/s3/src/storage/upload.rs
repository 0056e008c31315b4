//! The bytes that a client sends, with everything that was said about them verified as they pass.
//!
//! An [`Upload`] is read to its end and then asked for its verdict. Length, payload hash, chunk signatures, trailers,
//! Content-MD5 and checksums are compared here; a backend only supplies the MD5, which it needs for the ETag anyway and
//! computes in its own lane. Nothing is buffered but XML, for which the backend gives memory.

use super::buffer::{Buffer, FREE_BYTES};
use super::failure::refusal;
use super::keys::Concealer;
use super::{Content, Failure, Share, Storage};
use crate::protocol::checksum::{self, Hasher};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{BodyError, Request, RequestBody};
use crate::protocol::sha256::Sha256;
use crate::signature::chunked::Decoder;
use crate::signature::payload::Framing;
use ashlar_crypto::Encryptor;
use ashlar_types::{Checksum, ChecksumAlgorithm, Etag};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};

/// The largest object of one request, and the largest part.
pub(crate) const OBJECT_BYTES_MAX: u64 = 5 * 1024 * 1024 * 1024;
/// The largest XML.
const XML_BYTES_MAX: u64 = 2 * 1024 * 1024;

enum Source {
    Plain(RequestBody),
    FormFile(RequestBody),
    Chunked {
        body: RequestBody,
        decoder: Box<Decoder>,
        pending: Bytes,
    },
    /// A copy: the bytes come from an object of ours.
    Copied(Content),
}

/// What a checksum is compared with.
enum Expected {
    Value(Bytes),
    Trailer,
    Nothing,
}

/// See the module.
pub struct Upload {
    source: Source,
    length: u64,
    received: u64,
    ended: bool,
    payload_sha256: Option<(Box<Sha256>, [u8; 32])>,
    checksums: Vec<(Hasher, Expected)>,
    content_md5: Option<[u8; 16]>,
    trailers: Vec<(String, String)>,
    is_held: bool,
    encryptor: Option<Box<Encryptor>>,
    concealer: Option<Box<Concealer>>,
    /// Stored without being verified.
    declared: Option<Box<Checksum>>,
}

impl std::fmt::Debug for Upload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Upload").field("length", &self.length).finish_non_exhaustive()
    }
}

impl Upload {
    /// The body of a request.
    pub(crate) fn of(request: &Request, body: RequestBody, framing: Framing) -> S3Result<Self> {
        let has_trailer = matches!(framing, Framing::Chunked { has_trailer: true, .. });
        let (source, length_header, sha256) = match framing {
            Framing::FormFile => (Source::FormFile(body), "content-length", None),
            Framing::Plain { sha256 } => (Source::Plain(body), "content-length", sha256),
            Framing::Chunked { signer, has_trailer } => {
                let decoder = Box::new(Decoder::new(signer, has_trailer));
                let source = Source::Chunked { body, decoder, pending: Bytes::new() };
                (source, "x-amz-decoded-content-length", None)
            }
        };
        let length = declared(request, length_header)?;
        let payload_sha256 = sha256.map(|digest| (Box::default(), digest));
        Ok(Self {
            source,
            length,
            received: 0,
            ended: false,
            payload_sha256,
            checksums: expected_checksums(request, declared_trailers(request, has_trailer)?)?,
            content_md5: content_md5(request)?,
            trailers: Vec::new(),
            is_held: false,
            encryptor: None,
            concealer: None,
            declared: None,
        })
    }

    /// Bytes of an object of ours, or of a caller in this process: nothing was said about them that could be verified.
    pub fn copied(content: Content, length: u64) -> Self {
        Self {
            source: Source::Copied(content),
            length,
            received: 0,
            ended: false,
            payload_sha256: None,
            checksums: Vec::new(),
            content_md5: None,
            trailers: Vec::new(),
            is_held: false,
            encryptor: None,
            concealer: None,
            declared: None,
        }
    }

    /// The same bytes, which come from a read of the backend.
    pub(crate) fn held(self) -> Self {
        Self { is_held: true, ..self }
    }

    /// Verifies copied bytes against a checksum header. A trailer describes only the request's own, empty body.
    pub(crate) fn verified(self, request: &Request) -> S3Result<Self> {
        let mut checksums = expected_checksums(request, Vec::new())?;
        if request.header("x-amz-checksum-algorithm")?.is_none() {
            // `x-amz-sdk-checksum-algorithm` names the trailer's algorithm.
            checksums.retain(|(_, expected)| !matches!(expected, Expected::Nothing));
        }
        Ok(Self { checksums, ..self })
    }

    /// Whether the backend has given memory for them already, to the read from which they come.
    pub fn is_held(&self) -> bool {
        self.is_held
    }

    /// Whether the bytes come from this process rather than from a client's connection.
    pub fn is_copied(&self) -> bool {
        matches!(self.source, Source::Copied(_))
    }

    /// How many bytes were declared.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// False for the file of a form, whose [`Upload::length`] is only an upper bound.
    pub fn is_length_exact(&self) -> bool {
        !matches!(self.source, Source::FormFile(_))
    }

    pub(crate) fn encrypt(&mut self, encryptor: Encryptor, concealer: Option<Concealer>) {
        (self.encryptor, self.concealer) = (Some(Box::new(encryptor)), concealer.map(Box::new));
    }

    /// If there is one, the bytes must pass through it before they reach any disk.
    pub fn take_encryptor(&mut self) -> Option<Box<Encryptor>> {
        self.encryptor.take()
    }

    /// The ETag, given the MD5 of the plaintext.
    pub fn etag(&self, md5: [u8; 16]) -> Etag {
        Etag { md5: self.concealer.as_ref().map_or(md5, |concealer| concealer.etag(md5)), parts: 0 }
    }

    /// Stores the checksum of a replica's part. It cannot be computed here if the part is SSE-C ciphertext.
    pub(crate) fn declare(&mut self, checksum: Option<Checksum>) {
        self.declared = checksum.map(Box::new);
    }

    /// The algorithm of the checksum that the client gives.
    pub(crate) fn algorithm(&self) -> Option<ChecksumAlgorithm> {
        self.checksums.first().map(|(hasher, _)| hasher.algorithm())
    }

    /// Computes this one too, where the client did not give it.
    pub(crate) fn compute(&mut self, algorithm: ChecksumAlgorithm) {
        if self.algorithm() != Some(algorithm) {
            self.checksums.push((Hasher::new(algorithm), Expected::Nothing));
        }
    }

    /// The next bytes; `None` at the end, when all that was declared has come. An error: nothing may be stored.
    pub async fn next(&mut self) -> S3Result<Option<Bytes>> {
        while !self.ended {
            match self.pull().await? {
                Some(bytes) if bytes.is_empty() => {}
                Some(bytes) => {
                    self.pass(&bytes)?;
                    return Ok(Some(bytes));
                }
                None => self.end()?,
            }
        }
        Ok(None)
    }

    fn pass(&mut self, bytes: &[u8]) -> S3Result<()> {
        self.received += bytes.len() as u64;
        if self.received > self.length {
            return Err(S3Error::new(
                Code::IncompleteBody,
                "the body is longer than its declared length",
            ));
        }
        if let Some((digest, _)) = &mut self.payload_sha256 {
            digest.update(bytes);
        }
        self.checksums.iter_mut().for_each(|(hasher, _)| hasher.update(bytes));
        Ok(())
    }

    fn end(&mut self) -> S3Result<()> {
        self.ended = true;
        if let Source::Chunked { decoder, .. } = &mut self.source {
            let decoder = std::mem::replace(decoder, Box::new(Decoder::new(None, false)));
            self.trailers = decoder.finish()?;
            self.check_trailers()?;
        }
        if self.received < self.length && self.is_length_exact() {
            return Err(Code::IncompleteBody.into());
        }
        Ok(())
    }

    /// Only a declared checksum was computed, so no other can be verified.
    fn check_trailers(&self) -> S3Result<()> {
        let sent = self.trailers.iter().filter(|(name, _)| name.starts_with("x-amz-checksum-"));
        let declared = self.checksums.iter().filter(|(_, it)| matches!(it, Expected::Trailer));
        if sent.count() > declared.count() {
            let message = "a trailing checksum must be declared in x-amz-trailer and sent once";
            return Err(S3Error::new(Code::InvalidRequest, message));
        }
        Ok(())
    }

    async fn pull(&mut self) -> S3Result<Option<Bytes>> {
        match &mut self.source {
            Source::Plain(body) | Source::FormFile(body) => data(body).await,
            Source::Copied(content) => {
                content.next().await.transpose().map_err(|failure| refusal(&failure))
            }
            Source::Chunked { body, decoder, pending } => loop {
                if let Some(bytes) = decoder.take(pending)? {
                    return Ok(Some(bytes));
                }
                match data(body).await? {
                    Some(bytes) => *pending = bytes,
                    None => return Ok(None),
                }
            },
        }
    }

    /// The verdict over all the bytes, given their MD5: the checksums to be stored with them.
    pub fn finish(self, md5: [u8; 16]) -> Result<Vec<Checksum>, Failure> {
        if !self.ended {
            return Err(Failure::Internal("the body was verified before it was fully read".into()));
        }
        if self.content_md5.is_some_and(|given| given != md5) {
            let message = "the Content-MD5 does not match the bytes that were received";
            return Err(S3Error::new(Code::BadDigest, message).into());
        }
        if let Some((digest, given)) = self.payload_sha256
            && digest.finalize()[..] != given
        {
            return Err(S3Error::from(Code::XAmzContentSHA256Mismatch).into());
        }
        let mut checksums = Vec::with_capacity(self.checksums.len());
        for (hasher, expected) in self.checksums {
            let computed = hasher.finish();
            compare(&computed, &expected, &self.trailers)?;
            checksums.push(computed);
        }
        checksums.extend(self.declared.map(|checksum| *checksum));
        if let Some(concealer) = &self.concealer {
            checksums.iter_mut().for_each(|checksum| concealer.seal(checksum));
        }
        Ok(checksums)
    }

    /// All of a small body, verified, and memory for it and for what is read from it: to be held until the request is answered.
    pub(crate) async fn xml(mut self, storage: &dyn Storage) -> S3Result<(Bytes, Share)> {
        if self.length > XML_BYTES_MAX {
            let message =
                format!("the XML has {} bytes; the limit is {XML_BYTES_MAX}", self.length);
            return Err(S3Error::new(Code::MaxMessageLengthExceeded, message));
        }
        let mut buffer = Buffer::new(storage, FREE_BYTES);
        while let Some(bytes) = self.next().await? {
            buffer.push(&bytes).await?;
        }
        let (all, share) = buffer.finish().await?;
        let md5 = Md5::digest(&all).into();
        self.finish(md5).map_err(|failure| refusal(&failure))?;
        Ok((all, share))
    }
}

/// The next data of a body. A connection that breaks or stalls makes the body incomplete.
pub(crate) async fn data(body: &mut RequestBody) -> S3Result<Option<Bytes>> {
    loop {
        let frame = match body.frame().await {
            None => return Ok(None),
            Some(Ok(frame)) => frame,
            Some(Err(error)) => return Err(broken(&error)),
        };
        if let Ok(bytes) = frame.into_data() {
            return Ok(Some(bytes));
        }
    }
}

fn broken(error: &BodyError) -> S3Error {
    match error.downcast_ref::<S3Error>() {
        Some(error) => error.clone(),
        None => {
            S3Error::new(Code::IncompleteBody, format!("cannot read the request body: {error}"))
        }
    }
}

fn compare(
    computed: &Checksum,
    expected: &Expected,
    trailers: &[(String, String)],
) -> S3Result<()> {
    let header = checksum::header(computed.algorithm);
    let given = match expected {
        Expected::Nothing => return Ok(()),
        Expected::Value(value) => value.clone(),
        Expected::Trailer => {
            let value = trailers.iter().find(|(name, _)| name == header);
            let missing = || {
                let message =
                    format!("the trailer {header} is declared in x-amz-trailer but missing");
                S3Error::new(Code::InvalidRequest, message)
            };
            checksum::decode(computed.algorithm, &value.ok_or_else(missing)?.1)?
        }
    };
    if given == computed.value {
        return Ok(());
    }
    let name = checksum::name(computed.algorithm);
    let message = format!("the supplied {name} checksum does not match the received data");
    Err(S3Error::new(Code::BadDigest, message))
}

fn declared(request: &Request, header: &str) -> S3Result<u64> {
    let Some(text) = request.header(header)? else {
        // a POST or PUT without a body may say nothing
        let may_come = request.headers.contains_key(http::header::TRANSFER_ENCODING);
        let is_put = request.method == http::Method::PUT
            && request.key.is_some()
            && !request.query.has("acl");
        return if may_come || is_put || header != "content-length" {
            Err(Code::MissingContentLength.into())
        } else {
            Ok(0)
        };
    };
    text.parse()
        .map_err(|_| S3Error::new(Code::InvalidArgument, format!("{header} is not a number")))
}

fn content_md5(request: &Request) -> S3Result<Option<[u8; 16]>> {
    let Some(text) = request.header("content-md5")? else { return Ok(None) };
    let bytes = STANDARD.decode(text).map_err(|_| Code::InvalidDigest)?;
    Ok(Some(bytes.try_into().map_err(|_| Code::InvalidDigest)?))
}

/// The checksum that the client gives by header or trailer, or asks for.
fn expected_checksums(
    request: &Request,
    trailers: Vec<(Hasher, Expected)>,
) -> S3Result<Vec<(Hasher, Expected)>> {
    let mut found = trailers;
    // on completion, the header is about the parts together, not about the XML
    if !request.query.has("uploadId") || request.method != http::Method::POST {
        for (algorithm, _, header, _) in checksum::ALL {
            if let Some(text) = request.header(header)? {
                let value = checksum::decode(algorithm, text)?;
                found.push((Hasher::new(algorithm), Expected::Value(value)));
            }
        }
    }
    if found.len() > 1 {
        return Err(S3Error::new(
            Code::InvalidRequest,
            "only one x-amz-checksum-* value is allowed",
        ));
    }
    for header in ["x-amz-sdk-checksum-algorithm", "x-amz-checksum-algorithm"] {
        let Some(name) = request.header(header)? else { continue };
        let algorithm = checksum::parse_name(name)?;
        match found.first() {
            None => found.push((Hasher::new(algorithm), Expected::Nothing)),
            Some((hasher, _)) if hasher.algorithm() == algorithm => {}
            Some(_) => {
                let message = format!("{header} does not match the supplied checksum");
                return Err(S3Error::new(Code::InvalidRequest, message));
            }
        }
    }
    Ok(found)
}

fn declared_trailers(request: &Request, has_trailer: bool) -> S3Result<Vec<(Hasher, Expected)>> {
    let mut found = Vec::new();
    if let Some(text) = request.header("x-amz-trailer")? {
        for name in text.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            let name = name.to_ascii_lowercase();
            let algorithm =
                checksum::of_header(&name).filter(|_| has_trailer).ok_or_else(|| {
                    S3Error::new(
                        Code::InvalidRequest,
                        format!("the trailer '{name}' is not supported"),
                    )
                })?;
            found.push((Hasher::new(algorithm), Expected::Trailer));
        }
    }
    Ok(found)
}
