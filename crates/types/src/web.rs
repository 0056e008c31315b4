//! The bucket settings for browsers: CORS rules and static websites.

use serde::{Deserialize, Serialize};

/// Which cross-origin requests a browser may send. The first matching rule applies.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CorsRule {
    /// The owner's name for the rule.
    pub id: Option<String>,
    /// Allowed origins, each with at most one `*`.
    pub origins: Vec<String>,
    /// Allowed HTTP methods.
    pub methods: Vec<String>,
    /// Allowed request headers, each with at most one `*`.
    pub headers: Vec<String>,
    /// Response headers that scripts may read.
    pub exposed_headers: Vec<String>,
    /// How long a browser may cache a preflight response.
    pub max_age_seconds: Option<u32>,
}

/// What the website endpoint does for a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Website {
    /// Redirects every request. Only the host and protocol are set.
    RedirectAll(Redirect),
    /// Serves the bucket's objects.
    Serve {
        /// Appended to paths that end with a slash.
        index: String,
        /// The key of the page for 4xx errors.
        error: Option<String>,
        /// Conditional redirects. The first matching rule applies.
        rules: Vec<RoutingRule>,
    },
}

/// A conditional redirect. A rule without conditions matches every request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RoutingRule {
    /// Matches only keys with this prefix.
    pub prefix: Option<String>,
    /// Matches only requests that fail with this status.
    pub error_status: Option<u16>,
    /// The destination.
    pub redirect: Redirect,
}

/// The destination of a redirect. Parts that are not set come from the request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Redirect {
    /// `http` or `https`.
    pub protocol: Option<String>,
    /// The host name, with an optional port.
    pub host: Option<String>,
    /// How the key changes.
    pub replacement: Option<KeyReplacement>,
    /// The response status; 301 by default.
    pub status: Option<u16>,
}

/// How a redirect changes the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyReplacement {
    /// Replaces the whole key.
    Key(String),
    /// Replaces the prefix that the rule matched.
    Prefix(String),
}
