//! Reads TOML into a tree in which every value knows its line.
//!
//! Serde is not used, because its errors quote the offending value, which may be a misplaced secret.

use super::{Checked, Problem};
use crate::config::units;
use serde_json::Value as Json;
use toml::de::{DeTable, DeValue};

/// Floats up to this size represent whole numbers exactly.
const EXACT_FLOAT_MAX: f64 = 9e15;

/// A value with its key. The items of an array have the array's key.
pub(super) struct Node {
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) value: Value,
}

pub(super) enum Value {
    /// Also a date.
    Text(String),
    Integer(i64),
    Float(f64),
    Flag(bool),
    Array(Vec<Node>),
    /// In the order of the file.
    Table(Vec<Node>),
}

pub(super) fn parse(text: &str) -> Checked<Node> {
    let text = text.trim_start_matches('\u{feff}');
    let lines = Lines(text.match_indices('\n').map(|(offset, _)| offset).collect());
    let table = DeTable::parse(text).map_err(|error| {
        Problem::new(lines.at(error.span().map_or(0, |span| span.start)), error.message())
    })?;
    lines.node("", 0, &DeValue::Table(table.into_inner()))
}

/// The offsets of the line feeds.
struct Lines(Vec<usize>);

impl Lines {
    fn at(&self, offset: usize) -> usize {
        self.0.partition_point(|&end| end < offset) + 1
    }

    fn node(&self, key: &str, offset: usize, value: &DeValue<'_>) -> Checked<Node> {
        let line = self.at(offset);
        let out_of_range = || Problem::new(line, format!("the number in `{key}` is out of range"));
        let value = match value {
            DeValue::String(text) => Value::Text(text.to_string()),
            DeValue::Datetime(time) => Value::Text(time.to_string()),
            DeValue::Boolean(flag) => Value::Flag(*flag),
            DeValue::Integer(number) => Value::Integer(
                i64::from_str_radix(number.as_str(), number.radix()).map_err(|_| out_of_range())?,
            ),
            DeValue::Float(number) => float(number.as_str().parse().map_err(|_| out_of_range())?),
            DeValue::Array(items) => Value::Array(
                items
                    .iter()
                    .map(|item| self.node(key, item.span().start, item.get_ref()))
                    .collect::<Checked<_>>()?,
            ),
            DeValue::Table(table) => {
                let mut entries = Vec::from_iter(table.iter());
                entries.sort_by_key(|(key, _)| key.span().start);
                let nodes = entries
                    .into_iter()
                    .map(|(key, item)| self.node(key.get_ref(), key.span().start, item.get_ref()));
                Value::Table(nodes.collect::<Checked<_>>()?)
            }
        };
        Ok(Node { key: key.to_owned(), line, value })
    }
}

/// Helm writes every number of a values file as a float.
#[expect(clippy::cast_possible_truncation, reason = "the number is whole and within range")]
fn float(number: f64) -> Value {
    match number.fract() == 0.0 && number.abs() < EXACT_FLOAT_MAX {
        true => Value::Integer(number as i64),
        false => Value::Float(number),
    }
}

/// A value and the line that declares it.
#[derive(Clone)]
pub(super) struct At<T> {
    pub(super) line: usize,
    pub(super) value: T,
}

impl Node {
    pub(super) fn problem(&self, message: impl std::fmt::Display) -> Problem {
        Problem::new(self.line, message)
    }

    pub(super) fn expected(&self, what: &str) -> Problem {
        self.problem(format_args!("`{:.128}` must be {what}", self.key))
    }

    pub(super) fn entries(&self) -> Checked<&[Self]> {
        match &self.value {
            Value::Table(entries) => Ok(entries),
            _ => Err(self.expected("a table")),
        }
    }

    /// Requires a table that has no other keys.
    pub(super) fn check_keys(&self, known: &[&str]) -> Checked<()> {
        let Some(other) = self.entries()?.iter().find(|it| !known.contains(&it.key.as_str()))
        else {
            return Ok(());
        };
        let hint = match other.value {
            Value::Table(_) => ", or quote a name that contains dots",
            _ => "",
        };
        let (key, known) = (&other.key, known.join(", "));
        Err(other.problem(format_args!("unknown key `{key:.128}`; use one of {known}{hint}")))
    }

