//! Requests to the S3 port, signed and not: an answer always comes, nobody acts without a signature (S1), and none of it is
//! a mistake of the server. A range is a slice of the object (C5).

#[path = "../../../crates/s3/tests/support/mod.rs"]
pub(crate) mod support;

use crate::block_on;
use http::header::AUTHORIZATION;
use http::{HeaderName, HeaderValue, StatusCode, Uri};
use std::cell::RefCell;
use support::{Call, Client, Form, call, sign, with_bucket};

const METHODS: [&str; 6] = ["GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS"];
const FORMS: [Form; 7] = [
    Form::Hashed,
    Form::Unsigned,
    Form::Presigned(60),
    Form::Chunks,
    Form::ChunksTrailer,
    Form::UnsignedTrailer,
    Form::Anonymous,
];

/// In the first byte: what is signed is damaged behind its signature.
const DAMAGED: u8 = 0x80;
/// A signature is the last of its header, in hexadecimal.
const SIGNATURE_LENGTH: usize = 64;

/// What the object `/bkt/there` has.
const CONTENT: &str = "some bytes";

thread_local! {
    /// What is sent in place of a body that was framed well.
    static RAW: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// How it is sent, then lines: the target, headers, an empty line, the body.
pub(crate) fn run(input: &[u8]) {
    let Some((&how, text)) = input.split_first() else { return };
    let Some(call) = read(how, text) else { return };
    let (is_anonymous, is_head) = (call.form == Form::Anonymous, call.method == "HEAD");
    let is_forged = how & DAMAGED != 0 && matches!(call.form, Form::Hashed | Form::Unsigned);
    block_on(async {
        let client = with_bucket().await;
        client.put("there", CONTENT).await.is(200);
        if is_forged {
            return send_forged(&client, &call).await;
        }
        let answer = client.send(call).await;
        let status = answer.status.as_u16();
        assert!(!is_fault(answer.status), "{status}: {}", String::from_utf8_lossy(&answer.body));
        assert!(!(is_anonymous && answer.status.is_success()), "S1: {status} without a signature");
        if status == 206 && !is_head {
            let range = answer.header("content-range");
            let wanted = range.map_or(Some(""), slice);
            assert_eq!(wanted.map(str::as_bytes), Some(&answer.body[..]), "C5: {range:?}");
        }
    });
}

pub(crate) fn is_fault(status: StatusCode) -> bool {
    status.is_server_error() && !matches!(status.as_u16(), 501 | 503)
}

/// Sends a request of whose signature the header was changed, as its body says: where, counted from the end, and by what.
async fn send_forged(client: &Client, call: &Call) {
    let mut request = sign(call);
    let mut claims = request.headers()[AUTHORIZATION].as_bytes().to_vec();
    let signature = claims[claims.len() - SIGNATURE_LENGTH..].to_vec();
    for step in call.body.as_chunks::<2>().0 {
        let at = claims.len() - 1 - usize::from(step[0]) * claims.len() / 256;
        claims[at] ^= step[1];
    }
    let is_there = claims.windows(SIGNATURE_LENGTH).any(|part| part == signature);
    // what no header may have nobody can send
    let Ok(claims) = HeaderValue::from_bytes(&claims) else { return };
    request.headers_mut().insert(AUTHORIZATION, claims);
    let status = Box::pin(client.service.call(request)).await.status();
    assert!(!is_fault(status), "{status}, because of a forged signature");
    assert!(is_there || !status.is_success(), "S1: {status} with a forged signature");
}

/// What the object has where a Content-Range says.
fn slice(range: &str) -> Option<&'static str> {
    let (bytes, length) = range.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = bytes.split_once('-')?;
    let is_whole = length.parse() == Ok(CONTENT.len());
    CONTENT.get(first.parse::<usize>().ok()?..=last.parse::<usize>().ok()?).filter(|_| is_whole)
}

fn read(how: u8, text: &[u8]) -> Option<Call> {
    let kind = usize::from(how & !DAMAGED);
    let method = METHODS[kind % METHODS.len()];
    let form = FORMS[kind / METHODS.len() % FORMS.len()];
    let end = text.windows(2).position(|pair| pair == b"\n\n").unwrap_or(text.len());
    let body = text.get(end + 2..).unwrap_or_default();
    let head = std::str::from_utf8(&text[..end]).ok()?;
    let mut lines = head.lines();
    let target = lines.next().filter(|target| can_be_signed(target))?;
    let mut call = call(method, target).form(form).body(body);
    for line in lines {
        let (name, value) = line.split_once(':')?;
        let name = HeaderName::from_bytes(name.trim().as_bytes()).ok()?;
        let value = HeaderValue::from_str(value.trim()).ok()?.to_str().ok()?.to_owned();
        // those are the client's own; but who does not sign may say that he did
        let is_own = matches!(name.as_str(), "host" | "content-length" | "transfer-encoding");
        if is_own || (name.as_str() == "authorization" && form != Form::Anonymous) {
            return None;
        }
        call = call.header(name.as_str(), value);
    }
    let is_framed = matches!(form, Form::Chunks | Form::ChunksTrailer | Form::UnsignedTrailer);
    if is_framed && how & DAMAGED != 0 {
        RAW.with_borrow_mut(|raw| *raw = body.to_vec());
        call = call.with(|call| call.tamper = |_| RAW.take());
    }
    Some(call)
}

