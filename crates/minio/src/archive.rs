//! Reads the ZIP archive of `mc admin cluster iam export`.
//!
//! The archive contains secret keys, so its types do not implement `Debug`.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::io::{Cursor, Read};
use zip::ZipArchive;

/// The limit for one file after decompression.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// The identities of a MinIO deployment, by name.
#[derive(Default)]
#[non_exhaustive]
pub struct Archive {
    /// Policy documents, including the built-in ones.
    pub policies: BTreeMap<String, Box<RawValue>>,
    /// Users. The root user is not among them.
    pub users: BTreeMap<String, User>,
    /// Groups.
    pub groups: BTreeMap<String, Group>,
    /// Service accounts, by access key.
    pub service_accounts: BTreeMap<String, ServiceAccount>,
    /// The policies of users.
    pub user_policies: BTreeMap<String, Attachment>,
    /// The policies of groups, including LDAP groups.
    pub group_policies: BTreeMap<String, Attachment>,
    /// The policies of LDAP and OpenID Connect users.
    pub external_policies: BTreeMap<String, Attachment>,
}

/// A user, whose name is its access key.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct User {
    /// The secret key.
    pub secret_key: String,
    /// Whether the user is enabled.
    pub status: Status,
}

/// A group of users.
#[derive(Deserialize)]
#[non_exhaustive]
pub struct Group {
    /// The names of the members.
    pub members: Option<Vec<String>>,
    /// Whether the group is enabled.
    pub status: Status,
}

/// An additional key of a user.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ServiceAccount {
    /// The name of the user.
    pub parent: String,
    /// The secret key.
    pub secret_key: String,
    /// Whether the key is enabled.
    pub status: Status,
    /// A label.
    pub name: Option<String>,
    /// Free text.
    pub description: Option<String>,
    /// The expiry in RFC 3339 format. A time up to the start of 1970 means that there is none.
    pub expiration: Option<String>,
    session_policy: Option<Box<RawValue>>,
}

/// The state of a user, group or key.
#[derive(Deserialize)]
pub struct Status(String);

/// The policies of a user or group.
#[derive(Deserialize)]
pub struct Attachment {
    policy: String,
}

/// Why an archive cannot be read. It never quotes the content.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the source's identities: {0}")]
pub struct ArchiveError(String);

impl Archive {
    /// Fails if a file is missing, because MinIO ends the archive early after an internal error.
    pub fn read(bytes: &[u8]) -> Result<Self, ArchiveError> {
        let zip = &mut ZipArchive::new(Cursor::new(bytes))
            .map_err(|error| ArchiveError(error.to_string()))?;
        Ok(Self {
            policies: file(zip, "policies.json")?,
            users: file(zip, "users.json")?,
            groups: file(zip, "groups.json")?,
            service_accounts: file(zip, "svcaccts.json")?,
            user_policies: file(zip, "user_mappings.json")?,
            group_policies: file(zip, "group_mappings.json")?,
            external_policies: file(zip, "stsuser_mappings.json")?,
        })
    }
}

impl ServiceAccount {
    /// The policy that restricts the key; `None` if it has all rights of its user.
    pub fn policy(&self) -> Option<&str> {
        let text = self.session_policy.as_deref().map(RawValue::get);
        text.filter(|text| *text != r#"{"Version":"","Statement":null}"#)
    }
}

impl Status {
    /// An unknown state counts as disabled.
    pub fn is_enabled(&self) -> bool {
        matches!(self.0.as_str(), "enabled" | "on" | "")
    }
}

impl Attachment {
    /// The names of the policies.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.policy.split(',').map(str::trim).filter(|name| !name.is_empty())
    }
}

fn file<T: DeserializeOwned>(
    zip: &mut ZipArchive<Cursor<&[u8]>>,
    name: &str,
) -> Result<T, ArchiveError> {
    let failed = |reason: String| ArchiveError(format!("{name}: {reason}"));
    let file =
        zip.by_name(&format!("iam-assets/{name}")).map_err(|error| failed(error.to_string()))?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| failed(error.to_string()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(failed(format!("the file exceeds {FILE_BYTES_MAX} bytes")));
    }
    serde_json::from_slice(&bytes)
        .map_err(|error| failed(format!("unexpected content at column {}", error.column())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use zip::write::{SimpleFileOptions, ZipWriter};

    fn error(policies: &[u8]) -> String {
        let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
        zip.start_file("iam-assets/policies.json", SimpleFileOptions::default()).unwrap();
        zip.write_all(policies).unwrap();
        Archive::read(zip.finish().unwrap().get_ref()).err().unwrap().to_string()
    }

    #[test]
    fn incomplete_oversized_and_malformed_archives_are_refused() {
        assert!(error(b"{}").contains("users.json"));
        assert!(error(&vec![b' '; 33 << 20]).contains("exceeds"));
        assert!(!error(br#""secret""#).contains("secret"));
    }
}
