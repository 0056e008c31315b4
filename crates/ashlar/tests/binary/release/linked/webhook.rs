//! The fixture's webhook. It records notifications, and transforms objects to upper case.

use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

type Messages = Arc<Mutex<Vec<Value>>>;

pub(super) struct Webhook {
    messages: Messages,
    listener: JoinHandle<()>,
}

impl Webhook {
    /// Needs a runtime with a worker thread, because the test blocks its own.
    pub(super) async fn start() -> Self {
        let socket = TcpListener::bind("127.109.80.4:21903").await.unwrap();
        let messages = Messages::default();
        Self { listener: tokio::spawn(serve(socket, messages.clone())), messages }
    }

    pub(super) fn messages(&self) -> Vec<Value> {
        self.messages.lock().unwrap().clone()
    }
}

impl Drop for Webhook {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

async fn serve(socket: TcpListener, messages: Messages) {
    while let Ok((stream, _)) = socket.accept().await {
        let messages = messages.clone();
        let service = service_fn(move |request| respond(request, messages.clone()));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

async fn respond(
    request: Request<Incoming>,
    messages: Messages,
) -> hyper::Result<Response<String>> {
    let (head, body) = request.into_parts();
    assert_eq!(head.headers["authorization"], "Bearer fixture-secret");
    let body = body.collect().await?.to_bytes();
    if head.headers.contains_key("x-ashlar-transform") {
        return Ok(Response::new(String::from_utf8_lossy(&body).to_uppercase()));
    }
    messages.lock().unwrap().push(serde_json::from_slice(&body).unwrap());
    Ok(Response::default())
}
