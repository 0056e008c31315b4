//! Small JSON requests on the internal port.

use anyhow::{Context, Result, ensure};
use ashlar_host::Host;
use ashlar_wire::Dialer;
use axum::Json;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(15);
const REPLY_BYTES_MAX: usize = 2 << 20;

pub(crate) type Reply<T> = Result<Json<T>, (StatusCode, String)>;

pub(crate) fn reply<T>(result: Result<T>) -> Reply<T> {
    result.map(Json).map_err(|error| (StatusCode::CONFLICT, format!("{error:#}")))
}

pub(crate) async fn call<T: DeserializeOwned>(
    host: &Host,
    dialer: &Dialer,
    address: &str,
    path: &str,
    body: &(impl Serialize + Sync),
) -> Result<T> {
    let request = Request::post(path)
        .header(header::HOST, ashlar_wire::INTERNAL_NAME)
        .header(header::CONTENT_TYPE, "application/json")
        // The name may refer to another machine next time.
        .header(header::CONNECTION, "close")
        .body(Full::from(serde_json::to_vec(body)?).map_err(|never| match never {}).boxed())?;
    let exchange = async {
        let (head, body) = dialer.http1(address, request).await?.into_parts();
        let body = Limited::new(body, REPLY_BYTES_MAX)
            .collect()
            .await
            .map_err(anyhow::Error::from_boxed)?
            .to_bytes();
        ensure!(
            head.status.is_success(),
            "{address} answered {}: {}",
            head.status,
            String::from_utf8_lossy(&body).trim()
        );
        Ok(serde_json::from_slice(&body)?)
    };
    host.clock
        .timeout(TIMEOUT, exchange)
        .await
        .with_context(|| format!("{address} did not respond"))?
}
