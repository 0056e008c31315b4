//! The options of each type of target, and their meaning here.

use super::connection_string;
use super::options::Options;
use ashlar_api::iam::Secret;
use ashlar_api::targets::AddTarget;
use percent_encoding::{NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};

pub(super) struct Kind {
    /// As in variables.
    pub(super) word: &'static str,
    /// As in ARNs.
    pub(super) name: &'static str,
    /// Separated by spaces.
    options: &'static str,
    pub(super) translate: fn(&mut Options<'_>, &mut AddTarget) -> Result<(), String>,
}

pub(super) static KINDS: [Kind; 6] = [
    Kind {
        word: "WEBHOOK",
        name: "webhook",
        options: "ENDPOINT AUTH_TOKEN CLIENT_CERT CLIENT_KEY",
        translate: webhook,
    },
    Kind {
        word: "KAFKA",
        name: "kafka",
        options: "BROKERS TOPIC SASL SASL_USERNAME SASL_PASSWORD SASL_MECHANISM TLS TLS_SKIP_VERIFY \
                  TLS_CLIENT_AUTH CLIENT_TLS_CERT CLIENT_TLS_KEY VERSION BATCH_SIZE \
                  BATCH_COMMIT_TIMEOUT PRODUCER_COMPRESSION_CODEC PRODUCER_COMPRESSION_LEVEL",
        translate: kafka,
    },
    Kind {
        word: "NATS",
        name: "nats",
        options: "ADDRESS SUBJECT USERNAME PASSWORD TOKEN USER_CREDENTIALS TLS TLS_SKIP_VERIFY \
                  CERT_AUTHORITY CLIENT_CERT CLIENT_KEY PING_INTERVAL JETSTREAM STREAMING \
                  STREAMING_ASYNC STREAMING_CLUSTER_ID STREAMING_MAX_PUB_ACKS_IN_FLIGHT",
        translate: nats,
    },
    Kind {
        word: "AMQP",
        name: "amqp",
        options: "URL EXCHANGE ROUTING_KEY EXCHANGE_TYPE DURABLE INTERNAL AUTO_DELETED NO_WAIT \
                  MANDATORY IMMEDIATE DELIVERY_MODE PUBLISHING_CONFIRMS",
        translate: amqp,
    },
    Kind {
        word: "REDIS",
        name: "redis",
        options: "ADDRESS KEY USER PASSWORD FORMAT",
        translate: redis,
    },
    Kind {
        word: "POSTGRES",
        name: "postgresql",
        options: "CONNECTION_STRING TABLE FORMAT MAX_OPEN_CONNECTIONS",
        translate: postgres,
    },
];

impl Kind {
    pub(super) fn option_names(&self) -> impl Iterator<Item = &'static str> {
        self.options.split(' ').chain(["ENABLE", "COMMENT", "QUEUE_DIR", "QUEUE_LIMIT"])
    }
}

pub(super) fn why_ignored(option: &str) -> &'static str {
    match option {
        "QUEUE_DIR" | "QUEUE_LIMIT" => "undelivered events always wait in the bucket's change feed",
        "TLS_SKIP_VERIFY" => "certificates are always verified; add the authority to the system's",
        "SASL_USERNAME" | "SASL_PASSWORD" | "SASL_MECHANISM" => "SASL is not on",
        "CLIENT_TLS_CERT" | "CLIENT_TLS_KEY" => "TLS is not on",
        "EXCHANGE_TYPE" | "DURABLE" | "INTERNAL" | "AUTO_DELETED" | "NO_WAIT" => {
            "ashlar does not declare the exchange, so it must exist"
        }
        "MANDATORY" | "DELIVERY_MODE" | "PUBLISHING_CONFIRMS" => {
            "messages are always mandatory, persistent and confirmed"
        }
        _ => "ashlar has no such setting",
    }
}

fn webhook(options: &mut Options<'_>, target: &mut AddTarget) -> Result<(), String> {
    target.url = Some(secret(options.require("ENDPOINT")?));
    target.password = options.take("AUTH_TOKEN").map(secret);
    target.client_cert_pem = options.file("CLIENT_CERT")?;
    target.client_key_pem = options.file("CLIENT_KEY")?.map(Secret);
    Ok(())
}

fn kafka(options: &mut Options<'_>, target: &mut AddTarget) -> Result<(), String> {
    let mut address = options.require("BROKERS")?.replace(' ', "");
    if options.is_on("SASL")? {
        let mechanism = match options.take("SASL_MECHANISM").map(str::to_ascii_lowercase).as_deref()
        {
            None | Some("plain") => "plain",
            Some("sha256" | "scram-sha-256") => "scram-sha-256",
            Some("sha512" | "scram-sha-512") => "scram-sha-512",
            Some(_) => {
                return Err(
                    options.error("SASL_MECHANISM", "must be `plain`, `sha256` or `sha512`")
                );
            }
        };
        let user = encoded(options.require("SASL_USERNAME")?);
        address = format!("{user}@{address}?sasl={mechanism}");
        target.password = Some(secret(options.require("SASL_PASSWORD")?));
    }
    let is_tls = options.is_on("TLS")?;
    if is_tls {
        target.client_cert_pem = options.file("CLIENT_TLS_CERT")?;
        target.client_key_pem = options.file("CLIENT_TLS_KEY")?.map(Secret);
    }
    target.url = Some(url(if is_tls { "kafkas" } else { "kafka" }, None, &address));
    target.topic = Some(options.require("TOPIC")?.to_owned());
    Ok(())
}

