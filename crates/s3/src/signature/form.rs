//! The signature of a POST form, in Version 2 or 4. It covers only the `policy` field.

use super::{Scope, Signing, is_same, v4};
use crate::config::SecretKey;
use crate::protocol::error::{Code, S3Error, S3Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha1::Sha1;
use std::collections::BTreeMap;

const V2_FIELDS: [&str; 2] = ["awsaccesskeyid", "signature"];
const V4_FIELDS: [&str; 4] =
    ["x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature"];

/// The unverified signature of a form.
pub(crate) struct FormSignature<'a> {
    pub(crate) policy: &'a str,
    version: Version<'a>,
}

enum Version<'a> {
    V2 { access_key: &'a str, value: &'a str },
    V4(Box<v4::Signature>),
}

impl<'a> FormSignature<'a> {
    /// Returns `None` for an anonymous form. An incomplete signature is an error.
    pub(crate) fn parse(fields: &'a BTreeMap<String, String>) -> S3Result<Option<Self>> {
        let has_any = |names: &[&str]| names.iter().any(|name| fields.contains_key(*name));
        let field = |name: &str| {
            fields.get(name).map(String::as_str).ok_or_else(|| {
                let message = format!("a signed form needs the field '{name}' before the file");
                S3Error::new(Code::InvalidArgument, message)
            })
        };
        let version = match (has_any(&V2_FIELDS), has_any(&V4_FIELDS)) {
            (false, false) if !has_any(&["policy", "x-amz-security-token"]) => return Ok(None),
            (false, false) => {
                let message = "the form has a policy or token but no signature before the file";
                return Err(S3Error::new(Code::AccessDenied, message));
            }
            (true, false) => {
                let [access_key, value] = V2_FIELDS.map(field);
                Version::V2 { access_key: access_key?, value: value? }
            }
            (false, true) => {
                let [algorithm, credential, date, value] = V4_FIELDS.map(field);
                Version::V4(Box::new(v4::Signature::from_form(
                    algorithm?,
                    credential?,
                    date?,
                    value?,
                )?))
            }
            (true, true) => {
                let message = "the form has fields of Signature Versions 2 and 4; use only one";
                return Err(S3Error::new(Code::InvalidArgument, message));
            }
        };
        Ok(Some(Self { policy: field("policy")?, version }))
    }

    pub(crate) fn is_version_2(&self) -> bool {
        matches!(self.version, Version::V2 { .. })
    }

    pub(crate) fn signing(&self) -> Signing {
        let (version, signed_ms) = match &self.version {
            Version::V2 { .. } => ("AWS", 0),
            Version::V4(signature) => (v4::ALGORITHM, signature.time.ms),
        };
        Signing { auth_type: "POST", version, signed_ms }
    }

    /// The key that the form claims to be signed with.
    pub(crate) fn access_key(&self) -> &str {
        match &self.version {
            Version::V2 { access_key, .. } => access_key,
            Version::V4(signature) => &signature.access_key,
        }
    }

    /// Verifies the signature, and returns the scope of a Version 4 signature.
    pub(crate) fn verify(self, secret: &SecretKey, now_ms: u64) -> S3Result<Option<Scope>> {
        match self.version {
            Version::V4(signature) => signature.verify_form(self.policy, secret, now_ms).map(Some),
            Version::V2 { value, .. } => {
                let mac = Hmac::<Sha1>::new_from_slice(secret.expose().as_bytes())
                    .expect("HMAC takes keys of any length");
                let computed =
                    STANDARD.encode(mac.chain_update(self.policy).finalize().into_bytes());
                if is_same(&computed, value) {
                    Ok(None)
                } else {
                    Err(Code::SignatureDoesNotMatch.into())
                }
            }
        }
    }
}
