//! Reads a `multipart/form-data` body: the fields into memory, and the file as a stream.
//!
//! multer buffers everything that its input has ready and does not limit part headers. It is
//! therefore fed through a channel, one piece at a time and only when it cannot continue.

use super::disposition;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{BodyError, RequestBody};
use crate::storage::upload;
use bytes::Bytes;
use futures::channel::mpsc::{Sender, channel};
use futures::{FutureExt as _, TryStreamExt as _};
use http::header::CONTENT_DISPOSITION;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use multer::{Field, Multipart};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::pin::pin;

/// The limit on everything before the file, and again on everything after it. S3 allows 20 KB.
const FIELDS_BYTES_MAX: usize = 32 * 1024;
/// RFC 2046 allows 70.
const BOUNDARY_BYTES_MAX: usize = 256;
/// Fields that cannot hold a list, besides the `x-amz-*` options.
const SINGLE: &[&str] = &[
    "acl",
    "awsaccesskeyid",
    "bucket",
    "key",
    "policy",
    "redirect",
    "signature",
    "success_action_redirect",
];
const FILE_NAME: &str = "${filename}";

/// The fields that precede the file, by lower-case name.
pub(crate) type Fields = BTreeMap<String, String>;

/// The unread file of a form.
pub(super) struct File {
    input: Input,
    parser: Multipart<'static>,
    field: Field<'static>,
}

struct Input {
    body: RequestBody,
    unsent: Bytes,
    sender: Sender<Result<Bytes, Infallible>>,
    /// How many more bytes the parser may have.
    allowance: usize,
}

/// Reads up to the start of the file, and expands `${filename}` in the fields.
pub(super) async fn read(content_type: &str, body: RequestBody) -> S3Result<(Fields, File)> {
    let boundary = multer::parse_boundary(content_type).map_err(malformed)?;
    if boundary.len() > BOUNDARY_BYTES_MAX {
        return Err(malformed("the boundary is too long"));
    }
    let (sender, receiver) = channel(1);
    let mut parser = Multipart::new(receiver, boundary);
    let mut input = Input { body, unsent: Bytes::new(), sender, allowance: FIELDS_BYTES_MAX };
    let mut fields = Fields::new();
    while let Some(field) = input.drive(parser.next_field()).await? {
        if is_file(&field) {
            expand(&mut fields, &parameter(&field, "filename").unwrap_or_default())?;
            return Ok((fields, File { input, parser, field }));
        }
        let name = parameter(&field, "name")
            .ok_or_else(|| malformed("a field has no name"))?
            .to_ascii_lowercase();
        let value = String::from_utf8(input.drive(field.bytes()).await?.into())
            .map_err(|_| malformed(format!("the field '{name}' is not UTF-8")))?;
        add(&mut fields, name, value)?;
    }
    Err(not_one_file())
}

impl File {
    /// The file's bytes. The body fails unless their number is in `sizes` and the form is complete.
    pub(super) fn into_body(mut self, sizes: RangeInclusive<u64>) -> RequestBody {
        self.input.allowance = usize::MAX;
        let (min, max) = sizes.into_inner();
        let frames = futures::stream::try_unfold((self, 0), move |(mut file, size)| async move {
            let bytes = file.input.drive(file.field.chunk()).await?;
            let size = size + bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
            match bytes {
                Some(_) if size > max => Err(too_large(size, max)),
                Some(bytes) => Ok(Some((Frame::data(bytes), (file, size)))),
                None if size < min => Err(too_small(size, min)),
                None => file.finish().await.map(|()| None),
            }
        });
        StreamBody::new(frames.map_err(BodyError::from)).boxed_unsync()
    }

    /// Skips the fields after the file, such as a submit button, as S3 does.
    async fn finish(self) -> S3Result<()> {
        let Self { mut input, mut parser, field } = self;
        drop(field);
        input.allowance = FIELDS_BYTES_MAX;
        while let Some(field) = input.drive(parser.next_field()).await? {
            if is_file(&field) {
                return Err(not_one_file());
            }
        }
        // Unread bytes would keep the connection from being reused.
        while input.next().await?.is_some() {}
        Ok(())
    }
}

impl Input {
    /// Feeds the parser until `step` finishes.
    async fn drive<T>(&mut self, step: impl Future<Output = multer::Result<T>>) -> S3Result<T> {
        let mut step = pin!(step);
        loop {
            if let Some(result) = step.as_mut().now_or_never() {
                return result.map_err(malformed);
            }
            let piece =
                self.next().await?.ok_or_else(|| malformed("the final boundary is missing"))?;
            // Every poll of the parser empties the channel.
            self.sender.try_send(Ok(piece)).map_err(|_| Code::InternalError)?;
        }
    }

    /// The next piece of the body that fits the allowance.
    async fn next(&mut self) -> S3Result<Option<Bytes>> {
        if self.unsent.is_empty() {
            let Some(bytes) = upload::data(&mut self.body).await? else { return Ok(None) };
            self.unsent = bytes;
        }
        if self.allowance == 0 {
            return Err(Code::MaxPostPreDataLengthExceededError.into());
        }
        let piece = self.unsent.split_to(self.unsent.len().min(self.allowance));
        self.allowance -= piece.len();
        Ok(Some(piece))
    }
}

