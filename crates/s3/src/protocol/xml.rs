//! XML, as little of it as S3 needs: a writer that escapes what XML cannot carry, and a reader into a small tree.
//!
//! The reader takes at most 2 MiB (its callers see to that), a few levels and 100,000 elements, each of which costs more
//! memory than its text; no DTD, no entity but the five of XML.
//! Control characters in keys are written as references (`&#x1;`), as S3 does: not XML 1.0 to the letter, but what
//! clients read.

mod schema;

pub(crate) use schema::parse_setting;

use super::error::{Code, S3Error, S3Result};
use quick_xml::Reader;
use quick_xml::events::Event;
use std::fmt::Write as _;

/// Deeper than any request of S3.
const DEPTH_MAX: usize = 16;
/// More than a list of 10,000 parts has, with all that may be said of each.
const ELEMENTS_MAX: usize = 100_000;

/// An element that was read.
#[derive(Debug, Default)]
pub struct Element {
    /// The name without its namespace.
    pub name: String,
    /// The child elements, in order.
    pub children: Vec<Element>,
    content: String,
}

impl Element {
    /// The text of the first child of that name.
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        self.child(name).map(|child| child.content.trim().to_owned())
    }

    /// The text of the first child of that name, as it stands: a key may begin with a space.
    pub fn raw_text(&self, name: &str) -> Option<&str> {
        self.child(name).map(|child| child.content.as_str())
    }

    /// The element's own text, as it stands.
    pub fn content(&self) -> &str {
        &self.content
    }

    pub(crate) fn set_text(&mut self, text: &str) {
        text.clone_into(&mut self.content);
    }

    /// Whether the element has neither text nor children.
    pub(crate) fn is_empty(&self) -> bool {
        self.children.is_empty() && self.content.trim().is_empty()
    }

    /// The first child of that name.
    pub(crate) fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }
}

fn malformed(detail: impl std::fmt::Display) -> S3Error {
    S3Error::new(Code::MalformedXML, format!("the XML is not well formed: {detail}"))
}

/// Reads a document: its root element.
pub fn parse(bytes: &[u8]) -> S3Result<Element> {
    let text = std::str::from_utf8(bytes).map_err(malformed)?;
    let mut reader = Reader::from_str(text);
    // the first is the document; its only child is the root
    let mut open = vec![Element::default()];
    let mut elements = 0;
    loop {
        let event = reader.read_event().map_err(malformed)?;
        if matches!(event, Event::Start(_) | Event::Empty(_)) {
            elements += 1;
            if elements > ELEMENTS_MAX {
                return Err(malformed("too many elements"));
            }
        }
        match event {
            Event::Start(start) => {
                if open.len() > DEPTH_MAX {
                    return Err(malformed("elements are nested too deeply"));
                }
                open.push(named(start.local_name().as_ref()));
            }
            Event::Empty(start) => add_child(&mut open, named(start.local_name().as_ref()))?,
            Event::End(_) => {
                let done = open.pop().ok_or_else(|| malformed("end tag without a start tag"))?;
                add_child(&mut open, done)?;
            }
            Event::Text(text) => add_text(&mut open, &text.xml10_content())?,
            Event::CData(text) => add_text(&mut open, &text.xml10_content())?,
            Event::GeneralRef(reference) => {
                let letter = resolve(&reference.xml10_content());
                let letter = letter.ok_or_else(|| malformed("an unknown entity or character"))?;
                add_text(&mut open, letter.encode_utf8(&mut [0; 4]))?;
            }
            Event::DocType(_) => return Err(malformed("a document type is not allowed")),
            Event::Comment(_) | Event::Decl(_) | Event::PI(_) => {}
            Event::Eof => break,
        }
    }
    match (open.pop(), open.is_empty()) {
        (Some(mut document), true) if document.children.len() == 1 => {
            document.children.pop().ok_or_else(|| malformed("empty"))
        }
        _ => Err(malformed("one root element is expected")),
    }
}

/// Unlike quick-xml, this accepts the characters that XML forbids, because a key may contain them.
fn resolve(reference: &str) -> Option<char> {
    let Some(number) = reference.strip_prefix('#') else {
        return quick_xml::escape::resolve_predefined_entity(reference)?.chars().next();
    };
    let (digits, radix) = number.strip_prefix('x').map_or((number, 10), |digits| (digits, 16));
    if digits.starts_with('+') {
        return None;
    }
    char::from_u32(u32::from_str_radix(digits, radix).ok()?)
}

pub(crate) fn named(name: impl AsRef<[u8]>) -> Element {
    Element { name: String::from_utf8_lossy(name.as_ref()).into_owned(), ..Element::default() }
}

fn add_child(open: &mut [Element], child: Element) -> S3Result<()> {
    open.last_mut().ok_or_else(|| malformed("end tag without a start tag"))?.children.push(child);
    Ok(())
}

fn add_text(open: &mut [Element], text: &str) -> S3Result<()> {
    open.last_mut().ok_or_else(|| malformed("text without an element"))?.content.push_str(text);
    Ok(())
}

/// Writes a document.
pub(crate) struct Xml(String);

