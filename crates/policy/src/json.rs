//! JSON as policies use it: keys are unique, and a single value stands for a list of one.

use crate::error::{ParseError, Parsed};
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;

pub(crate) enum Json {
    /// A string, number or boolean.
    Text(String),
    List(Vec<Json>),
    Object(BTreeMap<String, Json>),
    Null,
}

impl Json {
    pub(crate) fn text(&self) -> Parsed<&str> {
        match self {
            Self::Text(text) => Ok(text),
            _ => Err(ParseError::new("expected a string")),
        }
    }

    pub(crate) fn items(&self) -> &[Self] {
        match self {
            Self::List(items) => items,
            single => std::slice::from_ref(single),
        }
    }

    /// Parses a string or a non-empty list of strings.
    pub(crate) fn each<T>(&self, parse: impl Fn(&str) -> Parsed<T>) -> Parsed<Vec<T>> {
        if self.items().is_empty() {
            return Err(ParseError::new("the list is empty"));
        }
        self.items().iter().map(|item| parse(item.text()?)).collect()
    }

    pub(crate) fn object(&self) -> Parsed<&BTreeMap<String, Self>> {
        match self {
            Self::Object(fields) => Ok(fields),
            _ => Err(ParseError::new("expected a JSON object")),
        }
    }

    /// An object that has only `known` keys.
    pub(crate) fn fields(&self, known: &[&str]) -> Parsed<&BTreeMap<String, Self>> {
        let fields = self.object()?;
        match fields.keys().find(|key| !known.contains(&key.as_str())) {
            Some(key) => Err(ParseError::new(format!(
                "unknown element {key:?}; expected one of {}",
                known.join(", ")
            ))),
            None => Ok(fields),
        }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

macro_rules! visit_as_text {
    ($($method:ident($type:ty)),+) => {$(
        fn $method<E: Error>(self, value: $type) -> Result<Json, E> {
            Ok(Json::Text(value.to_string()))
        }
    )+};
}

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, list or object")
    }

    visit_as_text!(
        visit_str(&str),
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64)
    );

    fn visit_unit<E: Error>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Json, A::Error> {
        let items = std::iter::from_fn(|| access.next_element().transpose());
        items.collect::<Result<_, _>>().map(Json::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Json, A::Error> {
        let mut fields = BTreeMap::new();
        while let Some(key) = access.next_key::<String>()? {
            if fields.contains_key(&key) {
                return Err(A::Error::custom(format!("the key {key:?} is repeated")));
            }
            fields.insert(key, access.next_value()?);
        }
        Ok(Json::Object(fields))
    }
}
