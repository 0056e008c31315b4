//! A signed request that was changed is either rejected or has the effect of the original (S1).
//!
//! The protocol lets a sender add unsigned standard headers such as `Range`, so the edits do not add those.

use super::wire::{Wire, populated, seeded};
use super::{crc32, version_2};
use crate::support::{Answer, Client, Form, call, encode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

type Header = (&'static str, &'static str);

const HEADERS: &[Header] = &[
    ("x-amz-copy-source", "/other/src"),
    ("x-amz-meta-added", "1"),
    ("x-amz-meta-colour", "blue"),
    ("x-amz-metadata-directive", "REPLACE"),
    ("x-amz-content-sha256", "UNSIGNED-PAYLOAD"),
    ("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
    ("host", "other.s3.test"),
];
const PARAMETERS: &[&str] =
    &["acl", "%61cl", "tagging", "uploads", "ownershipControls", "response-content-type=x", "v=3"];
/// Ways to claim that all headers are signed: a text and its replacement, in which `@` is the list of names.
const CLAIMS: &[(&str, &str)] = &[
    ("SHA256 ", "SHA256,SignedHeaders=@, "),
    ("SHA256 ", "SHA256 SignedHeaders=@, "),
    (", Signature", ", SignedHeaders=@, Signature"),
    ("Credential=", "Credential=,SignedHeaders=@,"),
    ("SignedHeaders=", "SignedHeaders=@;"),
    ("&X-Amz-Signature", "&X-Amz-SignedHeaders=@&X-Amz-Signature"),
    ("&X-Amz-Signature", "&x-amz-signedheaders=@&X-Amz-Signature"),
];

#[derive(Debug, Clone)]
enum Edit {
    Method(&'static str),
    AddParameter(&'static str),
    RemoveParameter(Index),
    InsertHeader(Header, Index),
    SetHeader(Header),
    HeaderInQuery(Header),
    RemoveHeader(Index),
    MoveHeaderToQuery(Index),
    /// Adds a header and claims that it is signed.
    Smuggle(Header, (&'static str, &'static str)),
    /// Replaces up to `length` characters of the target, the body or a header value.
    Splice {
        field: Index,
        at: Index,
        length: usize,
        text: &'static str,
    },
}

impl Edit {
    fn any() -> impl Strategy<Value = Self> {
        let index = any::<Index>;
        let texts =
            select(&["", " ", "/", ",", ";", "&", "=", "+", "%2F", "%", "0", "a", "A", "\r\n"]);
        prop_oneof![
            1 => select(&["GET", "PUT", "POST", "DELETE", "HEAD"]).prop_map(Self::Method),
            1 => select(PARAMETERS).prop_map(Self::AddParameter),
            1 => index().prop_map(Self::RemoveParameter),
            1 => (select(HEADERS), index()).prop_map(|(header, at)| Self::InsertHeader(header, at)),
            1 => select(HEADERS).prop_map(Self::SetHeader),
            1 => select(HEADERS).prop_map(Self::HeaderInQuery),
            1 => index().prop_map(Self::RemoveHeader),
            1 => index().prop_map(Self::MoveHeaderToQuery),
            3 => (select(HEADERS), select(CLAIMS)).prop_map(|(header, how)| Self::Smuggle(header, how)),
            8 => (index(), index(), 0..3_usize, texts)
                .prop_map(|(field, at, length, text)| Self::Splice { field, at, length, text }),
        ]
    }

    fn apply(&self, wire: &mut Wire) {
        let count = wire.headers.len();
        match *self {
            Self::Method(method) => wire.method = method.into(),
            Self::AddParameter(parameter) => wire.append_query(parameter),
            Self::RemoveParameter(at) => {
                let (path, query) = wire.target.split_once('?').unwrap_or((&wire.target, ""));
                let mut pairs: Vec<_> = query.split('&').collect();
                pairs.remove(at.index(pairs.len()));
                wire.target = format!("{path}?{}", pairs.join("&"));
            }
            Self::InsertHeader((name, value), at) => {
                wire.headers.insert(at.index(count + 1), (name.into(), value.into()));
            }
            Self::SetHeader((name, value)) => wire.set(name, value),
            Self::HeaderInQuery((name, value)) => wire.append_query(&format!("{name}={value}")),
            Self::RemoveHeader(at) => drop(wire.headers.remove(at.index(count))),
            Self::MoveHeaderToQuery(at) => {
                let (name, value) = wire.headers.remove(at.index(count));
                wire.append_query(&format!("{name}={}", encode(&value)));
            }
            Self::Smuggle((name, value), (from, to)) => {
                wire.set(name, value);
                let names: Vec<_> = wire.headers.iter().map(|pair| pair.0.as_str()).collect();
                let to = to.replace('@', &names.join(";"));
                for field in fields(wire) {
                    *field = field.replace(from, &to);
                }
            }
            Self::Splice { field, at, length, text } => {
                let field = fields(wire).nth(field.index(count + 2)).unwrap();
                let start = at.index(field.len() + 1);
                field.replace_range(start..field.len().min(start + length), text);
            }
        }
    }
}

fn fields(wire: &mut Wire) -> impl Iterator<Item = &mut String> {
    wire.headers.iter_mut().map(|pair| &mut pair.1).chain([&mut wire.target, &mut wire.body])
}

/// Requests in every form of signature. Content-MD5 protects the body where the signature does not.
fn originals() -> Vec<Wire> {
    let put = call("PUT", "/bkt/k").body("new content").header("x-amz-meta-colour", "red,green");
    let md5 = STANDARD.encode(Md5::digest(&put.body));
    let trailing = put.clone().with(|call| call.trailer = Some(crc32(&call.body)));
    let mut wires = Vec::from(
        [
            put.clone(),
            put.clone().form(Form::Chunks),
            trailing.clone().form(Form::ChunksTrailer),
            trailing.form(Form::UnsignedTrailer).header("content-md5", &md5),
        ]
        .map(Wire::of),
    );
    for call in [
        put.header("content-md5", md5),
        call("PUT", "/bkt/copy").header("x-amz-copy-source", "/bkt/k"),
        call("GET", "/bkt/k?response-content-language=de&versionId=null"),
        call("GET", "/bkt?versioning"),
        call("DELETE", "/bkt/k"),
    ] {
        let call = call.header("content-type", "text/plain");
        wires.extend([false, true].map(|presigned| version_2::signed(&call, presigned)));
        wires.extend(
            [Form::Unsigned, Form::Presigned(60)].map(|form| Wire::of(call.clone().form(form))),
        );
    }
    wires
}

fn describe(mut answer: Answer) -> String {
    answer.headers.remove("x-amz-request-id");
    answer.headers.remove("x-amz-id-2");
    let body = if answer.status.is_success() { answer.text() } else { "" };
    format!("{} {:?} {body}", answer.status, answer.headers)
}

fn state(client: &Client) -> [String; 6] {
    ["/", "/bkt", "/other", "/bkt?uploads", "/bkt/k", "/bkt/copy"]
        .map(|target| describe(Wire::of(call("GET", target)).send(client)))
}

proptest! {
    #![proptest_config(seeded(100))]

    #[test]
    fn s1_no_accepted_change_alters_the_effect(
        original in select(originals()),
        attempts in vec(vec(Edit::any(), 1..=2), 1..80),
    ) {
        let reference = populated();
        let before = state(&reference);
        let answer = original.send(&reference);
        prop_assert!(answer.status.is_success(), "{}", answer.text());
        let intended = (describe(answer), state(&reference));

        let mut client = populated();
        let mut rejected = Vec::new();
        for edits in attempts {
            let mut wire = original.clone();
            edits.iter().for_each(|edit| edit.apply(&mut wire));
            let Some(answer) = wire.try_send(&client) else { continue };
            // Without any signature the request is anonymous, and is routed before it is denied.
            let is_anonymous = wire.header("authorization").is_empty() && !wire.target.contains("Signature=");
            let status = answer.status.as_u16();
            let is_misrouted = matches!(status, 405 | 501) || answer.text().contains("NoSuchBucket");
            if matches!(status, 400 | 403 | 411) || (is_anonymous && is_misrouted) {
                rejected.push(wire);
            } else {
                prop_assert_eq!(&(describe(answer), state(&client)), &intended, "{:?}", wire);
                client = populated();
            }
        }
        for wire in rejected {
            wire.send(&client);
        }
        prop_assert_eq!(state(&client), before, "a rejected request had an effect");
    }
}

#[test]
fn s1_a_second_list_of_signed_headers_is_rejected() {
    let client = populated();
    let before = state(&client);
    for claim in &CLAIMS[..4] {
        let mut wire = Wire::of(call("PUT", "/bkt/k"));
        Edit::Smuggle(("x-amz-copy-source", "/other/src"), *claim).apply(&mut wire);
        wire.send(&client).is_error(400, "AuthorizationHeaderMalformed");
    }
    assert_eq!(state(&client), before);
}

#[test]
fn s1_white_space_cannot_change_the_source_of_a_copy() {
    let client = populated();
    Wire::of(call("PUT", "/bkt/a%20%20b")).send(&client).is(200);
    let mut wire = Wire::of(call("PUT", "/bkt/k").header("x-amz-copy-source", "/bkt/a b"));
    wire.set("x-amz-copy-source", "/bkt/a  b");
    wire.send(&client).is_error(400, "InvalidArgument");
}
