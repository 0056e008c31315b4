//! Meters and audits each request on the S3 port.

use crate::metering::{Meters, RequestMeter};
use ashlar_s3::access::{RequestRecord, Throttle};
use ashlar_s3::audit::{AuditLog, Event};
use ashlar_s3::{Code, S3Error, Summary};
use http::{Extensions, Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use std::sync::Arc;

/// Logged if the client disconnects before the response. The request may have taken effect.
const CLIENT_CLOSED: u16 = 499;
/// The refused keys of a DeleteObjects request that get a line each. The rest are only counted.
const REFUSED_KEYS_MAX: usize = 10;

pub(crate) struct Observer {
    pub(crate) meters: Arc<Meters>,
    pub(crate) log: AuditLog,
}

/// One request in progress.
#[derive(Default)]
pub(crate) struct Observed {
    pub(crate) meter: Option<Arc<RequestMeter>>,
    audit: Option<Arc<PendingEvent>>,
}

struct PendingEvent {
    log: AuditLog,
    method: Method,
    user_agent: Option<String>,
    copy_source: Option<String>,
    /// Set from admission until the response.
    admitted: Mutex<Option<RequestRecord>>,
}

impl Observer {
    pub(crate) fn begin<B>(&self, request: &mut Request<B>) -> Observed {
        let header = |name| {
            Some(String::from_utf8_lossy(request.headers().get(name)?.as_bytes()).into_owned())
        };
        let audit = self.log.is_enabled().then(|| {
            Arc::new(PendingEvent {
                log: self.log.clone(),
                method: request.method().clone(),
                user_agent: header("user-agent"),
                copy_source: header("x-amz-copy-source"),
                admitted: Mutex::default(),
            })
        });
        let meter = RequestMeter::new(request.method().clone());
        request.extensions_mut().insert(Arc::clone(&meter));
        if let Some(audit) = &audit {
            request.extensions_mut().insert(Arc::clone(audit));
        }
        Observed { meter: Some(meter), audit }
    }
}

impl Throttle for Observer {
    fn admit(&self, record: &RequestRecord, extensions: &Extensions) -> Result<(), S3Error> {
        self.note(record, extensions);
        self.meters.admit(record, extensions)
    }

    fn admit_call(&self, account: &str) -> Result<(), S3Error> {
        self.meters.admit_call(account)
    }

    fn charge_requests(&self, count: u64, extensions: &Extensions) {
        self.meters.charge_requests(count, extensions);
    }

    fn note(&self, record: &RequestRecord, extensions: &Extensions) {
        if let Some(audit) = extensions.get::<Arc<PendingEvent>>() {
            *audit.admitted.lock() = Some(record.clone());
        }
    }
}

impl Observed {
    /// Returns the meter for the response body.
    pub(crate) fn finish<B>(self, response: &Response<B>) -> Option<Arc<RequestMeter>> {
        let record = response.extensions().get::<RequestRecord>()?;
        if let Some(audit) = self.audit {
            *audit.admitted.lock() = None;
            let id =
                response.extensions().get::<Summary>().map(|summary| summary.request_id.as_str());
            audit.write(record, response.status().as_u16(), id);
        }
        let is_anonymous = record.caller.as_ref().is_none_or(|caller| caller.is_anonymous());
        if is_anonymous && response.status() == StatusCode::FORBIDDEN {
            self.meter?.refund();
            return None;
        }
        self.meter
    }
}

impl PendingEvent {
    fn write(&self, record: &RequestRecord, status: u16, request_id: Option<&str>) {
        let caller = record.caller.as_ref().filter(|caller| !caller.is_anonymous());
        let principal = caller.map(|caller| caller.arn());
        let event = Event {
            api: record.api,
            operation: record.operation,
            status,
            error: record.error,
            request_id,
            method: Some(self.method.as_str()),
            access_key: record.access_key.as_deref(),
            principal: principal.as_deref(),
            account: caller.map(|caller| caller.account.id.as_str()),
            source: record.source,
            user_agent: self.user_agent.as_deref(),
            bucket: record.bucket.as_ref().map(|bucket| bucket.as_str()),
            key: record.key.as_ref().map(|key| key.as_str()),
            version_id: record.version.as_deref(),
            copy_source: caller.and(self.copy_source.as_deref()),
            resource: record.resource.as_deref(),
        };
        self.log.record(&event);
        let event = Event { user_agent: None, copy_source: None, version_id: None, ..event };
        let mut refused = 0;
        for (key, version, error) in &record.deleted {
            // After an internal error the key may have been deleted.
            let is_refused = error.is_some_and(|code| code != Code::InternalError.as_str());
            refused += usize::from(is_refused);
            if !is_refused || refused <= REFUSED_KEYS_MAX {
                let version_id = version.as_deref();
                self.log.record(&Event { key: Some(key), version_id, error: *error, ..event });
            }
        }
        if refused > REFUSED_KEYS_MAX {
            let rest = format!("{} more keys were refused", refused - REFUSED_KEYS_MAX);
            self.log.record(&Event { resource: Some(&rest), ..event });
        }
    }
}

impl Drop for PendingEvent {
    fn drop(&mut self) {
        if let Some(record) = self.admitted.get_mut().take() {
            self.write(&record, CLIENT_CLOSED, None);
        }
    }
}
