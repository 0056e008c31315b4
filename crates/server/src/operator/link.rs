//! Carries gRPC to a member: directly to its internal port, or through the tunnel of version 0.1.0 on its admin port.

use ashlar_api::relay::{RELAY, Rpc};
use ashlar_api::{ApiClient, ApiError};
use ashlar_wire::{Class, Dialer};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::ServiceExt;

#[derive(Debug, Clone)]
pub(crate) enum Link {
    Internal {
        dialer: Dialer,
        address: String,
    },
    /// With `address`, the node behind `api` forwards RPCs to that member.
    Admin {
        api: ApiClient,
        address: Option<String>,
    },
}

impl Link {
    /// The same kind of link to another member.
    pub(crate) fn to(&self, address: &str) -> Self {
        match self.clone() {
            Self::Internal { dialer, .. } => Self::Internal { dialer, address: address.to_owned() },
            Self::Admin { api, .. } => Self::Admin { api, address: Some(address.to_owned()) },
        }
    }

    pub(crate) async fn exchange(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        match self {
            Self::Internal { dialer, address } => {
                let channel = dialer.channel(&address, Class::Metadata);
                let response = channel.clone().oneshot(request).await;
                // Keep-alive pings need it until here.
                drop(channel);
                response.map_err(|error| Status::from_error(error.into()))
            }
            Self::Admin { api, address } => {
                let method = request.uri().path().to_owned();
                let frame = hex::encode(request.into_body().collect().await?.to_bytes());
                let result =
                    api.call(&RELAY, &Rpc { method, address, frame }).await.map_err(status_of)?;
                let frame = hex::decode(result.frame)
                    .map_err(|error| Status::internal(error.to_string()))?;
                let trailers = Status::ok("").into_http::<()>().into_parts().0.headers;
                let body = Full::<Bytes>::from(frame).with_trailers(async { Some(Ok(trailers)) });
                Ok(Response::new(Body::new(body)))
            }
        }
    }
}

impl tower::Service<Request<Body>> for Link {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().exchange(request))
    }
}

/// The API error for a gRPC code. Only a definite refusal rules out that a change was made.
pub(crate) fn error_of(code: Code, message: &str) -> ApiError {
    match code {
        Code::InvalidArgument => ApiError::invalid(message),
        Code::PermissionDenied | Code::Unauthenticated => ApiError::denied(message),
        Code::NotFound => ApiError::not_found(message),
        Code::FailedPrecondition => ApiError::conflict(message),
        Code::Unimplemented => ApiError::unsupported(message),
        _ => ApiError::unknown(message),
    }
}

fn status_of(error: ApiError) -> Status {
    let code = match error.status {
        401 | 403 => Code::PermissionDenied,
        404 => Code::NotFound,
        409 => Code::FailedPrecondition,
        400..=499 => Code::InvalidArgument,
        501 => Code::Unimplemented,
        _ => Code::Unavailable,
    };
    Status::new(code, error.message)
}
