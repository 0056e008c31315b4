//! The `Condition` element.

use crate::dn_operand::{self, DnOperands};
use crate::error::{ParseError, Parsed};
use crate::json::Json;
use crate::key_id;
use crate::partial;
use crate::pattern::Pattern;
use crate::request::normalize_key;
use crate::scope::Scope;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ipnet::IpNet;
use jiff::{Timestamp, civil::DateTime, tz::Offset};
use std::cmp::Ordering;
use std::net::IpAddr;

/// A fixed value for one of these keys makes a statement non-public.
const CALLER_KEYS: [&str; 12] = [
    "aws:principalaccount",
    "aws:principalarn",
    "aws:principalorgid",
    "aws:sourceaccount",
    "aws:sourcearn",
    "aws:sourceip",
    "aws:sourceowner",
    "aws:sourcevpc",
    "aws:sourcevpce",
    "aws:userid",
    "s3:dataaccesspointaccount",
    "s3:dataaccesspointarn",
];

/// One operator applied to one key.
#[derive(Debug, Clone)]
pub(crate) struct Condition {
    operator: Operator,
    pub(crate) key: String,
    is_tag: bool,
    /// Tags are looked up ignoring case, so a list of forbidden tag names must ignore it too.
    folds_case: bool,
    operands: Vec<Operand>,
    /// Identifies the policy, if the key can be [`partial`].
    pub(crate) fingerprint: Option<String>,
}

#[derive(Debug, Clone, Copy)]
struct Operator {
    test: Test,
    is_negated: bool,
    /// Whether every value of the request must pass, instead of at least one.
    for_all: bool,
    if_exists: bool,
}

type Comparison = fn(Ordering) -> bool;

#[derive(Debug, Clone, Copy)]
enum Test {
    Equals,
    EqualsIgnoreCase,
    Like,
    Arn,
    Numeric(Comparison),
    Date(Comparison),
    Bool,
    Binary,
    IpAddress,
    Null,
}

#[derive(Debug, Clone)]
enum Operand {
    Equals(Pattern),
    EqualsIgnoreCase(Pattern),
    Like(Pattern),
    Arn(Vec<Pattern>),
    Numeric(Comparison, f64),
    Date(Comparison, Timestamp),
    Bool(bool),
    Binary(Vec<u8>),
    Network(IpNet),
}

impl Condition {
    pub(crate) fn parse_all(json: &Json, has_variables: bool, allows: bool) -> Parsed<Vec<Self>> {
        let mut conditions = Vec::new();
        for (name, keys) in json.object()? {
            let operator = Operator::parse(name)
                .ok_or_else(|| ParseError::new(format!("unknown operator {name:?}")))?;
            for (key, values) in keys.object().map_err(|error| error.within(name))? {
                let lists_tags = matches!(
                    normalize_key(key).as_str(),
                    "aws:tagkeys" | "s3:requestobjecttagkeys"
                );
                let folds_case = lists_tags
                    && allows == operator.is_negated
                    && matches!(operator.test, Test::Equals | Test::Like);
                let fold = |text: &str| {
                    if folds_case { text.to_ascii_lowercase() } else { text.to_owned() }
                };
                let operands = values
                    .each(|text| Operand::parse(operator.test, &fold(text), has_variables))
                    .map_err(|error| error.within(key).within(name))?;
                let key = normalize_key(key);
                let is_tag = key.split_once('/').is_some_and(|(kind, _)| kind.ends_with("tag"));
                conditions.push(Self {
                    operator,
                    key,
                    is_tag,
                    folds_case,
                    operands,
                    fingerprint: None,
                });
            }
        }
        Ok(conditions)
    }

    /// `allows` is the effect of the statement.
    pub(crate) fn holds(&self, scope: &Scope<'_>, allows: bool) -> bool {
        if !scope.options.pending_keys.is_empty() && self.keys().any(|key| scope.is_pending(key)) {
            return allows;
        }
        if self.keys().any(|key| partial::is_omitted(key, scope)) {
            return !allows;
        }
        let Operator { test, is_negated, for_all, if_exists } = self.operator;
        let names = self.names(scope);
        let passes = |value: &str| self.matches(value, &names, scope) != is_negated;
        let values = scope.values(&self.key);
        // Tags whose names differ only in case share a key. Adding one must not gain access.
        let for_all = if self.is_tag && values.len() > 1 { allows } else { for_all };
        if matches!(test, Test::Null) {
            return passes(if values.is_empty() { "true" } else { "false" });
        }
        let holds = if for_all {
            values.iter().all(|value| passes(value))
        } else {
            (if_exists && values.is_empty()) || values.iter().any(|value| passes(value))
        };
        // A missing value could disprove "all", or prove "any".
        let is_unknown = holds == for_all
            && self
                .fingerprint
                .as_ref()
                .is_some_and(|it| partial::is_uncovered(&self.key, it, scope));
        if is_unknown { !allows } else { holds }
    }

