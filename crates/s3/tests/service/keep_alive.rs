//! Long copies and completions, under paused time.

use crate::compatibility::{copy_to, upload, with_object};
use crate::support::{Client, call, sign};
use ashlar_host::Host;
use ashlar_s3::Failure;
use http_body_util::BodyExt as _;
use std::sync::Arc;
use std::time::Duration;

async fn client() -> Client {
    let (client, clock) = (with_object().await, Host::real().clock);
    let service = client.service.with_keep_alive(Arc::new(move |span| clock.sleep(span)));
    Client { service, backend: client.backend }
}

fn delay_next_write(client: &Client, seconds: u64, result: Result<(), Failure>) {
    *client.backend.delay.lock() = Some(Box::pin(async move {
        Host::real().clock.sleep(Duration::from_secs(seconds)).await;
        result
    }));
}

#[tokio::test(start_paused = true)]
async fn a_long_request_sends_spaces_until_its_result() {
    let (client, clock) = (client().await, Host::real().clock);
    let (id, complete) = upload(&client).await;
    for (request, head_seconds, root) in [
        (copy_to("c"), 1, "<CopyObjectResult"),
        (copy_to("d").header("if-none-match", "*"), 21, "<CopyObjectResult"),
        (copy_to(&format!("m?partNumber=1&uploadId={id}")), 1, "<CopyPartResult"),
        (complete, 21, "<CompleteMultipartUploadResult"),
    ] {
        delay_next_write(&client, 100, Ok(()));
        let head = Box::pin(client.service.call(sign(&request)));
        let mut response = clock.timeout(Duration::from_secs(head_seconds), head).await.unwrap();
        assert_eq!(response.status(), 200);
        let mut text = String::new();
        while let Some(frame) =
            clock.timeout(Duration::from_secs(1), response.frame()).await.unwrap()
        {
            text.push_str(std::str::from_utf8(frame.unwrap().data_ref().unwrap()).unwrap());
        }
        let (declaration, rest) = text.split_once("?>").unwrap();
        assert!(declaration.starts_with("<?xml") && rest.trim_start().starts_with(root), "{text}");
    }
    for target in ["/bkt/c", "/bkt/d", "/bkt/m"] {
        assert_eq!(client.get(target).await.text(), "abc");
    }
}

#[tokio::test(start_paused = true)]
async fn c7_a_late_failure_is_an_error_document_and_an_unknown_outcome_cuts_the_connection() {
    let client = client().await;
    delay_next_write(&client, 100, Err(Failure::NoSpace));
    client.send(copy_to("c")).await.is_error(200, "InsufficientStorage");
    delay_next_write(&client, 100, Err(Failure::Unknown("timeout".into())));
    assert!(client.service.call(sign(&copy_to("c"))).await.collect().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_moderately_slow_copy_keeps_its_precondition_status_and_version_id() {
    let client = client().await;
    delay_next_write(&client, 15, Err(Failure::ConditionFailed));
    client.send(copy_to("c").header("if-none-match", "*")).await.is(412);
    let enable = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    client.send(call("PUT", "/bkt?versioning").body(enable)).await.is(200);
    delay_next_write(&client, 15, Ok(()));
    assert!(client.send(copy_to("c")).await.is(200).header("x-amz-version-id").is_some());
}
