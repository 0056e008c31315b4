//! The error for an invalid policy.

/// A mistake in a policy, and its location.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ParseError {
    message: String,
    is_too_large: bool,
}

pub(crate) type Parsed<T> = Result<T, ParseError>;

impl ParseError {
    /// Whether the policy exceeds the size limit.
    pub fn is_too_large(&self) -> bool {
        self.is_too_large
    }

    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), is_too_large: false }
    }

    pub(crate) fn too_large(size: usize, limit: usize) -> Self {
        let message = format!("the policy has {size} bytes; the limit is {limit}");
        Self { message, is_too_large: true }
    }

    /// Adds the enclosing element to the location.
    pub(crate) fn within(self, element: &str) -> Self {
        Self::new(format!("{}: {}", element.escape_debug(), self.message))
    }
}
