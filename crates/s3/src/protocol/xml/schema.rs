//! Schema checks for configuration documents.

use super::{Element, Xml, parse};
use crate::protocol::error::{Code, S3Error, S3Result};
use std::str::FromStr;

/// Parses a document of limited size whose root element must be `root`.
pub(crate) fn parse_setting(body: &[u8], root: &str, bytes_max: usize) -> S3Result<Element> {
    if body.len() > bytes_max {
        let message = format!("the {root} has {} bytes; the limit is {bytes_max}", body.len());
        return Err(S3Error::new(Code::MaxMessageLengthExceeded, message));
    }
    let element = parse(body)?;
    if element.name == root { Ok(element) } else { mismatch(format!("expected <{root}>")) }
}

impl Element {
    /// Rejects unknown children, and repetitions of those in `single`.
    pub(crate) fn check_children(&self, single: &[&str], repeated: &[&str]) -> S3Result<()> {
        let mut unseen = single.to_vec();
        for Self { name, .. } in &self.children {
            if let Some(position) = unseen.iter().position(|known| known == name) {
                unseen.swap_remove(position);
            } else if !repeated.contains(&name.as_str()) {
                return mismatch(format!("<{name}> is unknown or repeated in <{}>", self.name));
            }
        }
        Ok(())
    }

    /// A child that must exist.
    pub(crate) fn required(&self, name: &str) -> S3Result<&Self> {
        self.child(name).map_or_else(|| mismatch(format!("<{}> needs <{name}>", self.name)), Ok)
    }

    /// The position in `choices` of the text of a child that must exist.
    pub(crate) fn choice(&self, name: &str, choices: &[&str]) -> S3Result<usize> {
        let text = self.required(name)?.content.trim();
        let found = choices.iter().position(|choice| *choice == text);
        found.map_or_else(|| mismatch(format!("<{name}> must be {}", choices.join(" or "))), Ok)
    }

    /// The text of every child with this name.
    pub(crate) fn texts(&self, name: &str) -> Vec<String> {
        let named = self.children.iter().filter(|child| child.name == name);
        named.map(|child| child.content.trim().to_owned()).collect()
    }

    /// The value of an optional child that holds an unsigned integer.
    pub(crate) fn integer<T: FromStr>(&self, name: &str) -> S3Result<Option<T>> {
        let parsed = self.text(name).map(|text| text.parse()).transpose();
        parsed.or_else(|_| mismatch(format!("<{name}> is not an integer in the allowed range")))
    }
}

impl Xml {
    /// Writes one element for each value of a list or an option.
    pub(crate) fn each(&mut self, name: &str, values: impl IntoIterator<Item: ToString>) {
        for value in values {
            self.text(name, value.to_string());
        }
    }
}

fn mismatch<T>(message: String) -> S3Result<T> {
    Err(S3Error::new(Code::MalformedXML, message))
}
