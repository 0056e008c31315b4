//! The LDAP operations that sign-on needs (RFC 4511), one at a time on one connection.
//!
//! `ldap3` parses filters and encodes requests. It does not read replies: its client opens its own sockets and panics
//! on malformed messages, and its BER parser recurses without a limit.

use ashlar_host::Connection;
use bytes::BytesMut;
use ldap3::asn1::TagClass::{self, Application, Context, Universal};
use ldap3::asn1::{ASNTag, PL, StructureTag, Types, write};
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The limit on all replies of a connection together.
const REPLY_BYTES_MAX: usize = 4 << 20;
/// Message ids must fit in one octet.
const REQUESTS_MAX: u8 = 127;
const PAGE_ENTRIES: u16 = 500;
const PAGED_RESULTS_OID: &str = "1.2.840.113556.1.4.319";
/// Requests no attribute.
const DN_ONLY: &str = "1.1";
const START_TLS_OID: &str = "1.3.6.1.4.1.1466.20037";

// Tag numbers of requests.
const BIND: u64 = 0;
const UNBIND: u64 = 2;
const SEARCH: u64 = 3;
const EXTENDED: u64 = 23;

// Tag numbers of filters.
const AND: u64 = 0;
const NOT: u64 = 2;
const EQUALS: u64 = 3;

// Identifier octets in replies.
const BOOLEAN: u8 = 0x01;
const INTEGER: u8 = 0x02;
const STRING: u8 = 0x04;
const ENUMERATED: u8 = 0x0a;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const BIND_RESPONSE: u8 = 0x61;
const SEARCH_ENTRY: u8 = 0x64;
const SEARCH_DONE: u8 = 0x65;
const SEARCH_REFERENCE: u8 = 0x73;
const EXTENDED_RESPONSE: u8 = 0x78;
const CONTROLS: u8 = 0xa0;

pub(super) const INVALID_CREDENTIALS: u8 = 49;
const SIZE_LIMIT_EXCEEDED: u8 = 4;
const TRUNCATED: LdapError = LdapError::Refused(SIZE_LIMIT_EXCEEDED);

/// The server's own message is left out, because it could quote a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum LdapError {
    #[error("result code {0} ({name})", name = result_name(*.0))]
    Refused(u8),
    #[error("the reply is not the expected LDAP message")]
    Malformed,
    #[error("the replies exceed {REPLY_BYTES_MAX} bytes")]
    TooLarge,
    #[error("more than {REQUESTS_MAX} requests are needed; raise the server's size limit")]
    TooManyRequests,
    #[error("the filter is invalid")]
    Filter,
    #[error(transparent)]
    Io(#[from] io::Error),
}

type Result<T> = std::result::Result<T, LdapError>;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) dn: String,
    /// The values of the requested attribute.
    pub(super) values: Vec<String>,
}

/// The replies to one search request.
struct Batch {
    entries: Vec<Entry>,
    is_truncated: bool,
    /// Still encoded.
    controls: Vec<u8>,
}

pub(super) struct LdapClient {
    /// Unbuffered, so that nothing received before StartTLS can pass for an encrypted reply.
    stream: Box<dyn Connection>,
    message_id: u8,
    bytes_left: usize,
}

impl LdapClient {
    pub(super) fn new(stream: Box<dyn Connection>) -> Self {
        Self { stream, message_id: 0, bytes_left: REPLY_BYTES_MAX }
    }

    /// Returns the connection, ready for the TLS handshake.
    pub(super) async fn start_tls(mut self) -> Result<Box<dyn Connection>> {
        self.send(constructed(Application, EXTENDED, [primitive(Context, 0, START_TLS_OID)]), None)
            .await?;
        Reader(&self.receive().await?).result(EXTENDED_RESPONSE)?;
        Ok(self.stream)
    }

    pub(super) async fn bind(&mut self, dn: &str, password: &str) -> Result<()> {
        let fields = [small(Types::Integer, 3), string(dn), primitive(Context, 0, password)];
        self.send(constructed(Application, BIND, fields), None).await?;
        Reader(&self.receive().await?).result(BIND_RESPONSE)
    }