/// The client of the tests signs no other target.
fn can_be_signed(target: &str) -> bool {
    let (_, query) = target.split_once('?').unwrap_or((target, ""));
    let is_text = |text: &str| percent_encoding::percent_decode_str(text).decode_utf8().is_ok();
    target.starts_with('/') && target.parse::<Uri>().is_ok() && is_text(query)
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let form = |form: u8, method: u8, damaged: u8| damaged | (form * 6 + method);
    let by_header = "/bkt/there\nx-amz-date: 20261223T000000Z\nauthorization: AWS4-HMAC-SHA256 Credential=AKIATEST/20261223/eu-test-1/s3/aws4_request, SignedHeaders=host;x-amz-date, Signature=00";
    let by_query = "/bkt/there?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIATEST%2F20261223%2Feu-test-1%2Fs3%2Faws4_request&X-Amz-Date=20261223T000000Z&X-Amz-Expires=60&X-Amz-SignedHeaders=host&X-Amz-Signature=00";
    let complete = "/bkt/key?uploadId=1\n\n<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>\"a\"</ETag></Part></CompleteMultipartUpload>";
    let delete = "/bkt?delete\ncontent-md5: 1B2M2Y8AsgTpgAmY7PhCfg==\n\n<Delete><Object><Key>a&#x1;</Key></Object></Delete>";
    let tags = "<Tagging><TagSet><Tag><Key>a&#xe4;</Key><Value>b c</Value></Tag><Tag><Key>d</Key><Value/></Tag></TagSet></Tagging>";
    let bucket_tags = format!("/bkt?tagging\n\n{tags}");
    let object_tags = format!("/bkt/there?tagging&versionId=null\n\n{tags}");
    let copy_tags = "/bkt/copy\nx-amz-copy-source: /bkt/there\nx-amz-tagging-directive: REPLACE\nx-amz-tagging: a=b";
    let texts = [
        (form(0, 1, 0), bucket_tags.as_str()),
        (form(0, 1, 0), object_tags.as_str()),
        (form(0, 1, 0), copy_tags),
        (
            form(0, 1, 0),
            "/bkt?acl\n\n<AccessControlPolicy><AccessControlList><Grant><Grantee><ID>owner-of-all</ID></Grantee><Permission>READ</Permission></Grant></AccessControlList></AccessControlPolicy>",
        ),
        (form(0, 1, 0), "/bkt/there?acl\nx-amz-grant-read: id=\"owner-of-all\", emailAddress=a@b"),
        (
            form(0, 1, 0),
            "/bkt?ownershipControls\n\n<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>",
        ),
        (
            form(0, 1, 0),
            "/bkt?publicAccessBlock\n\n<PublicAccessBlockConfiguration><BlockPublicAcls>true</BlockPublicAcls></PublicAccessBlockConfiguration>",
        ),
        (form(0, 1, 0), "/bkt/tagged\nx-amz-tagging: a%C3%A4=b+c&d&e=%2F\n\nbody"),
        (form(0, 0, 0), "/bkt/there\nrange: bytes=2-5\nif-none-match: \"x\""),
        (form(0, 0, 0), "/bkt?list-type=2&prefix=a%2F&delimiter=%2F&max-keys=2&encoding-type=url"),
        (form(0, 0, 0), "/bkt?versions&key-marker=a&version-id-marker=null"),
        (form(1, 1, 0), "/bkt/a%20b+c\nx-amz-meta-a: b\nx-amz-checksum-crc32: AAAAAA==\n\nbody"),
        (form(1, 1, 0), "/bkt/copy\nx-amz-copy-source: /bkt/there?versionId=null"),
        (form(0, 2, 0), complete),
        (form(0, 2, 0), delete),
        (form(2, 0, 0), "/bkt/there?response-content-type=text%2Fplain"),
        (form(3, 1, 0), "/bkt/chunks\n\nsome bytes"),
        (
            form(5, 1, DAMAGED),
            "/bkt/chunks\nx-amz-trailer: x-amz-checksum-crc32\n\n4\r\nbody\r\n0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n",
        ),
        (form(6, 0, 0), "/bkt/there"),
        (form(6, 0, 0), by_header),
        (form(6, 0, 0), by_query),
        (form(0, 0, DAMAGED), "/bkt/there\n\n\u{5}\u{1}"),
        (form(1, 1, DAMAGED), "/bkt/forged\n\n~\u{1}"),
        (
            form(0, 1, 0),
            "/bkt?versioning\n\n<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
        ),
    ];
    texts.into_iter().map(|(how, text)| [&[how], text.as_bytes()].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Else a mutation of a good request is one of something else.
    #[test]
    fn what_is_damaged_is_sent_like_what_is_not() {
        let how_of = |how: u8| {
            let call = read(how, b"/bkt/there").expect("it can be sent");
            (call.method, call.form)
        };
        for how in 0..u8::try_from(METHODS.len() * FORMS.len()).expect("few") {
            assert_eq!(how_of(how | DAMAGED), how_of(how));
        }
    }
}