    pub(super) fn get(&self, key: &str) -> Option<&Self> {
        self.entries().ok()?.iter().find(|entry| entry.key == key)
    }

    pub(super) fn required(&self, key: &str) -> Checked<&Self> {
        self.get(key).ok_or_else(|| self.problem(format_args!("`{:.128}` needs `{key}`", self.key)))
    }

    pub(super) fn optional<T>(
        &self,
        key: &str,
        read: impl FnOnce(&Self) -> Checked<T>,
    ) -> Checked<Option<T>> {
        self.get(key).map(read).transpose()
    }

    /// Like [`Self::optional`], with the line.
    pub(super) fn located<T>(
        &self,
        key: &str,
        read: impl FnOnce(&Self) -> Checked<T>,
    ) -> Checked<Option<At<T>>> {
        self.optional(key, |node| Ok(At { line: node.line, value: read(node)? }))
    }

    /// Reads each entry of the table `key`, which may be absent.
    pub(super) fn each_entry<T>(
        &self,
        key: &str,
        read: impl FnMut(&Self) -> Checked<T>,
    ) -> Checked<Vec<T>> {
        self.get(key).map_or(Ok(&[][..]), Self::entries)?.iter().map(read).collect()
    }

    /// Reads each item of the array `key`, which may be absent.
    pub(super) fn each_item<T>(
        &self,
        key: &str,
        read: impl FnMut(&Self) -> Checked<T>,
    ) -> Checked<Vec<T>> {
        self.get(key).map_or(Ok(&[][..]), Self::items)?.iter().map(read).collect()
    }

    pub(super) fn items(&self) -> Checked<&[Self]> {
        match &self.value {
            Value::Array(items) => Ok(items),
            _ => Err(self.expected("an array")),
        }
    }

    pub(super) fn text(&self) -> Checked<String> {
        match &self.value {
            Value::Text(text) => Ok(text.clone()),
            _ => Err(self.expected("a string")),
        }
    }

    pub(super) fn texts(&self) -> Checked<Vec<String>> {
        self.items()?.iter().map(Self::text).collect()
    }

    pub(super) fn flag(&self) -> Checked<bool> {
        match self.value {
            Value::Flag(flag) => Ok(flag),
            _ => Err(self.expected("true or false")),
        }
    }

    pub(super) fn number(&self) -> Checked<u64> {
        let number = match self.value {
            Value::Integer(number) => u64::try_from(number).ok(),
            _ => None,
        };
        number.ok_or_else(|| self.expected("a whole number that is not negative"))
    }

    pub(super) fn bytes(&self) -> Checked<u64> {
        units::bytes(self.json()).map_err(|_| self.expected("a size such as \"10GiB\""))
    }

    pub(super) fn seconds(&self) -> Checked<u64> {
        // Beside `expire_days`, a bare number would be read as days.
        let has_unit = self.text().is_ok_and(|text| text.contains(char::is_alphabetic));
        let seconds = units::seconds(self.json()).ok().filter(|_| has_unit);
        seconds.ok_or_else(|| self.expected("a duration with its unit, such as \"7d\""))
    }

    /// `None` for `false`, which switches a setting off.
    pub(super) fn unless_false<T>(
        &self,
        read: impl FnOnce(&Self) -> Checked<T>,
    ) -> Checked<Option<T>> {
        match self.value {
            Value::Flag(false) => Ok(None),
            _ => read(self).map(Some),
        }
    }

    pub(super) fn json(&self) -> Json {
        match &self.value {
            Value::Text(text) => text.as_str().into(),
            Value::Integer(number) => (*number).into(),
            Value::Float(number) => (*number).into(),
            Value::Flag(flag) => (*flag).into(),
            Value::Array(items) => items.iter().map(Self::json).collect(),
            Value::Table(entries) => entries.iter().map(|it| (it.key.clone(), it.json())).collect(),
        }
    }
}
