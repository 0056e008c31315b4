//! Wildcard patterns that match in time linear in the text.
//!
//! The text before the first wildcard and after the last one is compared directly. The rest is an automaton whose states are
//! the bits of one integer. Backtracking matchers and regular expressions need time proportional to both lengths.
//!
//! Notification rules use patterns in apply, so a change of their meaning or limits needs a new apply version.

use serde::{Deserialize, Serialize};
use std::borrow::Cow;

const BYTES_MAX: usize = 2048;
/// One state for each character between the first and the last wildcard, and one at the start.
const INNER_CHARS_MAX: usize = u128::BITS as usize - 1;

/// Text in which `*` stands for any characters, `?` for one, and `\` makes the next character literal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Source", into = "Source")]
pub struct Pattern {
    source: Source,
    start: String,
    end: String,
    /// The states that each character enters, sorted by character.
    entered: Vec<(char, u128)>,
    /// The states that any character enters.
    entered_by_any: u128,
    /// The states that any character keeps.
    kept: u128,
    accepting: u128,
}

/// The text, and whether case is ignored.
type Source = (String, bool);

/// Why a pattern was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PatternError {
    /// It exceeds a limit.
    #[error(
        "a pattern has at most {BYTES_MAX} bytes, and {INNER_CHARS_MAX} characters between its first and last wildcard"
    )]
    TooLong,
    /// It ends with an escape.
    #[error(r"a pattern cannot end with a single backslash; write \\ to match one")]
    TrailingBackslash,
}

#[derive(Clone, Copy)]
enum Token {
    Literal(char),
    AnyCharacter,
    AnyText,
}

impl Token {
    fn literal(self) -> Option<char> {
        if let Self::Literal(character) = self { Some(character) } else { None }
    }
}

impl Pattern {
    /// Compiles a pattern.
    pub fn new(text: &str, ignores_case: bool) -> Result<Self, PatternError> {
        if text.len() > BYTES_MAX {
            return Err(PatternError::TooLong);
        }
        let tokens = tokens(&fold_case(text, ignores_case))?;
        let is_wildcard = |token: &Token| token.literal().is_none();
        let from = tokens.iter().position(is_wildcard).unwrap_or(tokens.len());
        let to = tokens.iter().rposition(is_wildcard).map_or(from, |last| last + 1);
        let literal = |tokens: &[Token]| tokens.iter().filter_map(|one| one.literal()).collect();
        let mut pattern = Self {
            source: (text.to_owned(), ignores_case),
            start: literal(&tokens[..from]),
            end: literal(&tokens[to..]),
            entered: Vec::new(),
            entered_by_any: 0,
            kept: 0,
            accepting: 1,
        };
        tokens[from..to].iter().try_for_each(|token| pattern.append(*token))?;
        Ok(pattern)
    }

    fn append(&mut self, token: Token) -> Result<(), PatternError> {
        if matches!(token, Token::AnyText) {
            self.kept |= self.accepting;
            return Ok(());
        }
        self.accepting = self.accepting.checked_mul(2).ok_or(PatternError::TooLong)?;
        match token.literal().map(|character| (character, self.position(character))) {
            Some((_, Ok(index))) => self.entered[index].1 |= self.accepting,
            Some((character, Err(index))) => {
                self.entered.insert(index, (character, self.accepting));
            }
            None => self.entered_by_any |= self.accepting,
        }
        Ok(())
    }

    /// Whether the whole text matches.
    pub fn matches(&self, text: &str) -> bool {
        let text = fold_case(text, self.source.1);
        let inner = text.strip_prefix(&*self.start).and_then(|rest| rest.strip_suffix(&*self.end));
        let Some(inner) = inner else { return false };
        let mut states = 1_u128;
        for character in inner.chars() {
            if states == 0 || states & self.accepting & self.kept != 0 {
                break;
            }
            let entered = self.position(character).map_or(0, |index| self.entered[index].1);
            states = ((states << 1) & (entered | self.entered_by_any)) | (states & self.kept);
        }
        states & self.accepting != 0
    }

