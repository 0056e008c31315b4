//! Sends the workloads' requests to a gateway's S3 port, with signatures, instead of calling its storage directly.
//!
//! The client runs in the gateway's process, so that it has the same clock and is not cut off by partitions.

mod backend;

use crate::client::BUCKET;
use crate::machines::root_key;
use crate::options::{Dice, Feature, Options, Part};
use crate::record::Recorder;
use ashlar_host::Host;
use ashlar_outbound::{Body, Outbound, OutboundError, ResponseBody, Signing};
use ashlar_s3::xml::{self, Element};
use ashlar_s3::{Backend, Code, DEFAULT_REGION, Failure, Place, S3Error};
use ashlar_sign::Credentials;
use hyper::http::request::Builder;
use hyper::{HeaderMap, Request, Response};
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

/// The named key of SSE-KMS objects.
pub(crate) const KMS_KEY: &str = "simulated";
const ENCRYPTION: &str = "x-amz-server-side-encryption";
const VERSION_ID: &str = "x-amz-version-id";
const DELETE_MARKER: &str = "x-amz-delete-marker";

/// Decides which requests use the S3 port.
pub(crate) struct Routing {
    dice: Dice,
    percent: u64,
    encrypts: bool,
    recorder: Recorder,
}

impl Routing {
    pub(crate) fn new(options: &Options, recorder: &Recorder) -> Self {
        let dice = Dice::named(options.seed, "routing");
        let encrypts = options.has(Feature::Encryption);
        let percent = match (encrypts, options.has(Feature::Http)) {
            // Only the S3 layer encrypts and decrypts.
            (true, _) => 100,
            (false, true) => dice.pick(&[20, 50, 100]),
            (false, false) => 0,
        };
        Self { dice, percent, encrypts, recorder: recorder.clone() }
    }

    /// The backend for one request to the gateway at `address`.
    pub(crate) fn choose(
        &self,
        direct: Arc<dyn Backend>,
        host: Host,
        address: IpAddr,
    ) -> Arc<dyn Backend> {
        if !self.dice.percent(self.percent) {
            return direct;
        }
        let (encrypts, recorder) = (self.encrypts, self.recorder.clone());
        Arc::new(S3Port { direct, host, address, encrypts, recorder })
    }
}

struct S3Port {
    direct: Arc<dyn Backend>,
    host: Host,
    address: IpAddr,
    encrypts: bool,
    recorder: Recorder,
}

impl S3Port {
    fn request(&self, method: &str, path: &str, query: &[(&str, &str)]) -> Builder {
        let uri = format!("http://{}:9000{path}?{}", self.address, ashlar_sign::query(query));
        Request::builder().method(method).uri(uri.trim_end_matches('?'))
    }

    /// The main bucket uses SSE-S3, because its models identify a write by an ETag that is an MD5 digest.
    fn encrypted(&self, request: Builder, place: &Place) -> Builder {
        match (self.encrypts, place.bucket.as_str()) {
            (false, _) => request,
            (true, BUCKET) => request.header(ENCRYPTION, "AES256"),
            (true, _) => request
                .header(ENCRYPTION, "aws:kms")
                .header("x-amz-server-side-encryption-aws-kms-key-id", KMS_KEY),
        }
    }

    /// Uses a new connection, so that a failure to connect means that nothing was sent.
    async fn send(
        &self,
        request: Builder,
        body: Body,
    ) -> Result<(HeaderMap, ResponseBody), Failure> {
        let signing = Signing::new(root_credentials(), None);
        let options = ashlar_outbound::Options::new(u64::MAX).stall_timeout(None).signed(&signing);
        let request = request.body(body).expect("the URI and the headers are valid");
        let sent = Outbound::for_command_line(self.host.clone()).send(request, options).await;
        let response = sent.map_err(|error| match error {
            OutboundError::Connect(error) => Failure::Unavailable(error.to_string()),
            other => Failure::Unknown(other.to_string()),
        })?;
        if !response.status().is_success() {
            return Err(failure(response).await?);
        }
        self.recorder.took_effect(Part::Feature(Feature::Http), 1);
        let (head, body) = response.into_parts();
        Ok((head.headers, body))
    }
}

pub(crate) fn root_credentials() -> Credentials {
    let (key, region) = (root_key(), DEFAULT_REGION.to_owned());
    Credentials { access_key: key.access_key, secret_key: key.secret_key, region }
}

fn header<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

/// A malformed response is a finding, so this panics.
fn field<T: FromStr>(element: &Element, name: &str) -> T {
    let value = element.raw_text(name).and_then(|text| text.parse().ok());
    value.unwrap_or_else(|| panic!("the response {} has no valid {name}", element.name))
}

async fn document(body: ResponseBody) -> Result<Element, Failure> {
    let bytes = body.bytes().await.map_err(|error| Failure::Unknown(error.to_string()))?;
    Ok(xml::parse(&bytes).expect("the response is XML"))
}

/// Interprets an error response as C7 specifies. Fails if its body does not arrive.
async fn failure(response: Response<ResponseBody>) -> Result<Failure, Failure> {
    let (head, body) = response.into_parts();
    let error = document(body).await?;
    let message: String = field(&error, "Message");
    if head.headers.get("x-ashlar-outcome").is_some_and(|outcome| outcome == "unknown") {
        return Ok(Failure::Unknown(message));
    }
    if header(&head.headers, DELETE_MARKER) == Some(true)
        && let Some(version) = header(&head.headers, VERSION_ID)
    {
        return Ok(Failure::DeleteMarker { version, modified_ms: 0 });
    }
    Ok(match Code::from_name(&field::<String>(&error, "Code")).expect("the error code is known") {
        Code::NoSuchBucket => Failure::NoSuchBucket,
        Code::NoSuchKey => Failure::NoSuchKey,
        Code::NoSuchVersion => Failure::NoSuchVersion,
        Code::NoSuchUpload => Failure::NoSuchUpload,
        Code::OperationAborted => Failure::BucketBusy,
        Code::PreconditionFailed => Failure::ConditionFailed,
        Code::InvalidRange => Failure::SpanOutside { size: field(&error, "ActualObjectSize") },
        Code::QuotaExceeded => Failure::QuotaExceeded,
        Code::InsufficientStorage => Failure::NoSpace,
        Code::SlowDown => Failure::Overloaded,
        // A clock jump or a pause can fall between signing a request and reading it.
        Code::ServiceUnavailable | Code::RequestTimeTooSkewed | Code::RequestTimeout => {
            Failure::Unavailable(message)
        }
        Code::InternalError => Failure::Internal(message),
        code => Failure::Body(S3Error::new(code, message)),
    })
}
