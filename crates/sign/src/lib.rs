//! An AWS Signature Version 4 signer for the admin client, the console, tests and benchmarks.
//!
//! Source: "Authenticating Requests (AWS Signature Version 4)" in the Amazon S3 API reference; the test below is
//! its published example.

use hmac::{Hmac, KeyInit as _, Mac};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// What the signature encodes: everything but letters, digits, `-`, `.`, `_` and `~`.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// In a path the slash stays.
const PATH: &AsciiSet = &QUERY.remove(b'/');

/// A key pair and the region that it signs for.
#[derive(Clone)]
pub struct Credentials {
    /// The access key id.
    pub access_key: String,
    /// The secret key.
    pub secret_key: String,
    /// The region in the scope of each signature.
    pub region: String,
}

/// The parts of a request that the signature covers.
pub struct Signed<'a> {
    /// The HTTP method.
    pub method: &'a str,
    /// `host:port`.
    pub host: &'a str,
    /// The path, already encoded by [`path`].
    pub path: &'a str,
    /// The query, sorted and encoded by [`query`].
    pub query: &'a str,
    /// The moment, as `20130524T000000Z`.
    pub amz_date: &'a str,
    /// The value of `x-amz-content-sha256`.
    pub payload: &'a str,
}

/// The path of a bucket and key, encoded once as S3 wants it.
pub fn path(bucket: &str, key: &str) -> String {
    match (bucket, key) {
        ("", _) => "/".to_owned(),
        (bucket, "") => format!("/{bucket}"),
        (bucket, key) => format!("/{bucket}/{}", utf8_percent_encode(key, PATH)),
    }
}

/// Percent-encodes the name or value of a query parameter.
pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, QUERY).to_string()
}

/// A query string in canonical form: encoded and sorted.
pub fn query(pairs: &[(&str, &str)]) -> String {
    let mut encoded: Vec<_> =
        pairs.iter().map(|(name, value)| (encode(name), encode(value))).collect();
    encoded.sort();
    encoded.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&")
}

/// The `Authorization` header of a request that signs only `host`, `x-amz-content-sha256` and `x-amz-date`.
pub fn authorization(credentials: &Credentials, request: &Signed<'_>) -> String {
    let Signed { method, host, path, query, amz_date, payload } = *request;
    let headers = &[("host", host), ("x-amz-content-sha256", payload), ("x-amz-date", amz_date)];
    Signer::new(credentials, amz_date)
        .authorization(&Head { method, path, headers, payload }, query)
}

/// A request with any set of signed headers.
pub struct Head<'a> {
    /// The HTTP method.
    pub method: &'a str,
    /// The encoded path.
    pub path: &'a str,
    /// The headers to sign, including `host`.
    pub headers: &'a [(&'a str, &'a str)],
    /// The hash of the body, `UNSIGNED-PAYLOAD` or a `STREAMING-` value.
    pub payload: &'a str,
}

impl Head<'_> {
    /// The list of header names, and the canonical header lines.
    fn canonical_headers(&self) -> (String, String) {
        let mut headers = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in self.headers {
            let words: Vec<_> = value.split_ascii_whitespace().collect();
            headers.entry(name.to_ascii_lowercase()).or_default().push(words.join(" "));
        }
        let lines = headers.iter().map(|(name, values)| format!("{name}:{}\n", values.join(",")));
        let lines = lines.collect();
        (headers.into_keys().collect::<Vec<_>>().join(";"), lines)
    }
}

/// The key for one day's signatures. Deriving it costs more than signing a request.
pub struct DayKey {
    scope: String,
    key: [u8; 32],
}

impl DayKey {
    /// Derives the key for the day of `amz_date`.
    pub fn new(credentials: &Credentials, amz_date: &str) -> Self {
        let Credentials { secret_key, region, .. } = credentials;
        let day = &amz_date[..8];
        let key = hmac(format!("AWS4{secret_key}").as_bytes(), day);
        let key = hmac(&hmac(&hmac(&key, region), "s3"), "aws4_request");
        Self { scope: format!("{day}/{region}/s3/aws4_request"), key }
    }

    /// Returns `None` if `amz_date` is on another day.
    pub fn signer<'a>(&self, access_key: &'a str, amz_date: &'a str) -> Option<Signer<'a>> {
        self.scope.starts_with(&amz_date[..8]).then(|| Signer {
            access_key,
            amz_date,
            scope: self.scope.clone(),
            key: self.key,
            previous: String::new(),
        })
    }
}

