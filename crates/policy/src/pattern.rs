//! Text with wildcards and policy variables.

use crate::error::{ParseError, Parsed};
use crate::request::{Context, normalize_key};
use std::borrow::Cow;

#[derive(Debug, Clone, Default)]
pub(crate) struct Pattern(Vec<Token>);

#[derive(Debug, Clone)]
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
    pub(crate) fn expand<'a>(&'a self, context: &'a dyn Context) -> Option<Cow<'a, str>> {
        match &self.0[..] {
            [token] => token.text(context),
            tokens => tokens
                .iter()
                .map(|token| token.text(context))
                .collect::<Option<String>>()
                .map(Cow::from),
        }
    }

    /// Backtracks only to the latest `*`, so the time is at most quadratic.
    pub(crate) fn matches(&self, text: &str, context: &dyn Context) -> bool {
        let (mut next, mut rest) = (0, text);
        let mut retry: Option<(usize, &str)> = None;
        loop {
            let remainder = match self.0.get(next) {
                None if rest.is_empty() => return true,
                None => None,
                Some(Token::AnyText) if next + 1 == self.0.len() => return true,
                Some(Token::AnyText) => {
                    retry = Some((next + 1, rest));
                    Some(rest)
                }
                Some(Token::AnyCharacter) => skip_character(rest),
                Some(Token::Literal(literal)) => rest.strip_prefix(literal.as_str()),
                Some(variable) => match variable.text(context) {
                    Some(value) => rest.strip_prefix(&*value),
                    None => return false,
                },
            };
            if let Some(remainder) = remainder {
                (next, rest) = (next + 1, remainder);
                continue;
            }
            retry = retry.and_then(|(token, from)| Some((token, skip_character(from)?)));
            let Some(position) = retry else { return false };
            (next, rest) = position;
        }
    }
}

impl Token {
    fn text<'a>(&'a self, context: &'a dyn Context) -> Option<Cow<'a, str>> {
        match self {
            Self::Literal(text) => Some(text.into()),
            Self::AnyText => Some("*".into()),
            Self::AnyCharacter => Some("?".into()),
            Self::Variable { key, default } => {
                let mut values = context.values(key);
                if values.len() == 1 { values.pop() } else { default.as_ref().map(Cow::from) }
            }
        }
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
