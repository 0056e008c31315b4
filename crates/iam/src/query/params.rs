//! The parameters of a request.

use crate::error::{Code, Result, ensure};
use crate::rules::Resource;
use ashlar_types::Tags;
use std::collections::BTreeMap;
use std::str::FromStr;

const PARAMETERS_MAX: usize = 1000;
/// The limit on everything but policy documents and tokens, which have their own.
const VALUE_BYTES_MAX: usize = 4096;

pub(super) struct Params(BTreeMap<String, String>);

impl Params {
    /// Merges the query string and the form in the body.
    pub(super) fn parse(query: &str, body: &[u8]) -> Result<Self> {
        let mut values = BTreeMap::new();
        for form in [query.as_bytes(), body] {
            let is_utf8 = percent_encoding::percent_decode(form).decode_utf8().is_ok();
            ensure!(is_utf8, ValidationError, "the parameters are not valid UTF-8");
            for (name, value) in form_urlencoded::parse(form) {
                ensure!(
                    values.len() < PARAMETERS_MAX,
                    ValidationError,
                    "the request has more than {PARAMETERS_MAX} parameters"
                );
                let may_be_long =
                    name == "Policy" || name.ends_with("Document") || name.ends_with("Token");
                ensure!(
                    may_be_long || value.len() <= VALUE_BYTES_MAX,
                    ValidationError,
                    "the parameter {name:?} is longer than {VALUE_BYTES_MAX} bytes"
                );
                let is_new = values.insert(name.to_string(), value.into_owned()).is_none();
                ensure!(is_new, ValidationError, "the parameter {name:?} is given twice");
            }
        }
        Ok(Self(values))
    }

    pub(super) fn optional(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn text(&self, name: &str) -> Result<&str> {
        self.optional(name).ok_or_else(|| {
            Code::ValidationError.because(format_args!("the parameter {name} is required"))
        })
    }

    pub(super) fn parsed<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        let Some(text) = self.optional(name) else { return Ok(None) };
        let invalid = |_| {
            Code::ValidationError.because(format_args!("{text:?} is not a valid value of {name}"))
        };
        text.parse().map(Some).map_err(invalid)
    }

    pub(super) fn choice(&self, name: &str, choices: &[&str]) -> Result<Option<&str>> {
        let value = self.optional(name);
        ensure!(
            value.is_none_or(|value| choices.contains(&value)),
            ValidationError,
            "{name} must be one of {}",
            choices.join(", ")
        );
        Ok(value)
    }

    /// The parameter that identifies a `T`, such as `UserName` or `PolicyArn`.
    pub(super) fn reference<T: Resource>(&self) -> Result<&str> {
        self.text(&format!("{}{}", T::NOUN, if T::BY_ARN { "Arn" } else { "Name" }))
    }

    pub(super) fn path(&self) -> &str {
        self.optional("Path").unwrap_or("/")
    }

    pub(super) fn matches_path(&self, path: &str) -> bool {
        path.starts_with(self.optional("PathPrefix").unwrap_or("/"))
    }

    /// The members of a list, each as the values of `fields`. A list of strings has the field `""`.
    fn members<const N: usize>(&self, name: &str, fields: [&str; N]) -> Result<Vec<[&str; N]>> {
        let mut members = vec![[""; N]; self.count(name).div_ceil(N)];
        for (number, member) in (1..).zip(&mut members) {
            for (value, field) in member.iter_mut().zip(fields) {
                *value = self.text(&format!("{name}.member.{number}{field}"))?;
            }
        }
        Ok(members)
    }

    pub(super) fn list(&self, name: &str, field: &str) -> Result<Vec<String>> {
        Ok(self.members(name, [field])?.into_iter().map(|[value]| value.to_owned()).collect())
    }

    pub(super) fn tags(&self) -> Result<Tags> {
        let mut tags = Tags::new();
        for [key, value] in self.members("Tags", [".Key", ".Value"])? {
            let is_new = tags.insert(key.to_owned(), value.to_owned()).is_none();
            ensure!(is_new, InvalidInput, "the tag {key:?} is given twice");
        }
        Ok(tags)
    }

    /// Refuses unsupported options that would change a principal's rights if they were ignored.
    pub(super) fn refuse(&self, names: &[&str]) -> Result<()> {
        for name in names {
            ensure!(self.count(name) == 0, NotImplemented, "the parameter {name} is not supported");
        }
        Ok(())
    }

    /// The number of parameters that belong to `name`. SDKs send an empty list as `name=`.
    fn count(&self, name: &str) -> usize {
        let belongs = |(key, value): &(&String, &String)| match key.strip_prefix(name) {
            Some("") => !value.is_empty(),
            rest => rest.is_some_and(|rest| rest.starts_with('.')),
        };
        self.0.iter().filter(belongs).count()
    }
}