/// The first line of every document.
pub(crate) const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
/// The name space of S3's answers.
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

impl Xml {
    /// A document with a root in the name space of S3.
    pub(crate) fn document(root: &str, fill: impl FnOnce(&mut Self)) -> String {
        let mut xml = Self(String::with_capacity(512));
        xml.0.push_str(DECLARATION);
        // writing to a string does not fail
        let _ = write!(xml.0, "<{root} xmlns=\"{NAMESPACE}\">");
        fill(&mut xml);
        let _ = write!(xml.0, "</{root}>");
        xml.0
    }

    /// A document without a name space: an error.
    pub(crate) fn plain(root: &str, fill: impl FnOnce(&mut Self)) -> String {
        let mut xml = Self(String::with_capacity(256));
        xml.0.push_str(DECLARATION);
        xml.element(root, fill);
        xml.0
    }

    /// An element with children.
    pub(crate) fn element(&mut self, name: &str, fill: impl FnOnce(&mut Self)) {
        self.0.push('<');
        self.0.push_str(name);
        self.0.push('>');
        fill(self);
        self.0.push_str("</");
        self.0.push_str(name);
        self.0.push('>');
    }

    /// An element with the attributes of a grantee.
    pub(crate) fn grantee(&mut self, kind: &'static str, fill: impl FnOnce(&mut Self)) {
        let schema = "http://www.w3.org/2001/XMLSchema-instance";
        let _ = write!(self.0, "<Grantee xmlns:xsi=\"{schema}\" xsi:type=\"{kind}\">");
        fill(self);
        self.0.push_str("</Grantee>");
    }

    /// An element with text.
    pub(crate) fn text(&mut self, name: &str, value: impl AsRef<str>) {
        self.element(name, |xml| xml.escaped(value.as_ref()));
    }

    /// An element with something that prints.
    pub(crate) fn value(&mut self, name: &str, value: impl std::fmt::Display) {
        self.element(name, |xml| {
            let _ = write!(xml.0, "{value}");
        });
    }

    /// Elements as they stand in our source.
    pub(crate) fn literal(&mut self, elements: &'static str) {
        self.0.push_str(elements);
    }

    /// Text, escaped.
    pub(crate) fn escaped(&mut self, text: &str) {
        // U+FFFE and U+FFFF start with 0xEF.
        if !text.bytes().any(|byte| matches!(byte, b'&' | b'<' | b'>' | b'"' | ..0x20 | 0xef)) {
            return self.0.push_str(text);
        }
        for letter in text.chars() {
            match letter {
                '&' => self.0.push_str("&amp;"),
                '<' => self.0.push_str("&lt;"),
                '>' => self.0.push_str("&gt;"),
                '"' => self.0.push_str("&quot;"),
                '\0'..='\x1f' | '\u{fffe}' | '\u{ffff}' => {
                    let _ = write!(self.0, "&#x{:x};", u32::from(letter));
                }
                other => self.0.push(other),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_reads_back() {
        let key = " <a>&\"b\"\t\r\n\0\x01 ä\u{fffe}\u{ffff}";
        let text = Xml::document("Root", |xml| {
            xml.text("Key", key);
            xml.element("Inner", |xml| xml.value("Size", 7));
        });
        let root = parse(text.as_bytes()).expect("well formed");
        assert_eq!((root.name.as_str(), root.raw_text("Key")), ("Root", Some(key)));
        assert_eq!(root.children[1].text("Size").as_deref(), Some("7"));
    }

    #[test]
    fn a_reference_may_be_decimal_or_hexadecimal() {
        let root = parse(b"<a>&#65;&#x00E4;&#65535;&apos;</a>").expect("well formed");
        assert_eq!(root.content(), "Aä\u{ffff}'");
    }

    #[test]
    fn each_special_character_is_escaped_on_its_own() {
        for letter in ('\0'..='\u{ff}').chain('\u{fff0}'..='\u{10000}') {
            let mut xml = Xml(String::new());
            xml.escaped(&format!("a{letter}"));
            let is_special = letter < ' ' || "&<>\"\u{fffe}\u{ffff}".contains(letter);
            assert_eq!(xml.0.ends_with(';') && letter != ';', is_special, "{letter:?}");
        }
    }

    #[test]
    fn what_is_not_wanted_is_refused() {
        let deep = format!("{}{}", "<a>".repeat(40), "</a>".repeat(40));
        let many = format!("<a>{}</a>", "<b/>".repeat(ELEMENTS_MAX));
        for bad in [
            "",
            "text",
            "<a>",
            "<a></b>",
            "<a/><b/>",
            "<!DOCTYPE a [<!ENTITY x \"y\">]><a>&x;</a>",
            "<a>&x;</a>",
            "<a>&#;</a>",
            "<a>&#+65;</a>",
            "<a>&#xd800;</a>",
            "<a>&#x110000;</a>",
            &deep,
            &many,
        ] {
            assert_eq!(
                parse(bad.as_bytes()).err().map(|e| e.code),
                Some(Code::MalformedXML),
                "{bad}"
            );
        }
    }
}
