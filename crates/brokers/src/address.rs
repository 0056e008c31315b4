//! The parts of a URL that all brokers share.
//!
//! No error quotes the URL, because a badly encoded password can end up in any part of it.

use crate::tls::Trust;
use crate::{Kind, Settings};
use anyhow::{Context, Result, bail, ensure};
use percent_encoding::percent_decode_str;
use rustls::sign::CertifiedKey;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use url::Url;

const ENCODING_HINT: &str = "percent-encode special characters in the user and password";

/// A host name or IP address, and a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Server {
    /// An IPv6 address has no brackets here.
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Server {
    fn parse(text: &str, default_port: u16) -> Result<Self> {
        let url = Url::parse(&format!("tcp://{text}")).ok().filter(|url| url.port() != Some(0));
        let host = url.as_ref().and_then(Url::host_str).filter(|host| !host.contains('%'));
        let host = host.context("the URL needs HOST or HOST:PORT, with a port from 1 to 65535")?;
        let port = url.as_ref().and_then(Url::port).unwrap_or(default_port);
        Ok(Self { host: host.trim_matches(['[', ']']).to_owned(), port })
    }

    fn is_ipv6(&self) -> bool {
        self.host.contains(':')
    }

    /// The host as it appears before a port.
    pub(crate) fn url_host(&self) -> String {
        if self.is_ipv6() { format!("[{}]", self.host) } else { self.host.clone() }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.url_host(), self.port)
    }
}

/// A decoded URL with its password and certificates. Empty parts are `None`.
pub(crate) struct Address {
    pub(crate) kind: Kind,
    scheme: String,
    /// Whether the scheme selects TLS.
    pub(crate) is_tls: bool,
    /// At least one.
    pub(crate) servers: Vec<Server>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// Without the leading slash.
    pub(crate) path: Option<String>,
    parameters: BTreeMap<String, String>,
    pub(crate) trust: Trust,
}

impl Address {
    /// Splits the URL itself, because a list of hosts is not standard syntax.
    pub(crate) fn parse(
        settings: Settings<'_>,
        certificate: Option<Arc<CertifiedKey>>,
    ) -> Result<Self> {
        let (scheme, rest) = settings.url.split_once("://").unwrap_or_default();
        let scheme = scheme.to_ascii_lowercase();
        let (kind, is_tls, default_port) = look_up(&scheme)?;
        let is_stray = |c: char| c == '#' || c.is_whitespace() || c.is_control();
        ensure!(!rest.contains(is_stray), "the URL contains `#` or whitespace: {ENCODING_HINT}");
        let (rest, query) = split(rest, '?');
        let (authority, path) = split(rest, '/');
        let has_late_at = path.contains('@') || query.contains('@');
        ensure!(!has_late_at, "the URL contains `@` after the host: {ENCODING_HINT}");
        let (credentials, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = split(credentials, ':');
        let given_password = settings.password.filter(|text| !text.is_empty()).map(str::to_owned);
        let servers = hosts.split(',').map(|host| Server::parse(host, default_port));
        let address = Self {
            kind,
            scheme,
            is_tls,
            servers: servers.collect::<Result<_>>()?,
            user: decode(user)?,
            password: given_password.or(decode(password)?),
            path: decode(path)?,
            parameters: parse_query(query)?,
            trust: Trust::new(settings.ca_pem, certificate)?,
        };
        address.check_tls()?;
        Ok(address)
    }

    /// Certificates without TLS suggest that the operator expects encryption. PostgreSQL selects TLS by a parameter.
    fn check_tls(&self) -> Result<()> {
        ensure!(
            self.is_tls || self.kind == Kind::Postgres || !self.trust.has_certificates(),
            "certificates were given, but the URL does not use TLS: use `{}s://`",
            self.scheme
        );
        Ok(())
    }

    pub(crate) fn endpoint(&self) -> String {
        let servers: Vec<_> = self.servers.iter().map(Server::to_string).collect();
        format!("{}://{}", self.scheme, servers.join(","))
    }

    pub(crate) fn single_server(&self) -> Result<Server> {
        match self.servers.as_slice() {
            [server] => Ok(server.clone()),
            _ => bail!("`{}://` takes only one host", self.scheme),
        }
    }

    /// The value of the only parameter that the broker accepts.
    pub(crate) fn only_parameter(&self, name: &str) -> Result<Option<&str>> {
        ensure!(
            self.parameters.keys().all(|key| key == name),
            "the URL has an unknown parameter: `{}://` takes only `{name}`",
            self.scheme
        );
        Ok(self.parameters.get(name).map(String::as_str))
    }

    pub(crate) fn refuse_parameters(&self) -> Result<()> {
        ensure!(self.parameters.is_empty(), "`{}://` takes no parameters", self.scheme);
        Ok(())
    }

    pub(crate) fn refuse_path(&self) -> Result<()> {
        ensure!(
            self.path.is_none(),
            "`{}://` takes no path: give the topic separately",
            self.scheme
        );
        Ok(())
    }

    /// The user and password of a broker that needs both or neither.
    pub(crate) fn login(&self) -> Result<Option<(String, String)>> {
        match (self.user.clone(), self.password.clone()) {
            (Some(user), Some(password)) => Ok(Some((user, password))),
            (None, None) => Ok(None),
            (Some(_), None) => bail!("the URL names a user: give a password too"),
            (None, Some(_)) => bail!("a password needs a user: use `{}://USER@HOST`", self.scheme),
        }
    }
}

/// The broker of a scheme, whether it uses TLS, and its default port.
fn look_up(scheme: &str) -> Result<(Kind, bool, u16)> {
    Ok(match scheme {
        "kafka" => (Kind::Kafka, false, 9092),
        "kafkas" => (Kind::Kafka, true, 9093),
        "nats" => (Kind::Nats, false, 4222),
        "natss" => (Kind::Nats, true, 4222),
        "amqp" => (Kind::Amqp, false, 5672),
        "amqps" => (Kind::Amqp, true, 5671),
        "redis" => (Kind::Redis, false, 6379),
        "rediss" => (Kind::Redis, true, 6379),
        "postgres" | "postgresql" => (Kind::Postgres, false, 5432),
        _ => bail!(
            "a webhook's URL starts with https:// or http://; a broker's must start with kafka://, kafkas://, nats://, \
             natss://, amqp://, amqps://, redis://, rediss://, postgres:// or postgresql://"
        ),
    })
}

fn split(text: &str, separator: char) -> (&str, &str) {
    text.split_once(separator).unwrap_or((text, ""))
}

fn decode(text: &str) -> Result<Option<String>> {
    let decoded = percent_decode_str(text).decode_utf8().ok().filter(|text| !text.contains('\0'));
    let decoded = decoded.context("the URL encodes NUL or invalid UTF-8: write `%` as `%25`")?;
    Ok((!decoded.is_empty()).then(|| decoded.into_owned()))
}

fn parse_query(query: &str) -> Result<BTreeMap<String, String>> {
    let mut parameters = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = split(pair, '=');
        let earlier = parameters.insert(name.to_owned(), decode(value)?.unwrap_or_default());
        ensure!(earlier.is_none(), "the URL repeats a parameter: give it once");
    }
    Ok(parameters)
}
