//! Text with wildcards and policy variables.

use crate::error::{ParseError, Parsed};
use crate::request::normalize_key;
use crate::scope::Scope;
use std::borrow::Cow;
use std::fmt;

/// The bytes that one step compares or searches.
const STEP_BYTES: usize = 32;

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Pattern(Vec<Token>);

#[derive(Debug, Clone, PartialEq)]
enum Token {
    Literal(String),
    AnyText,
    AnyCharacter,
    Variable { key: String, default: Option<String> },
}

impl Pattern {
    pub(crate) fn any() -> Self {
        Self(vec![Token::AnyText])
    }

    pub(crate) fn parse(text: &str, has_variables: bool) -> Parsed<Self> {
        let mut pattern = Self::default();
        let mut characters = text.chars();
        while let Some(character) = characters.next() {
            match character {
                '*' => pattern.0.push(Token::AnyText),
                '?' => pattern.0.push(Token::AnyCharacter),
                '$' if has_variables && characters.as_str().starts_with('{') => {
                    let invalid = || ParseError::new(format!("invalid variable in {text:?}"));
                    let (name, rest) =
                        characters.as_str()[1..].split_once('}').ok_or_else(invalid)?;
                    pattern.0.push(variable(name.trim()).ok_or_else(invalid)?);
                    characters = rest.chars();
                }
                _ => pattern.push(character),
            }
        }
        Ok(pattern)
    }

    fn push(&mut self, character: char) {
        match self.0.last_mut() {
            Some(Token::Literal(text)) => text.push(character),
            _ => self.0.push(Token::Literal(character.into())),
        }
    }

    /// Splits at the first five colons, so that a wildcard stays within its field of an ARN.
    pub(crate) fn arn_fields(self) -> Vec<Self> {
        let (mut fields, mut field) = (Vec::new(), Self::default());
        for token in self.0 {
            let Token::Literal(text) = token else {
                field.0.push(token);
                continue;
            };
            for character in text.chars() {
                if character == ':' && fields.len() < 5 {
                    fields.push(std::mem::take(&mut field));
                } else {
                    field.push(character);
                }
            }
        }
        fields.push(field);
        fields
    }

    /// Expands variables, and passes each text between wildcards through `map`. `None` if a variable has no value.
    pub(crate) fn map_text(&self, scope: &Scope<'_>, map: impl Fn(&str) -> String) -> Option<Self> {
        let mapped = self.0.iter().map(|token| match token {
            Token::AnyText | Token::AnyCharacter => Some(token.clone()),
            _ => Some(Token::Literal(map(&token.text(scope)?))),
        });
        mapped.collect::<Option<_>>().map(Self)
    }

    /// Whether there are no wildcards or variables.
    pub(crate) fn is_fixed(&self) -> bool {
        self.0.iter().all(|token| matches!(token, Token::Literal(_)))
    }