    fn position(&self, character: char) -> Result<usize, usize> {
        self.entered.binary_search_by_key(&character, |entry| entry.0)
    }
}

impl TryFrom<Source> for Pattern {
    type Error = PatternError;

    fn try_from((text, ignores_case): Source) -> Result<Self, PatternError> {
        Self::new(&text, ignores_case)
    }
}

impl From<Pattern> for Source {
    fn from(pattern: Pattern) -> Self {
        pattern.source
    }
}

fn tokens(text: &str) -> Result<Vec<Token>, PatternError> {
    let (mut characters, mut tokens) = (text.chars(), Vec::new());
    while let Some(character) = characters.next() {
        tokens.push(match character {
            '*' => Token::AnyText,
            '?' => Token::AnyCharacter,
            '\\' => Token::Literal(characters.next().ok_or(PatternError::TrailingBackslash)?),
            _ => Token::Literal(character),
        });
    }
    Ok(tokens)
}

/// Maps each character to one, independently of its neighbours, so that `?` and the wildcards' boundaries are unaffected.
fn fold_case(text: &str, ignores_case: bool) -> Cow<'_, str> {
    let fold = |character: char| match character.to_lowercase().next() {
        Some('ς') => 'σ',
        lower => lower.unwrap_or(character),
    };
    match (ignores_case, text.is_ascii()) {
        (false, _) => text.into(),
        (true, true) => text.to_ascii_lowercase().into(),
        (true, false) => text.chars().map(fold).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn by_backtracking(pattern: &[char], text: &[char]) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            (['*', rest @ ..], _) => (0..=text.len()).any(|at| by_backtracking(rest, &text[at..])),
            ([one, rest @ ..], [first, others @ ..]) => {
                (*one == '?' || one == first) && by_backtracking(rest, others)
            }
            _ => false,
        }
    }

    proptest! {
        #[test]
        fn the_automaton_agrees_with_backtracking(
            pattern in prop::collection::vec(prop::sample::select(&['a', 'é', '*', '*', '?'][..]), 0..7),
            texts in prop::collection::vec(prop::collection::vec(prop::sample::select(&['a', 'é'][..]), 0..8), 16),
        ) {
            let compiled = Pattern::new(&String::from_iter(&pattern), false).unwrap();
            for text in texts {
                prop_assert_eq!(compiled.matches(&String::from_iter(&text)), by_backtracking(&pattern, &text));
            }
        }
    }

    #[test]
    fn escapes_and_case() {
        let matches = |pattern, fold, text| Pattern::new(pattern, fold).unwrap().matches(text);
        assert!(matches(r"a\*\?\\", false, r"a*?\") && !matches(r"a\*", false, "ab"));
        assert!(matches("*.JPG", true, "x.jpg") && !matches("*.JPG", false, "x.jpg"));
        assert!(matches("ΟΔΟΣ*", true, "οδος 1") && matches("?", true, "İ"));
        assert_eq!(Pattern::new(r"a\", false), Err(PatternError::TrailingBackslash));
    }

    #[test]
    fn only_the_text_between_wildcards_has_a_low_limit() {
        let (most, long) = ("a".repeat(INNER_CHARS_MAX), "b".repeat(900));
        let pattern = Pattern::new(&format!("{long}*{most}*{long}"), false).unwrap();
        assert!(pattern.matches(&format!("{long}x{most}{long}")));
        assert!(!pattern.matches(&format!("{long}x{}{long}", &most[1..])));
        assert_eq!(Pattern::new(&format!("*{most}a*"), false), Err(PatternError::TooLong));
        assert_eq!(Pattern::new(&"a".repeat(BYTES_MAX + 1), false), Err(PatternError::TooLong));
    }
}