/// Signs one request: first its head, then any chunks, then any trailer.
pub struct Signer<'a> {
    access_key: &'a str,
    amz_date: &'a str,
    scope: String,
    key: [u8; 32],
    previous: String,
}

impl<'a> Signer<'a> {
    /// `amz_date` has the form `20130524T000000Z`.
    pub fn new(credentials: &'a Credentials, amz_date: &'a str) -> Self {
        let DayKey { scope, key } = DayKey::new(credentials, amz_date);
        let access_key = &credentials.access_key;
        Self { access_key, amz_date, scope, key, previous: String::new() }
    }

    /// Returns the `Authorization` header. `query` is the result of [`query`].
    pub fn authorization(&mut self, head: &Head<'_>, query: &str) -> String {
        let (names, lines) = head.canonical_headers();
        let signature = self.head(head, query, &names, &lines);
        let Self { access_key, scope, .. } = self;
        format!(
            "{ALGORITHM} Credential={access_key}/{scope}, SignedHeaders={names}, Signature={signature}"
        )
    }

    /// Returns the query of a URL that is valid for `seconds`. `parameters` are not encoded.
    pub fn presign(
        &mut self,
        head: &Head<'_>,
        parameters: &[(&str, &str)],
        seconds: u32,
    ) -> String {
        let (names, lines) = head.canonical_headers();
        let fields = [
            ("X-Amz-Algorithm", ALGORITHM),
            ("X-Amz-Credential", &format!("{}/{}", self.access_key, self.scope)),
            ("X-Amz-Date", self.amz_date),
            ("X-Amz-Expires", &seconds.to_string()),
            ("X-Amz-SignedHeaders", &names),
        ];
        let query = query(&[parameters, &fields].concat());
        format!("{query}&X-Amz-Signature={}", self.head(head, &query, &names, &lines))
    }

    /// Returns the signature of the next chunk.
    pub fn chunk(&mut self, bytes: &[u8]) -> String {
        self.sign("-PAYLOAD", &format!("{}\n{}\n{}", self.previous, sha256(""), sha256(bytes)))
    }

    /// Returns the signature of the trailing header.
    pub fn trailer(&mut self, name: &str, value: &str) -> String {
        let hash = sha256(format!("{name}:{value}\n"));
        self.sign("-TRAILER", &format!("{}\n{hash}", self.previous))
    }

    fn head(&mut self, head: &Head<'_>, query: &str, names: &str, lines: &str) -> String {
        self.sign(
            "",
            &sha256([head.method, head.path, query, lines, names, head.payload].join("\n")),
        )
    }

    fn sign(&mut self, suffix: &str, text: &str) -> String {
        let text = format!("{ALGORITHM}{suffix}\n{}\n{}\n{text}", self.amz_date, self.scope);
        self.previous = hex::encode(hmac(&self.key, &text));
        self.previous.clone()
    }
}

/// SHA-256 in hexadecimal.
pub fn sha256(bytes: impl AsRef<[u8]>) -> String {
    hex::encode(Sha256::digest(bytes))
}

fn hmac(key: &[u8], text: &str) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.update(text.as_bytes());
    mac.finalize().into_bytes().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    fn example() -> Credentials {
        Credentials {
            access_key: "AKIAIOSFODNN7EXAMPLE".into(),
            secret_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".into(),
            region: "us-east-1".into(),
        }
    }

    /// "Example: Get Bucket (List Objects)" of the S3 API reference.
    #[test]
    fn the_published_example_has_the_published_signature() {
        let request = Signed {
            method: "GET",
            host: "examplebucket.s3.amazonaws.com",
            path: "/",
            query: &query(&[("prefix", "J"), ("max-keys", "2")]),
            amz_date: "20130524T000000Z",
            payload: EMPTY,
        };
        let header = authorization(&example(), &request);
        let (_, signature) = header.rsplit_once('=').unwrap();
        assert_eq!(signature, "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7");
    }

    #[test]
    fn a_derived_key_is_valid_only_on_its_day() {
        let (key, late) = (DayKey::new(&example(), "20130524T000000Z"), "20130524T235959Z");
        let expected = Signer::new(&example(), late).chunk(b"data");
        assert_eq!(key.signer("id", late).unwrap().chunk(b"data"), expected);
        assert!(key.signer("id", "20130525T000000Z").is_none());
    }

    #[test]
    fn paths_keep_slashes_and_queries_do_not() {
        assert_eq!(path("b", "a/ä +%"), "/b/a/%C3%A4%20%2B%25");
        assert_eq!(query(&[("prefix", "a/b"), ("list-type", "2")]), "list-type=2&prefix=a%2Fb");
    }
}