    /// The text before the first wildcard or variable.
    pub(crate) fn prefix(&self) -> &str {
        match self.0.first() {
            Some(Token::Literal(text)) => text,
            _ => "",
        }
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|token| match token {
            Token::Variable { key, .. } => Some(key.as_str()),
            _ => None,
        })
    }

    /// The text with wildcards as ordinary characters; `None` if a variable has no value.
    pub(crate) fn expand(&self, scope: &Scope<'_>) -> Option<Cow<'_, str>> {
        match &self.0[..] {
            [token] => token.text(scope),
            tokens => tokens
                .iter()
                .map(|token| token.text(scope))
                .collect::<Option<String>>()
                .map(Cow::from),
        }
    }

    /// Like [`Self::expand`], up to the first wildcard.
    pub(crate) fn expand_prefix(&self, scope: &Scope<'_>) -> Option<String> {
        let is_text = |token: &&Token| !matches!(token, Token::AnyText | Token::AnyCharacter);
        self.0.iter().take_while(is_text).map(|token| token.text(scope)).collect()
    }

    /// Backtracks only to the latest `*`. That can take quadratic time, so each step is counted.
    pub(crate) fn matches(&self, text: &str, scope: &Scope<'_>) -> bool {
        let (mut next, mut rest) = (0, text);
        let mut retry: Option<(usize, &str)> = None;
        while scope.spend(1) {
            let remainder = match self.0.get(next) {
                None if rest.is_empty() => return true,
                None => None,
                Some(Token::AnyText) if next + 1 == self.0.len() => return true,
                Some(Token::AnyText) => {
                    retry = Some((next + 1, rest));
                    Some(rest)
                }
                Some(Token::AnyCharacter) => skip_character(rest),
                Some(Token::Literal(literal)) => {
                    scope.spend(literal.len() / STEP_BYTES);
                    rest.strip_prefix(literal.as_str())
                }
                Some(variable) => match variable.text(scope) {
                    Some(value) => rest.strip_prefix(&*value),
                    None => return false,
                },
            };
            if let Some(remainder) = remainder {
                (next, rest) = (next + 1, remainder);
                continue;
            }
            retry = retry.and_then(|(token, from)| {
                Some((token, self.0[token].seek(skip_character(from)?, scope)?))
            });
            let Some(position) = retry else { return false };
            (next, rest) = position;
        }
        false
    }

    /// Whether some text that extends `prefix` could match. A variable may have any value.
    pub(crate) fn may_match_under(&self, prefix: &str) -> bool {
        let mut rest = prefix;
        for token in &self.0 {
            rest = match token {
                _ if rest.is_empty() => return true,
                Token::AnyText | Token::Variable { .. } => return true,
                Token::AnyCharacter => skip_character(rest).unwrap_or_default(),
                Token::Literal(literal) => match rest.strip_prefix(literal.as_str()) {
                    Some(remainder) => remainder,
                    None => return literal.starts_with(rest),
                },
            };
        }
        false
    }

    /// Whether every text that extends `prefix` is sure to match.
    pub(crate) fn matches_all_under(&self, prefix: &str, scope: &Scope<'_>) -> bool {
        matches!(self.0.last(), Some(Token::AnyText)) && self.matches(prefix, scope)
    }
}

/// Shows a variable as `*`.
impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|token| {
            f.write_str(match token {
                Token::Literal(text) => text,
                Token::AnyCharacter => "?",
                Token::AnyText | Token::Variable { .. } => "*",
            })
        })
    }
}

impl Token {
    fn text(&self, scope: &Scope<'_>) -> Option<Cow<'_, str>> {
        let text: Cow<'_, str> = match self {
            Self::Literal(text) => text.into(),
            Self::AnyText => "*".into(),
            Self::AnyCharacter => "?".into(),
            Self::Variable { key, default } => match &scope.values(key)[..] {
                [value] => value.to_string().into(),
                // Tags that differ only in case must not blank a variable, so the request is denied.
                [_, _, ..] if key.contains("tag/") => {
                    scope.spend(usize::MAX);
                    return None;
                }
                _ => default.as_ref()?.into(),
            },
        };
        // This also bounds the memory of an expansion.
        scope.spend(2 + text.len() / 4).then_some(text)
    }

    /// Skips the positions in `text` at which the token cannot begin.
    fn seek<'a>(&self, text: &'a str, scope: &Scope<'_>) -> Option<&'a str> {
        let Self::Literal(literal) = self else { return Some(text) };
        let Some(first) = literal.chars().next().filter(char::is_ascii) else { return Some(text) };
        let found = text.find(first);
        scope.spend(1 + found.unwrap_or(text.len()) / STEP_BYTES);
        Some(&text[found?..])
    }
}

fn variable(name: &str) -> Option<Token> {
    if matches!(name, "*" | "?" | "$") {
        return Some(Token::Literal(name.to_owned()));
    }
    let (key, default) = match name.split_once(',') {
        Some((key, quoted)) => {
            (key.trim(), Some(quoted.trim().strip_prefix('\'')?.strip_suffix('\'')?.to_owned()))
        }
        None => (name, None),
    };
    (!key.is_empty()).then(|| Token::Variable { key: normalize_key(key), default })
}

fn skip_character(text: &str) -> Option<&str> {
    let mut characters = text.chars();
    characters.next().map(|_| characters.as_str())
}