fn nats(options: &mut Options<'_>, target: &mut AddTarget) -> Result<(), String> {
    if options.is_on("STREAMING")? {
        return Err(options.error("STREAMING", "is not supported: use JetStream"));
    }
    if options.take("USER_CREDENTIALS").is_some() {
        return Err(options.error(
            "USER_CREDENTIALS",
            "is not supported: use a password, a token or a client certificate",
        ));
    }
    if !options.is_on("JETSTREAM")? {
        options.difference = Some("needs a JetStream stream that captures its subject");
    }
    target.ca_pem = options.file("CERT_AUTHORITY")?;
    target.client_cert_pem = options.file("CLIENT_CERT")?;
    target.client_key_pem = options.file("CLIENT_KEY")?.map(Secret);
    let is_tls =
        options.is_on("TLS")? || target.ca_pem.is_some() || target.client_cert_pem.is_some();
    let scheme = if is_tls { "natss" } else { "nats" };
    target.url = Some(url(scheme, options.take("USERNAME"), host_and_port(options)?));
    target.password = options.take("PASSWORD").or_else(|| options.take("TOKEN")).map(secret);
    target.topic = Some(options.require("SUBJECT")?.to_owned());
    Ok(())
}

fn amqp(options: &mut Options<'_>, target: &mut AddTarget) -> Result<(), String> {
    let mut url = options.require("URL")?.to_owned();
    if let Some(exchange) = options.take("EXCHANGE") {
        let separator = if url.contains('?') { '&' } else { '?' };
        url = format!("{url}{separator}exchange={}", encoded(exchange));
    }
    target.url = Some(Secret(url));
    target.topic = options.take("ROUTING_KEY").map(str::to_owned);
    Ok(())
}

fn redis(options: &mut Options<'_>, target: &mut AddTarget) -> Result<(), String> {
    options.difference =
        Some("writes a stream, not MinIO's hash or list: use a new key, and read it with XREAD");
    target.url = Some(url("redis", options.take("USER"), host_and_port(options)?));
    target.password = options.take("PASSWORD").map(secret);
    target.topic = Some(options.require("KEY")?.to_owned());
    Ok(())
}

fn postgres(options: &mut Options<'_>, target: &mut AddTarget) -> Result<(), String> {
    const OPTION: &str = "CONNECTION_STRING";
    options.difference =
        Some("writes the columns id, event_time, key and event, not MinIO's: use a new table");
    let settings = connection_string::parse(options.require(OPTION)?);
    let settings = settings.map_err(|problem| options.error(OPTION, &problem))?;
    let get = |name: &str| settings.get(name).map(String::as_str).filter(|text| !text.is_empty());
    let host = get("host").unwrap_or("localhost").trim_matches(['[', ']']);
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let mode = get("sslmode").filter(|mode| !mode.starts_with("verify-")).unwrap_or("require");
    let (port, database) =
        (get("port").unwrap_or("5432"), encoded(get("dbname").unwrap_or_default()));
    target.url =
        Some(url("postgres", get("user"), &format!("{host}:{port}/{database}?sslmode={mode}")));
    target.password = get("password").map(secret);
    target.ca_pem = options.read_file(OPTION, get("sslrootcert"))?;
    target.client_cert_pem = options.read_file(OPTION, get("sslcert"))?;
    target.client_key_pem = options.read_file(OPTION, get("sslkey"))?.map(Secret);
    // MinIO puts the name into SQL as it is, where only quotes preserve its case.
    let table = options.require("TABLE")?;
    target.topic =
        Some(if table.contains('"') { table.replace('"', "") } else { table.to_ascii_lowercase() });
    Ok(())
}

fn host_and_port<'a>(options: &mut Options<'a>) -> Result<&'a str, String> {
    let address = options.require("ADDRESS")?;
    if address.contains("://") {
        return Err(options.error("ADDRESS", "must be HOST:PORT, not a URL"));
    }
    Ok(address)
}

fn url(scheme: &str, user: Option<&str>, address: &str) -> Secret {
    let user = user.map(|user| format!("{}@", encoded(user))).unwrap_or_default();
    Secret(format!("{scheme}://{user}{address}"))
}

fn encoded(text: &str) -> PercentEncode<'_> {
    utf8_percent_encode(text, NON_ALPHANUMERIC)
}

fn secret(text: &str) -> Secret {
    Secret(text.to_owned())
}