    /// Searches a subtree. References to other servers are ignored, and a truncated result is an error.
    pub(super) async fn search(
        &mut self,
        base: &str,
        filter: Filter,
        attribute: &str,
    ) -> Result<Vec<Entry>> {
        let batch = self.batch(base, filter, attribute, None).await?;
        if batch.is_truncated { Err(TRUNCATED) } else { Ok(batch.entries) }
    }

    /// Finds all matching entries, without attributes, even if they exceed the server's size limit.
    pub(super) async fn search_all(&mut self, base: &str, filter: &Filter) -> Result<Vec<Entry>> {
        let first = self.batch(base, filter.clone(), DN_ONLY, None).await?;
        if !first.is_truncated {
            return Ok(first.entries);
        }
        match self.search_pages(base, filter).await {
            // By default, OpenLDAP applies its limit to all pages together.
            Err(LdapError::Refused(_)) => self.search_rest(base, filter, first.entries).await,
            result => result,
        }
    }

    /// Searches with the paged results control (RFC 2696).
    async fn search_pages(&mut self, base: &str, filter: &Filter) -> Result<Vec<Entry>> {
        let (mut entries, mut cookie) = (Vec::new(), Vec::new());
        loop {
            let control = page_control(cookie)?;
            let batch = self.batch(base, filter.clone(), DN_ONLY, Some(control)).await?;
            if batch.is_truncated {
                return Err(TRUNCATED);
            }
            entries.extend(batch.entries);
            cookie = Reader(&batch.controls).page_cookie()?;
            if cookie.is_empty() {
                return Ok(entries);
            }
        }
    }

    /// Completes a truncated result by searching for the entries that it lacks.
    async fn search_rest(
        &mut self,
        base: &str,
        filter: &Filter,
        mut entries: Vec<Entry>,
    ) -> Result<Vec<Entry>> {
        loop {
            let batch = self.batch(base, filter.excluding(&entries), DN_ONLY, None).await?;
            // A server without `entryDN` returns nothing, or the same entries again.
            if batch.entries.first().is_none_or(|entry| entries.contains(entry)) {
                return Err(TRUNCATED);
            }
            entries.extend(batch.entries);
            if !batch.is_truncated {
                return Ok(entries);
            }
        }
    }

    async fn batch(
        &mut self,
        base: &str,
        filter: Filter,
        attribute: &str,
        control: Option<StructureTag>,
    ) -> Result<Batch> {
        let fields = [
            string(base),
            small(Types::Enumerated, 2), // the whole subtree
            small(Types::Enumerated, 0), // without following aliases
            small(Types::Integer, 0),    // size limit
            small(Types::Integer, 0),    // time limit
            small(Types::Boolean, 0),    // with values
            filter.0,
            sequence([string(attribute)]),
        ];
        self.send(constructed(Application, SEARCH, fields), control).await?;
        let mut entries = Vec::new();
        loop {
            let reply = self.receive().await?;
            match reply.first() {
                Some(&SEARCH_ENTRY) => entries.push(Reader(&reply).entry()?),
                Some(&SEARCH_REFERENCE) => {}
                _ => return Reader(&reply).batch(entries),
            }
        }
    }

    /// Ends the session, so that the server does not log a lost connection.
    pub(super) async fn unbind(mut self) {
        drop(self.send(primitive(Application, UNBIND, ""), None).await);
        drop(self.stream.shutdown().await);
    }

    async fn send(&mut self, operation: StructureTag, control: Option<StructureTag>) -> Result<()> {
        if self.message_id == REQUESTS_MAX {
            return Err(LdapError::TooManyRequests);
        }
        self.message_id += 1;
        let mut fields = vec![small(Types::Integer, self.message_id), operation];
        fields.extend(control.map(|control| constructed(Context, 0, [control])));
        let bytes = encode(sequence(fields))?;
        self.stream.write_all(&bytes).await?;
        Ok(self.stream.flush().await?)
    }

    /// The next reply to the last request, without its envelope.
    async fn receive(&mut self) -> Result<Vec<u8>> {
        let [tag, first] = self.stream.read_u16().await?.to_be_bytes();
        if tag != SEQUENCE {
            return Err(LdapError::Malformed);
        }
        let more = self.read(further_length_bytes(first)?).await?;
        let message = self.read(length(first, &more)).await?;
        let mut message = Reader(&message);
        if message.small(INTEGER)? != self.message_id {
            return Err(LdapError::Malformed);
        }
        Ok(message.0.to_vec())
    }

