#![expect(clippy::disallowed_types, reason = "the client libraries need real sockets")]

use super::*;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpSocket};

const PASSWORD: &str = "hunter2";
/// One URL for each broker. `HOST` stands for the host and port.
const URLS: [&str; 5] =
    ["kafka://HOST", "nats://HOST", "amqp://HOST", "redis://:hunter2@HOST", "postgres://user@HOST"];

fn settings<'a>(url: &'a str, topic: &'a str) -> Settings<'a> {
    Settings { url, topic, password: None, ca_pem: None }
}

fn refusal(settings: Settings<'_>) -> String {
    match Broker::new(settings) {
        Ok(_) => panic!("{} with the topic {:?} was accepted", settings.url, settings.topic),
        Err(error) => error.to_string(),
    }
}

pub(crate) fn message(id: usize, bytes: usize) -> Message {
    Message {
        id: id.to_string(),
        key: "bucket/key".to_owned(),
        time_ms: 0,
        body: vec![b'1'; bytes].into(),
    }
}

fn messages() -> [Message; 1] {
    [message(1, 1)]
}

#[test]
fn the_endpoint_has_only_the_scheme_hosts_and_ports() {
    let cases = [
        ("kafka://a:1,b,[::1]:3", "kafka", "kafka://a:1,b:9092,[::1]:3"),
        ("kafkas://u:p@a/?sasl=scram-sha-512", "kafka", "kafkas://a:9093"),
        ("NATS://:token@a,b", "nats", "nats://a:4222,b:4222"),
        ("natss://u:p@a:1", "nats", "natss://a:1"),
        ("amqp://a", "amqp", "amqp://a:5672"),
        ("amqps://u:p@a/%2F?exchange=amq.topic", "amqp", "amqps://a:5671"),
        ("redis://:p@[::1]/3?maxlen=10", "redis", "redis://[::1]:6379"),
        ("rediss://u:p@a", "redis", "rediss://a:6379"),
        ("postgres://u@a/db?sslmode=disable", "postgresql", "postgres://a:5432"),
        ("postgresql://u:p@a:1", "postgresql", "postgresql://a:1"),
    ];
    for (url, kind, endpoint) in cases {
        let broker = Broker::new(settings(url, "events")).unwrap();
        assert_eq!((broker.kind(), broker.endpoint().as_str()), (kind, endpoint));
    }
}

#[test]
fn credentials_are_decoded_and_a_separate_password_wins() {
    let in_url = settings("amqp://a%40b:p%2F:@,+@host/v%2Fh", "events");
    let address = Address::parse(in_url, None).unwrap();
    assert_eq!(address.login().unwrap(), Some(("a@b".to_owned(), "p/:@,+".to_owned())));
    assert_eq!(address.path.as_deref(), Some("v/h"));
    let address = Address::parse(Settings { password: Some("%2F"), ..in_url }, None).unwrap();
    assert_eq!(address.password.as_deref(), Some("%2F"));
}

#[test]
fn an_invalid_url_is_refused_with_advice_and_without_the_password() {
    let cases = [
        ("hunter2", "must start with kafka://"),
        ("mqtt://u:hunter2@a", "must start with kafka://"),
        ("kafka://", "HOST:PORT"),
        ("kafka://a,", "HOST:PORT"),
        ("kafka://a:0", "HOST:PORT"),
        ("kafka://u:hunter2", "HOST:PORT"),
        ("kafka://a/hunter2", "no path"),
        ("kafka://u@a", "give a password"),
        ("kafka://:hunter2@a", "USER@HOST"),
        ("kafka://a?sasl=plain", "needs a user"),
        ("kafka://u:hunter2@a?sasl=gssapi", "`scram-sha-512`"),
        ("kafka://a?password=hunter2", "only `sasl`"),
        ("nats://hunter2@a", "token as the password"),
        ("nats://a?hunter2", "no parameters"),
        ("amqp://a,b", "only one host"),
        ("amqp://u:1/hunter2@a", "percent-encode"),
        ("amqp://u:1?hunter2@a", "percent-encode"),
        ("amqp://u:1#hunter2@a", "percent-encode"),
        ("amqp://u:hunter2%00@a", "NUL"),
        ("amqp://a?exchange=a&exchange=b", "give it once"),
        ("redis://a/hunter2", "number of a database"),
        ("redis://a?maxlen=0", "positive integer"),
        ("postgres://a/db", "needs a user"),
        ("postgres://u:hunter2@a?sslmode=verify-ca", "`require`"),
    ];
    for (url, advice) in cases {
        let text = refusal(settings(url, "events"));
        assert!(text.contains(advice) && !text.contains(PASSWORD), "{url}: {text}");
    }
}