    /// Empty unless the key holds distinguished names.
    pub(crate) fn names(&self, scope: &Scope<'_>) -> DnOperands {
        let (mut names, test) = (DnOperands::default(), self.operator.test);
        if dn_operand::KEYS.contains(&self.key.as_str()) && !matches!(test, Test::Arn) {
            for pattern in self.patterns() {
                names.add(pattern, matches!(test, Test::Like), scope);
            }
        }
        names
    }

    /// `names` is the result of [`Self::names`].
    pub(crate) fn matches(&self, value: &str, names: &DnOperands, scope: &Scope<'_>) -> bool {
        if names.matches(value, scope) {
            return true;
        }
        self.operands.iter().take_while(|_| !scope.is_spent()).any(|operand| {
            let test = |value: &str| operand.matches(value, scope);
            if self.key == key_id::CONDITION_KEY {
                key_id::matches(&operand.text(), value, scope, test)
            } else {
                test(value)
                    || (self.folds_case
                        && scope.spend(8 + value.len() / 8)
                        && test(&value.to_ascii_lowercase()))
            }
        })
    }

    /// Whether it holds exactly if the object gets a KMS key. `scope` must have no keys.
    pub(crate) fn matches_any_kms_key(&self, scope: &Scope<'_>) -> bool {
        self.key == key_id::CONDITION_KEY
            && matches!(self.operator.test, Test::Null)
            && !self.holds(scope, false)
    }

    /// The operands that are compared as text.
    pub(crate) fn texts(&self) -> impl Iterator<Item = String> {
        self.operands.iter().map(Operand::text)
    }

    /// Whether only a fixed set of callers can satisfy the condition.
    pub(crate) fn restricts_caller(&self) -> bool {
        let Operator { is_negated, for_all, if_exists, .. } = self.operator;
        !(is_negated || for_all || if_exists)
            && CALLER_KEYS.contains(&self.key.as_str())
            && self.operands.iter().all(Operand::is_specific)
    }

    pub(crate) fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        self.operands.iter().flat_map(Operand::patterns)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        let variables = self.patterns().flat_map(Pattern::keys);
        variables.chain([self.key.as_str()])
    }
}

impl Operator {
    fn parse(name: &str) -> Option<Self> {
        let (for_all, name) = match name.split_once(':') {
            Some(("ForAllValues", name)) => (Some(true), name),
            Some(("ForAnyValue", name)) => (Some(false), name),
            _ => (None, name),
        };
        let if_exists = name.ends_with("IfExists");
        let name = name.strip_suffix("IfExists").unwrap_or(name);
        let test = match name {
            "StringEquals" | "StringNotEquals" => Test::Equals,
            "StringEqualsIgnoreCase" | "StringNotEqualsIgnoreCase" => Test::EqualsIgnoreCase,
            "StringLike" | "StringNotLike" => Test::Like,
            "ArnEquals" | "ArnNotEquals" | "ArnLike" | "ArnNotLike" => Test::Arn,
            "IpAddress" | "NotIpAddress" => Test::IpAddress,
            "Bool" => Test::Bool,
            "BinaryEquals" => Test::Binary,
            "Null" if !if_exists => Test::Null,
            _ => match name.strip_prefix("Numeric") {
                Some(rest) => Test::Numeric(comparison(rest)?),
                None => Test::Date(comparison(name.strip_prefix("Date")?)?),
            },
        };
        let is_negated = name.contains("Not");
        Some(Self { test, is_negated, for_all: for_all.unwrap_or(is_negated), if_exists })
    }
}

fn comparison(name: &str) -> Option<Comparison> {
    Some(match name {
        "Equals" | "NotEquals" => Ordering::is_eq,
        "LessThan" => Ordering::is_lt,
        "LessThanEquals" => Ordering::is_le,
        "GreaterThan" => Ordering::is_gt,
        "GreaterThanEquals" => Ordering::is_ge,
        _ => return None,
    })
}