    async fn read(&mut self, count: usize) -> Result<Vec<u8>> {
        self.bytes_left = self.bytes_left.checked_sub(count).ok_or(LdapError::TooLarge)?;
        let mut bytes = vec![0; count];
        self.stream.read_exact(&mut bytes).await?;
        Ok(bytes)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Filter(StructureTag);

impl Filter {
    /// Replaces `%s` with `name` and `%d` with `dn`. Both are escaped, and neither is searched for placeholders.
    pub(super) fn new(template: &str, name: &str, dn: &str) -> Result<Self> {
        let (name, dn) = (ldap3::ldap_escape(name), ldap3::ldap_escape(dn));
        let pieces: Vec<_> =
            template.trim().split("%s").map(|piece| piece.replace("%d", &dn)).collect();
        let filter = ldap3::parse_filter(pieces.join(&name)).map_err(|()| LdapError::Filter)?;
        Ok(Self(filter.into_structure()))
    }

    /// Excludes entries by their `entryDN` attribute (RFC 5020).
    fn excluding(&self, entries: &[Entry]) -> Self {
        let mut terms = vec![self.0.clone()];
        for entry in entries {
            let same = constructed(Context, EQUALS, [string("entryDN"), string(entry.dn.as_str())]);
            terms.push(constructed(Context, NOT, [same]));
        }
        Self(constructed(Context, AND, terms))
    }
}

/// The unread part of a series of BER elements.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn result(mut self, tag: u8) -> Result<()> {
        match self.element(tag)?.small(ENUMERATED)? {
            0 => Ok(()),
            code => Err(LdapError::Refused(code)),
        }
    }

    fn batch(mut self, entries: Vec<Entry>) -> Result<Batch> {
        let is_truncated = match self.element(SEARCH_DONE)?.small(ENUMERATED)? {
            0 => false,
            SIZE_LIMIT_EXCEEDED => true,
            code => return Err(LdapError::Refused(code)),
        };
        Ok(Batch { entries, is_truncated, controls: self.0.to_vec() })
    }

    /// The cookie is empty after the last page.
    fn page_cookie(mut self) -> Result<Vec<u8>> {
        let mut controls = self.element(CONTROLS)?;
        loop {
            let mut control = controls.element(SEQUENCE)?;
            if control.text()? == PAGED_RESULTS_OID {
                if control.0.first() == Some(&BOOLEAN) {
                    control.element(BOOLEAN)?;
                }
                let mut value = control.element(STRING)?.element(SEQUENCE)?;
                value.element(INTEGER)?;
                return Ok(value.element(STRING)?.0.to_vec());
            }
        }
    }

    fn entry(mut self) -> Result<Entry> {
        let mut entry = self.element(SEARCH_ENTRY)?;
        let (dn, mut attributes, mut values) =
            (entry.text()?, entry.element(SEQUENCE)?, Vec::new());
        if !attributes.0.is_empty() {
            let mut attribute = attributes.element(SEQUENCE)?;
            attribute.element(STRING)?;
            let mut set = attribute.element(SET)?;
            while !set.0.is_empty() {
                values.push(set.text()?);
            }
        }
        Ok(Entry { dn, values })
    }

    fn text(&mut self) -> Result<String> {
        String::from_utf8(self.element(STRING)?.0.to_vec()).map_err(|_| LdapError::Malformed)
    }

    fn small(&mut self, tag: u8) -> Result<u8> {
        match self.element(tag)?.0 {
            [value] => Ok(*value),
            _ => Err(LdapError::Malformed),
        }
    }

    fn element(&mut self, tag: u8) -> Result<Self> {
        match *self.take(2)?.0 {
            [found, first] if found == tag => {
                let more = self.take(further_length_bytes(first)?)?;
                self.take(length(first, more.0))
            }
            _ => Err(LdapError::Malformed),
        }
    }

    fn take(&mut self, count: usize) -> Result<Self> {
        self.0.split_off(..count).map(Self).ok_or(LdapError::Malformed)
    }
}

