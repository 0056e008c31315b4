//! S5: clients that hold what they have asked for do not hold the gateway. In memory, under paused time.

use super::support::{Call, Form, call, sign};
use super::{Client, Fake, client_of, gateway_on, talk};
use crate::serve;
use crate::server::CONNECTIONS_MIN;
use ashlar_host::{Connection, Host, MemoryNetwork, TaskKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const MIB: usize = 1 << 20;
/// Whoever reaches the port can send this, and then nothing.
const UNSIGNED: &str = "PUT /bkt/k HTTP/1.1\r\nHost: h\r\nContent-Length: 99999\r\n\r\n";

/// A gateway with a port and a bucket.
async fn start() -> (Host, Fake, Client) {
    let host = Host::real().with_network(Arc::new(MemoryNetwork::new(64 * 1024)));
    let listener = host.network.listen("s3").await.unwrap();
    let cluster = Fake::default();
    let gateway =
        crate::Gateway { connections_max: CONNECTIONS_MIN, ..gateway_on(&host, &cluster) };
    let client = client_of(gateway.service.clone());
    client.send(call("PUT", "/bkt")).await.is(200);
    let serving = serve(host.clone(), listener, None, gateway);
    let _serving = host.tasks.spawn(TaskKind::Background("port"), Box::pin(serving));
    (host, cluster, client)
}

/// Sends the head of a request.
pub(super) async fn send_head(host: &Host, call: &Call) -> Box<dyn Connection> {
    let request = sign(call);
    let mut text = format!("{} {} HTTP/1.1\r\n", request.method(), request.uri());
    for (name, value) in request.headers() {
        text.push_str(&format!("{name}: {}\r\n", value.to_str().unwrap()));
    }
    let mut stream = host.network.connect("s3").await.unwrap();
    stream.write_all(format!("{text}\r\n").as_bytes()).await.unwrap();
    stream
}

/// Sends `body` in pieces, one every `pause`; ends where the gateway takes no more.
pub(super) async fn send_slowly(
    host: &Host,
    stream: &mut (impl AsyncWrite + Unpin),
    body: &[u8],
    piece: usize,
    pause: Duration,
) {
    for piece in body.chunks(piece) {
        host.clock.sleep(pause).await;
        if stream.write_all(piece).await.is_err() {
            return;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn readers_that_stop_are_cut_and_delay_nobody() {
    let (host, _cluster, client) = start().await;
    client.send(call("PUT", "/bkt/large").body(vec![7; 5 * MIB])).await.is(200);
    let mut stalled = Vec::new();
    // enough to fill the budget at full read-ahead
    for _ in 0..32 {
        let mut stream = send_head(&host, &call("GET", "/bkt/large")).await;
        assert_eq!(stream.read_u8().await.unwrap(), b'H', "it is being answered");
        stalled.push(stream);
    }
    assert_eq!(client.get("/bkt/large").await.is(200).body.len(), 5 * MIB);
    host.clock.sleep(Duration::from_secs(31)).await;
    let mut rest = Vec::new();
    stalled[0].read_to_end(&mut rest).await.unwrap();
    assert!(rest.len() < MIB, "the connection was cut");
}

/// XML is read whole, and held until all that it asks for is done.
#[tokio::test(start_paused = true)]
async fn s5_xml_is_charged_as_it_arrives_and_small_requests_always_pass() {
    let (host, _cluster, client) = start().await;
    let delete = |bytes: usize| {
        let mut xml = b"<Delete><Object><Key>k</Key></Object></Delete>".to_vec();
        xml.resize(bytes.max(xml.len()), b' ');
        call("POST", "/bkt?delete").form(Form::Unsigned).body(xml)
    };
    let begin = async || {
        let large = delete(2 * MIB).header("expect", "100-continue");
        let mut stream = send_head(&host, &large).await;
        assert_eq!(stream.read_u8().await.unwrap(), b'H', "it is asked for its body");
        stream
    };
    let mut begun = Vec::new();
    for _ in 0..60 {
        begun.push(begin().await);
    }
    let answer = async |request: Call| {
        let request = request.header("connection", "close");
        let mut stream = send_head(&host, &request).await;
        stream.write_all(&request.body).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    };
    assert!(answer(delete(2 * MIB)).await.starts_with("HTTP/1.1 200 "));
    // This fills the account's 120 MiB.
    for stream in &mut begun {
        stream.write_all(&vec![b' '; 2 * MIB - 1]).await.unwrap();
    }
    let refused = answer(delete(MIB)).await;
    assert!(
        refused.starts_with("HTTP/1.1 503 ") && refused.contains("Retry-After: 1"),
        "{refused}"
    );
    assert!(answer(delete(0)).await.starts_with("HTTP/1.1 200 "));
    client.send(delete(2 * MIB)).await.is(200);
    drop(begun);
    assert!(answer(delete(2 * MIB)).await.starts_with("HTTP/1.1 200 "));
}

#[tokio::test(start_paused = true)]
async fn a_body_that_stalls_or_trickles_is_refused_and_nothing_is_stored() {
    let put = call("PUT", "/bkt/k").body(vec![7; MIB]);
    // silent; and 200 bytes a second
    for (pause, seconds) in [(1000, 30..31), (10, 60..91)] {
        let (host, cluster, _client) = start().await;
        let begun = host.clock.now();
        let mut stream = send_head(&host, &put).await;
        let (mut reader, mut writer) = tokio::io::split(&mut stream);
        let sending = send_slowly(&host, &mut writer, &put.body, 2000, Duration::from_secs(pause));
        let answered = async {
            let mut text = String::new();
            let _reset = reader.read_to_string(&mut text).await;
            text
        };
        let text = tokio::select! {
            text = answered => text,
            () = sending => panic!("all of the body was taken"),
        };
        assert!(text.starts_with("HTTP/1.1 400 "), "{text}");
        assert!(text.contains("<Code>RequestTimeout</Code>"), "{text}");
        assert!(
            seconds.contains(&(host.clock.now() - begun).as_secs()),
            "{:?}",
            (host.clock.now() - begun)
        );
        let state = cluster.state();
        assert_eq!((state.begun, state.finished, state.dropped, state.executed), (1, 0, 1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_comes_slowly_but_above_the_rate_is_stored() {
    let (host, cluster, client) = start().await;
    let put = call("PUT", "/bkt/k").body(vec![7; MIB]).header("connection", "close");
    let mut stream = send_head(&host, &put).await;
    let begun = host.clock.now();
    // 1.2 KiB a second
    send_slowly(&host, &mut stream, &put.body, 12_288, Duration::from_secs(10)).await;
    let text = talk(&mut stream, "", "\r\n\r\n").await;
    assert!(text.starts_with("HTTP/1.1 200 "), "{text}");
    assert!((host.clock.now() - begun) > Duration::from_secs(800));
    assert_eq!(client.get("/bkt/k").await.is(200).body.len(), MIB);
    assert_eq!(cluster.state().dropped, 0);
}

#[tokio::test(start_paused = true)]
async fn user_metadata_is_limited_by_size_and_not_by_count() {
    let (host, _cluster, _client) = start().await;
    let put = (0..400)
        .fold(call("PUT", "/bkt/k"), |put, at| put.header(&format!("x-amz-meta-{at}"), "v"));
    let answer = talk(&mut send_head(&host, &put).await, "", "\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
}

/// It would else be reset while it sends, and report that, or try again.
#[tokio::test(start_paused = true)]
async fn c7_a_client_that_is_refused_while_it_sends_hears_why() {
    let (host, _cluster, _client) = start().await;
    let put = call("PUT", "/bkt/k").header("x-amz-write-offset-bytes", "1").body(vec![7; MIB]);
    let mut stream = send_head(&host, &put).await;
    stream.write_all(&put.body).await.expect("all of it is taken");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 501 "), "{answer}");
    assert!(answer.ends_with("</Error>"), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn s5_nobody_waits_for_a_body_whose_signature_was_refused() {
    let (host, _cluster, _client) = start().await;
    let begun = host.clock.now();
    let mut stream = host.network.connect("s3").await.unwrap();
    let answer = talk(&mut stream, UNSIGNED, "</Error>").await;
    assert!(answer.starts_with("HTTP/1.1 403 "), "{answer}");
    assert_eq!((host.clock.now() - begun).as_secs(), 0);
}

#[tokio::test(start_paused = true)]
async fn s5_who_has_signed_nothing_keeps_nobody_out() {
    let form = "POST /bkt HTTP/1.1\r\nHost: h\r\nContent-Length: 999\r\n\
                Content-Type: multipart/form-data; boundary=b\r\n\r\n";
    for text in ["", UNSIGNED, form] {
        let (host, _cluster, _client) = start().await;
        let mut strangers = Vec::new();
        for _ in 0..CONNECTIONS_MIN {
            let mut stream = host.network.connect("s3").await.unwrap();
            stream.write_all(text.as_bytes()).await.unwrap();
            strangers.push(stream);
        }
        host.clock.sleep(Duration::from_secs(2)).await;
        let begun = host.clock.now();
        let mut stream = host.network.connect("s3").await.unwrap();
        let answer = talk(&mut stream, "GET / HTTP/1.1\r\nHost: h\r\n\r\n", "</Error>").await;
        assert!(answer.starts_with("HTTP/1.1 403 "), "{answer}");
        assert_eq!((host.clock.now() - begun).as_secs(), 0, "{text:?}");
    }
}

/// Whoever goes on asking has a request under way whenever somebody looks, or will have at once.
#[tokio::test(start_paused = true)]
async fn s5_where_all_connections_are_busy_one_more_is_served_and_no_request_is_cut() {
    const ASK: &str = "GET / HTTP/1.1\r\nHost: h\r\n\r\n";
    let (host, _cluster, _client) = start().await;
    let mut busy = host.network.connect("s3").await.unwrap();
    let mut sending = Vec::new();
    for _ in 1..CONNECTIONS_MIN {
        let put = call("PUT", "/bkt/k").body("x").header("expect", "100-continue");
        let mut stream = send_head(&host, &put).await;
        assert_eq!(stream.read_u8().await.unwrap(), b'H', "it is asked for its body");
        sending.push(stream);
    }
    host.clock.sleep(Duration::from_secs(2)).await;
    talk(&mut busy, ASK, "</Error>").await;
    let coming = async {
        let mut stream = host.network.connect("s3").await.unwrap();
        talk(&mut stream, ASK, "</Error>").await
    };
    let asking = async {
        for _ in 0..9 {
            host.clock.sleep(Duration::from_millis(50)).await;
            if talk(&mut busy, ASK, "</Error>").await.contains("Connection: close\r\n") {
                return;
            }
        }
        panic!("nobody is told that he has to go");
    };
    let (answer, ()) = tokio::join!(coming, asking);
    assert!(answer.starts_with("HTTP/1.1 403 "), "{answer}");
}

/// botocore takes the status of an answer that came instead of `100 Continue` for that of the next one, too.
#[tokio::test(start_paused = true)]
async fn a_connection_ends_where_a_client_expects_to_send_nothing() {
    let (host, _cluster, _client) = start().await;
    let expecting = |key: &str, body: &[u8]| {
        call("PUT", &format!("/bkt/{key}")).body(body).header("expect", "100-continue")
    };
    let mut stream = send_head(&host, &expecting("nothing", b"")).await;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
    assert!(answer.contains("Connection: close\r\n"), "{answer}");

    let mut stream = send_head(&host, &expecting("something", b"x")).await;
    let mut head = [0; 25];
    stream.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 100 Continue\r\n\r\n");
    stream.write_all(b"x").await.unwrap();
    let mut status = [0; 15];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200 OK");
}

#[tokio::test(start_paused = true)]
async fn c7_a_refusal_says_that_its_connection_ends_unless_the_body_was_read() {
    const ENDS: &str = "Connection: close\r\n";
    let (host, _cluster, _client) = start().await;
    let forged = call("PUT", "/bkt/k").body(vec![7; 99_999]).with(|call| call.secret.push('x'));
    for unread in [forged.clone(), forged.header("expect", "100-continue")] {
        let answer = talk(&mut send_head(&host, &unread).await, "", "</Error>").await;
        assert!(answer.starts_with("HTTP/1.1 403 ") && answer.contains(ENDS), "{answer}");
    }

    let other_bytes = call("PUT", "/bkt/k").body("x").header("expect", "100-continue");
    let mut stream = send_head(&host, &other_bytes).await;
    talk(&mut stream, "", "100 Continue\r\n\r\n").await;
    let answer = talk(&mut stream, "y", "</Error>").await;
    assert!(answer.starts_with("HTTP/1.1 400 ") && !answer.contains(ENDS), "{answer}");
    let answer = talk(&mut stream, "GET / HTTP/1.1\r\nHost: h\r\n\r\n", "</Error>").await;
    assert!(answer.starts_with("HTTP/1.1 403 "), "{answer}");
}