impl Operand {
    fn parse(test: Test, text: &str, has_variables: bool) -> Parsed<Self> {
        let pattern = || Pattern::parse(text, has_variables);
        let not = |expected: &str| ParseError::new(format!("{text:?} is not {expected}"));
        Ok(match test {
            Test::Equals => Self::Equals(pattern()?),
            Test::EqualsIgnoreCase => Self::EqualsIgnoreCase(pattern()?),
            Test::Like => Self::Like(pattern()?),
            Test::Arn => Self::Arn(pattern()?.arn_fields()),
            Test::Numeric(compare) => {
                Self::Numeric(compare, number(text).ok_or_else(|| not("a number"))?)
            }
            Test::Date(compare) => {
                Self::Date(compare, date(text).ok_or_else(|| not("an ISO 8601 date"))?)
            }
            Test::Bool if has_variables && text.starts_with("${") => {
                Self::EqualsIgnoreCase(pattern()?)
            }
            Test::Bool | Test::Null => {
                Self::Bool(boolean(text).ok_or_else(|| not("true or false"))?)
            }
            Test::Binary => Self::Binary(BASE64_STANDARD.decode(text).map_err(|_| not("base64"))?),
            Test::IpAddress => {
                let network = text.parse().ok().or_else(|| address(text).map(IpNet::from));
                Self::Network(network.ok_or_else(|| not("an IP address or CIDR range"))?)
            }
        })
    }

    fn matches(&self, value: &str, scope: &Scope<'_>) -> bool {
        scope.spend(match self {
            Self::Equals(_) | Self::Like(_) | Self::Bool(_) => 1,
            Self::Arn(_) | Self::Network(_) => 8 + value.len() / 8,
            Self::EqualsIgnoreCase(_) | Self::Numeric(..) | Self::Binary(_) => 16 + value.len(),
            Self::Date(..) => 128 + value.len(),
        });
        match self {
            Self::Equals(pattern) => pattern.expand(scope).is_some_and(|text| text == value),
            Self::EqualsIgnoreCase(pattern) => pattern.expand(scope).is_some_and(|text| {
                scope.spend(text.len()) && text.to_lowercase() == value.to_lowercase()
            }),
            Self::Like(pattern) => pattern.matches(value, scope),
            Self::Arn(patterns) => {
                let mut fields = value.splitn(patterns.len(), ':');
                patterns
                    .iter()
                    .all(|pattern| fields.next().is_some_and(|field| pattern.matches(field, scope)))
            }
            Self::Numeric(compare, bound) => {
                number(value).and_then(|value| value.partial_cmp(bound)).is_some_and(compare)
            }
            Self::Date(compare, bound) => {
                date(value).is_some_and(|value| compare(value.cmp(bound)))
            }
            Self::Bool(expected) => boolean(value) == Some(*expected),
            Self::Binary(bytes) => BASE64_STANDARD.decode(value).is_ok_and(|value| value == *bytes),
            Self::Network(network) => address(value).is_some_and(|value| network.contains(&value)),
        }
    }

    fn text(&self) -> String {
        self.patterns().iter().map(Pattern::to_string).collect::<Vec<_>>().join(":")
    }

    fn patterns(&self) -> &[Pattern] {
        match self {
            Self::Equals(one) | Self::EqualsIgnoreCase(one) | Self::Like(one) => {
                std::slice::from_ref(one)
            }
            Self::Arn(fields) => fields,
            _ => &[],
        }
    }

    fn is_specific(&self) -> bool {
        match self {
            Self::Network(IpNet::V4(network)) => network.prefix_len() >= 8,
            Self::Network(IpNet::V6(network)) => network.prefix_len() >= 32,
            _ => {
                // `anonymous` is the user id and account of every unsigned request.
                let is_specific = |pattern: &Pattern| {
                    pattern.is_fixed() && !pattern.prefix().eq_ignore_ascii_case("anonymous")
                };
                !self.patterns().is_empty() && self.patterns().iter().all(is_specific)
            }
        }
    }
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

fn boolean(text: &str) -> Option<bool> {
    let is_true = text.eq_ignore_ascii_case("true");
    (is_true || text.eq_ignore_ascii_case("false")).then_some(is_true)
}

fn address(text: &str) -> Option<IpAddr> {
    text.parse().ok().map(|address: IpAddr| address.to_canonical())
}

fn date(text: &str) -> Option<Timestamp> {
    if let Ok(seconds) = text.parse() {
        return Timestamp::from_second(seconds).ok();
    }
    text.parse().ok().or_else(|| Offset::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok())
}