fn further_length_bytes(first: u8) -> Result<usize> {
    match first {
        0..=0x7f => Ok(0),
        0x81..=0x84 => Ok(usize::from(first - 0x80)),
        _ => Err(LdapError::Malformed),
    }
}

fn length(first: u8, more: &[u8]) -> usize {
    let digits = more.iter().copied().map(usize::from);
    digits.reduce(|sum, digit| (sum << 8) | digit).unwrap_or_else(|| first.into())
}

fn page_control(cookie: Vec<u8>) -> io::Result<StructureTag> {
    let size = primitive(Universal, Types::Integer as u64, PAGE_ENTRIES.to_be_bytes());
    let value = encode(sequence([size, string(cookie)]))?;
    Ok(sequence([string(PAGED_RESULTS_OID), string(value)]))
}

fn encode(element: StructureTag) -> io::Result<Vec<u8>> {
    let mut bytes = BytesMut::new();
    write::encode_into(&mut bytes, element)?;
    Ok(bytes.into())
}

fn primitive(class: TagClass, id: u64, content: impl Into<Vec<u8>>) -> StructureTag {
    StructureTag { class, id, payload: PL::P(content.into()) }
}

fn constructed(class: TagClass, id: u64, fields: impl Into<Vec<StructureTag>>) -> StructureTag {
    StructureTag { class, id, payload: PL::C(fields.into()) }
}

fn sequence(fields: impl Into<Vec<StructureTag>>) -> StructureTag {
    constructed(Universal, Types::Sequence as u64, fields)
}

fn string(text: impl Into<Vec<u8>>) -> StructureTag {
    primitive(Universal, Types::OctetString as u64, text)
}

/// A value below 128.
fn small(kind: Types, value: u8) -> StructureTag {
    primitive(Universal, kind as u64, [value])
}

fn result_name(code: u8) -> &'static str {
    match code {
        2 => "protocol error or unsupported operation",
        SIZE_LIMIT_EXCEEDED => "size limit exceeded",
        10 => "referral to another server",
        32 => "no such object",
        34 => "invalid DN",
        INVALID_CREDENTIALS => "invalid credentials",
        50 => "insufficient access rights",
        _ => "see RFC 4511, appendix A",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An entry with a four-byte length, as Active Directory writes them, a reference and the result.
    const REPLIES: &[u8] = b"\x30\x84\0\0\0\x16\x02\x01\x01\x64\x11\x04\x03o=a\x30\x0a\x30\x08\x04\x01o\x31\x03\x04\x01a\
        \x30\x05\x02\x01\x01\x73\0\x30\x0c\x02\x01\x01\x65\x07\x0a\x01\0\x04\0\x04\0";

    async fn search(replies: &[u8]) -> Result<Vec<Entry>> {
        let (ours, mut theirs) = tokio::io::duplex(1024);
        theirs.write_all(replies).await?;
        theirs.shutdown().await?;
        LdapClient::new(Box::new(ours)).search("o=a", Filter::new("(o=a)", "", "")?, "o").await
    }

    #[tokio::test]
    async fn damaged_replies_are_errors() {
        let entries = [Entry { dn: "o=a".into(), values: vec!["a".into()] }];
        assert_eq!(search(REPLIES).await.unwrap(), entries);
        assert!(matches!(search(b"\x30\x84\xff\xff\xff\xff").await, Err(LdapError::TooLarge)));
        for position in 0..REPLIES.len() {
            assert!(search(&REPLIES[..position]).await.is_err());
            for byte in 0x80..=0xff {
                let mut damaged = REPLIES.to_vec();
                damaged[position] = byte;
                assert!(search(&damaged).await.ok().is_none_or(|found| found == entries));
            }
        }
    }

    #[test]
    fn a_name_is_always_one_literal_value() {
        for text in ["*", "a)(uid=*", "\\2a", "%d%s", "a\0", "é"] {
            let equality = Filter(constructed(Context, 3, [string("uid"), string(text)]));
            assert_eq!(Filter::new("(uid=%s)", text, "x").unwrap(), equality);
            assert_eq!(Filter::new("(uid=%d)", "x", text).unwrap(), equality);
        }
    }
}
