//! Parses a PostgreSQL connection string: a URL, or `keyword=value` pairs.

use percent_encoding::percent_decode_str;
use std::collections::BTreeMap;
use url::Url;

/// The last two have no effect.
const KEYWORDS: [&str; 11] = [
    "host",
    "port",
    "user",
    "password",
    "dbname",
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "connect_timeout",
    "application_name",
];

type Settings = BTreeMap<String, String>;

/// An error continues a sentence about the variable.
pub(super) fn parse(text: &str) -> Result<Settings, String> {
    let is_url = text.starts_with("postgres://") || text.starts_with("postgresql://");
    let settings = if is_url { parse_url(text) } else { parse_pairs(text) };
    let settings = settings.ok_or("is not a valid connection string")?;
    if !settings.keys().all(|name| KEYWORDS.contains(&name.as_str())) {
        return Err(format!("may contain only {}", KEYWORDS.join(", ")));
    }
    Ok(settings)
}

fn parse_url(text: &str) -> Option<Settings> {
    let url = Url::parse(text).ok()?;
    let port = url.port().map(|port| port.to_string()).unwrap_or_default();
    let mut settings = Settings::new();
    for (name, value) in [
        ("host", url.host_str().unwrap_or_default()),
        ("port", port.as_str()),
        ("user", url.username()),
        ("password", url.password().unwrap_or_default()),
        ("dbname", url.path().trim_start_matches('/')),
    ] {
        settings
            .insert(name.to_owned(), percent_decode_str(value).decode_utf8().ok()?.into_owned());
    }
    settings.extend(url.query_pairs().into_owned());
    Some(settings)
}

fn parse_pairs(mut text: &str) -> Option<Settings> {
    let mut settings = Settings::new();
    while !text.trim().is_empty() {
        let (name, rest) = text.split_once('=')?;
        let (value, rest) = split_value(rest.trim_start())?;
        settings.insert(name.trim().to_owned(), value);
        text = rest;
    }
    Some(settings)
}

/// The first value, without quotes and escapes, and the text after it.
fn split_value(text: &str) -> Option<(String, &str)> {
    let quoted = text.strip_prefix('\'');
    let (mut value, mut chars) = (String::new(), quoted.unwrap_or(text).chars());
    loop {
        match (chars.next(), quoted.is_some()) {
            (Some('\\'), _) => value.push(chars.next()?),
            (Some('\''), true) | (None | Some(' ' | '\t' | '\r' | '\n'), false) => {
                return Some((value, chars.as_str()));
            }
            (Some(other), _) => value.push(other),
            (None, true) => return None,
        }
    }
}
