//! Builds responses, and divides listings into pages.

use super::params::Params;
use crate::error::Result;
use crate::rules::limits::check_range;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use std::fmt::Display;

/// A sequence of elements, or escaped text.
#[derive(Default)]
#[must_use]
pub(super) struct Xml(String);

impl Xml {
    pub(super) fn new() -> Self {
        Self::default()
    }

    /// Characters that XML cannot represent are replaced.
    pub(super) fn text(value: impl Display) -> Self {
        let is_illegal = |letter| matches!(letter, '\0'..='\x08' | '\x0b' | '\x0c' | '\x0e'..='\x1f' | '\u{fffe}' | '\u{ffff}');
        let text = value.to_string().replace(is_illegal, "\u{fffd}");
        Self(quick_xml::escape::escape(text).replace('\r', "&#13;"))
    }

    pub(super) fn element(mut self, name: &str, Self(content): Self) -> Self {
        self.0.extend(["<", name, ">", &content, "</", name, ">"]);
        self
    }

    pub(super) fn field(self, name: &str, value: impl Display) -> Self {
        self.element(name, Self::text(value))
    }

    pub(super) fn optional(self, name: &str, value: Option<impl Display>) -> Self {
        value.into_iter().fold(self, |xml, value| xml.field(name, value))
    }

    /// IAM returns policy documents percent-encoded.
    pub(super) fn policy(self, name: &str, document: &str) -> Self {
        self.field(name, utf8_percent_encode(document, NON_ALPHANUMERIC))
    }

    pub(super) fn list(self, name: &str, members: impl IntoIterator<Item = Self>) -> Self {
        self.element(
            name,
            members.into_iter().fold(Self::new(), |list, member| list.element("member", member)),
        )
    }

    pub(super) fn page<T>(self, name: &str, page: Page<T>, describe: impl Fn(T) -> Self) -> Self {
        self.list(name, page.items.into_iter().map(describe)).marker(page.marker)
    }

    pub(super) fn marker(self, marker: Option<String>) -> Self {
        self.field("IsTruncated", marker.is_some()).optional("Marker", marker)
    }

    pub(super) fn document(self, root: &str, namespace: &str) -> String {
        format!("<{root} xmlns=\"{namespace}\">{}</{root}>", self.0)
    }
}

pub(super) fn date(ms: u64) -> jiff::Timestamp {
    jiff::Timestamp::from_second((ms / 1000).cast_signed()).unwrap_or(jiff::Timestamp::MAX)
}

/// Part of a listing. The marker is the next item's key, so deletions between pages skip nothing.
pub(super) struct Page<T> {
    pub(super) items: Vec<T>,
    pub(super) marker: Option<String>,
}

impl<T> Page<T> {
    /// Selects by `Marker` and `MaxItems`. Keys must be unique.
    pub(super) fn of(
        params: &Params,
        items: impl IntoIterator<Item = T>,
        key: impl Fn(&T) -> String,
    ) -> Result<Self> {
        let size =
            check_range("MaxItems", params.parsed("MaxItems")?.unwrap_or(100), 1..=1000)? as usize;
        let order = |key: String| (key.to_ascii_lowercase(), key);
        let start = order(params.optional("Marker").unwrap_or_default().to_owned());
        let mut items: Vec<_> =
            items.into_iter().filter(|item| order(key(item)) >= start).collect();
        items.sort_by_cached_key(|item| order(key(item)));
        let marker = items.get(size).map(key);
        items.truncate(size);
        Ok(Self { items, marker })
    }
}
