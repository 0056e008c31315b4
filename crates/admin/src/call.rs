//! The caller of an operation, and its permission checks.

use crate::Api;
use crate::api::Proof;
use ashlar_api::iam::MANAGE_ACCOUNTS;
use ashlar_api::topology::ISSUE_JOIN_TOKEN;
use ashlar_api::{ApiError, PREFIX, Spec};
use ashlar_s3::Delegation;
use ashlar_s3::access::{Caller, Origin};
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;

/// An authenticated request.
#[derive(Debug, Clone)]
pub struct Call {
    /// The caller. On the internal port, the root user of the first account.
    pub caller: Arc<Caller>,
    /// The client's address. `None` on the internal port.
    pub source: Option<IpAddr>,
    /// Whether the request came over TLS, loopback or the internal port.
    pub is_secure: bool,
    /// The values of the global condition keys.
    pub origin: Origin,
    pub(crate) resource: Arc<Mutex<Option<String>>>,
    pub(crate) access_key: Option<String>,
    api: Api,
}

impl Call {
    pub(crate) fn new(
        api: Api,
        caller: Arc<Caller>,
        origin: Origin,
        access_key: Option<String>,
    ) -> Self {
        let is_secure =
            origin.is_secure || origin.source.is_some_and(|source| source.is_loopback());
        let (source, resource) = (origin.source, Arc::default());
        Self { caller, source, is_secure, origin, resource, access_key, api }
    }

    /// Runs a POST operation for the same caller, with its own permission check and audit record.
    pub async fn invoke(&self, spec: &Spec, body: Vec<u8>) -> Result<Vec<u8>, ApiError> {
        let request = http::Request::post(format!("{PREFIX}{}", spec.path)).extension(self.clone());
        let (head, ()) = request.body(()).map_err(ApiError::invalid)?.into_parts();
        self.api.call(head, Ok(body.into()), Proof::Delegation).await
    }

    /// Lets an S3 request of this process act for the same caller.
    pub fn delegation(&self) -> Delegation {
        Delegation::new(Caller::clone(&self.caller), self.origin, self.access_key.clone())
    }

    /// Requires that the caller's policies allow `action` on a resource of the caller's account.
    pub fn authorize(&self, action: &str, resource: &str) -> Result<(), ApiError> {
        if self.caller.allows(action, resource, &self.origin) {
            return Ok(());
        }
        let arn = self.caller.arn();
        Err(ApiError::denied(format!(
            "{arn} is not allowed {action} on {resource}; ask an administrator for a policy that allows it"
        )))
    }

    /// Requires that the caller belongs to the first account and is allowed `action`.
    pub fn authorize_cluster(&self, action: &str) -> Result<(), ApiError> {
        if !self.caller.is_first_account() {
            return Err(ApiError::denied(format!(
                "{action} concerns the whole cluster; use a key of the first account"
            )));
        }
        // Both actions yield credentials that would outlast the session or escape the key's policy.
        if (self.caller.is_key_session() || self.caller.has_key_policy())
            && [MANAGE_ACCOUNTS, ISSUE_JOIN_TOKEN.spec.action].contains(&action)
        {
            return Err(ApiError::denied(format!(
                "temporary credentials without a role cannot perform {action}, nor can a key that has its own policy; use an unrestricted access key"
            )));
        }
        self.authorize(action, "*")
    }

    /// Names the target of the request in the audit log.
    pub fn set_resource(&self, resource: impl std::fmt::Display) {
        *self.resource.lock() = Some(resource.to_string());
    }
}