#[test]
fn topics_follow_the_rules_of_their_broker() {
    let cases: [(&str, usize, &str, &[&str]); 5] = [
        ("kafka://a", 249, "A.b_c-1", &[".", "..", "a b", "a/b", "é"]),
        ("nats://a", 255, "a.b-é", &["a.*", "a.>", "a b", "a\r\nb", ".a", "a.", "a..b"]),
        ("amqp://a", 255, "a b.*", &["a\0"]),
        ("redis://a", 255, "{a}:b c", &["a\n"]),
        ("postgres://u@a", 63, "_s1.Order", &["a.b.c", "a.", "1a", "a\"b", "a;b", "a b"]),
    ];
    for (url, bytes_max, valid, invalid) in cases {
        for topic in [valid, &"a".repeat(bytes_max)] {
            assert!(Broker::new(settings(url, topic)).is_ok(), "{url}: {topic}");
        }
        for topic in [invalid, &[&"a".repeat(bytes_max + 1)]].concat() {
            assert!(refusal(settings(url, topic)).contains(&format!("up to {bytes_max} ")));
        }
        assert!(refusal(settings(url, "")).contains("empty"));
    }
    assert!(Broker::new(settings("amqp://a?exchange=amq.fanout", "")).is_ok());
    let long = "a".repeat(256);
    for url in [format!("amqp://a/{long}"), format!("amqp://a?exchange={long}")] {
        assert!(refusal(settings(&url, "events")).contains("up to 255 "));
    }
}

#[test]
fn certificate_authorities_must_be_valid_and_need_tls() {
    let pem = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap().cert.pem();
    let with = |url, ca_pem| Settings { ca_pem: Some(ca_pem), ..settings(url, "events") };
    for url in ["kafkas://a", "natss://a", "amqps://a", "rediss://a", "postgres://u@a"] {
        assert!(Broker::new(with(url, &pem)).is_ok(), "{url}");
    }
    for url in ["kafka://a", "nats://a", "amqp://a", "redis://a", "postgres://u@a?sslmode=disable"]
    {
        assert!(refusal(with(url, &pem)).contains("does not use TLS"), "{url}");
    }
    for invalid in ["text", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        assert!(refusal(with("rediss://a", invalid)).contains("PEM"));
    }
}

#[test]
fn an_error_is_one_line_without_repetitions_or_the_password() {
    let error = anyhow::anyhow!("bad\n{PASSWORD}")
        .context(format!("reply: bad\n{PASSWORD}"))
        .context("failed");
    assert_eq!(describe(&error, Some(PASSWORD)), "failed: reply: bad ***");
}

#[tokio::test]
async fn a_closed_port_is_reported_as_such() {
    // A socket that does not listen keeps the port from other tests.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    for url in URLS {
        let url = url.replace("HOST", &socket.local_addr().unwrap().to_string());
        let mut broker = Broker::new(settings(&url, "events")).unwrap();
        let text = broker.publish(&messages()).await.unwrap_err().to_string();
        assert!(text.contains("Connection refused"), "{url}: {text}");
    }
}

#[tokio::test]
async fn a_cancelled_call_closes_its_connection_to_a_silent_server() {
    fn sendable<T: Send>(value: T) -> T {
        value
    }
    for url in URLS {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = url.replace("HOST", &listener.local_addr().unwrap().to_string());
        let (mut broker, messages) = (Broker::new(settings(&url, "events")).unwrap(), messages());
        let (mut socket, _) = tokio::select! {
            biased;
            result = sendable(broker.publish(&messages)) => panic!("{url}: {result:?}"),
            accepted = listener.accept() => accepted.unwrap(),
        };
        let end = socket.read_to_end(&mut Vec::new()).await;
        assert!(end.is_ok(), "{url}: {end:?}");
    }
}

/// Accepts this many messages on each connection, and then loses it.
struct Flaky(usize);

#[async_trait::async_trait(?Send)]
impl Connector for Flaky {
    async fn connect(&self) -> Result<Box<dyn connection::Session>> {
        Ok(Box::new(Self(self.0)))
    }
}

#[async_trait::async_trait(?Send)]
impl connection::Session for Flaky {
    async fn publish(&mut self, entries: &[Entry]) -> Result<()> {
        for entry in entries {
            anyhow::ensure!(self.0 > 0, "lost");
            self.0 -= 1;
            entry.settle(Outcome::Accepted);
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_lost_connection_neither_discards_nor_repeats_accepted_messages() {
    let mut broker = Broker::new(settings("redis://a", "events")).unwrap();
    broker.connector = Arc::new(Flaky(2));
    assert_eq!(broker.publish_each(&messages()).await, [Outcome::Accepted]);
    let outcomes = broker.publish_each(&[2, 3, 4, 5].map(|id| message(id, 1))).await;
    let lost = Outcome::Failed("lost".to_owned());
    assert_eq!(outcomes, [Outcome::Accepted, Outcome::Accepted, Outcome::Accepted, lost]);
}