/// As in S3, the values of a repeated field are joined by commas before the policy is checked.
fn add(fields: &mut Fields, name: String, value: String) -> S3Result<()> {
    let is_single = SINGLE.contains(&name.as_str())
        || (name.starts_with("x-amz-") && !name.starts_with("x-amz-meta-"));
    if is_single && fields.contains_key(&name) {
        let message = format!("the form field '{name}' must not be repeated");
        return Err(S3Error::new(Code::InvalidArgument, message));
    }
    fields.entry(name).and_modify(|all| all.extend([",", value.as_str()])).or_insert(value);
    Ok(())
}

fn parameter(field: &Field<'_>, name: &str) -> Option<String> {
    disposition::parameter(field.headers().get(CONTENT_DISPOSITION)?.as_bytes(), name)
}

fn is_file(field: &Field<'_>) -> bool {
    parameter(field, "name").is_some_and(|name| name.eq_ignore_ascii_case("file"))
}

fn expand(fields: &mut Fields, path: &str) -> S3Result<()> {
    let name = path.rsplit(['/', '\\']).next().unwrap_or_default();
    let uses: usize = fields.values().map(|value| value.matches(FILE_NAME).count()).sum();
    if uses * name.len() > FIELDS_BYTES_MAX {
        return Err(Code::MaxPostPreDataLengthExceededError.into());
    }
    for value in fields.values_mut() {
        *value = value.replace(FILE_NAME, name);
    }
    Ok(())
}

fn too_large(size: u64, max: u64) -> S3Error {
    S3Error::new(Code::EntityTooLarge, format!("the file exceeds the form's limit of {max} bytes"))
        .fact("ProposedSize", size.to_string())
        .fact("MaxSizeAllowed", max.to_string())
}

fn too_small(size: u64, min: u64) -> S3Error {
    S3Error::new(Code::EntityTooSmall, format!("the form requires a file of at least {min} bytes"))
        .fact("ProposedSize", size.to_string())
        .fact("MinSizeAllowed", min.to_string())
}

fn not_one_file() -> S3Error {
    S3Error::new(Code::InvalidArgument, "the form must have exactly one field named 'file'")
}

fn malformed(cause: impl std::fmt::Display) -> S3Error {
    let code = Code::MalformedPOSTRequest;
    S3Error::new(code, format!("{}: {cause}", code.message()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt as _;

    const TYPE: &str = "multipart/form-data; boundary=edge";
    const CONTENT: &str = "\r\r\n--edg\r\n-\r";

    fn ready<T>(work: impl Future<Output = T>) -> T {
        work.now_or_never().expect("the body is in memory")
    }

    fn part(name: &str, value: &str) -> String {
        let header = format!("Content-Disposition: form-data; name=\"{name}\"; filename=\"d/f\"");
        format!("--edge\r\n{header}\r\n\r\n{value}\r\n")
    }

    fn form() -> String {
        part("Key", "a/${filename}") + &part("file", CONTENT) + &part("late", "x") + "--edge--"
    }

    fn body(pieces: impl Iterator<Item = Bytes> + Send + 'static) -> RequestBody {
        let frames = futures::stream::iter(pieces).map(|piece| Ok(Frame::data(piece)));
        StreamBody::new(frames).boxed_unsync()
    }

    fn parse(text: &str, piece_bytes: usize) -> Result<(Fields, Bytes), BodyError> {
        let pieces: Vec<_> =
            text.as_bytes().chunks(piece_bytes).map(Bytes::copy_from_slice).collect();
        let (fields, file) = ready(read(TYPE, body(pieces.into_iter())))?;
        Ok((fields, ready(file.into_body(0..=100).collect())?.to_bytes()))
    }

    #[test]
    fn packet_boundaries_do_not_matter() {
        let expected = (Fields::from([("key".into(), "a/f".into())]), Bytes::from(CONTENT));
        for piece_bytes in 1..=form().len() {
            assert_eq!(parse(&form(), piece_bytes).expect("valid"), expected, "{piece_bytes}");
        }
    }

    #[test]
    fn every_truncated_form_fails() {
        for length in 0..form().len() {
            assert!(parse(&form()[..length], 7).is_err(), "{length}");
        }
    }

    #[test]
    fn endless_input_stops_at_a_limit() {
        let code = |start: String| {
            let pieces =
                [start.into()].into_iter().chain(std::iter::repeat(vec![b'x'; 999].into()));
            ready(async {
                let mut file = read(TYPE, body(pieces)).await?.1.into_body(0..=100_000);
                while upload::data(&mut file).await?.is_some() {}
                Ok(())
            })
            .map_err(|error: S3Error| error.code)
        };
        for start in [String::new(), "--edge\r\n".into(), part("key", ""), form()] {
            assert_eq!(code(start), Err(Code::MaxPostPreDataLengthExceededError));
        }
        assert_eq!(code(part("file", "")), Err(Code::EntityTooLarge));
    }
}
