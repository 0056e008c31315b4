//! Version ids in requests and responses.

use super::error::{Code, S3Error, S3Result};
use super::response::{Answer, set};
use ashlar_types::{ForeignId, VersionName};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Which version an answer is about.
pub(crate) const VERSION_ID: &str = "x-amz-version-id";

/// That this is a delete marker.
pub(crate) const DELETE_MARKER: &str = "x-amz-delete-marker";

/// The ids of the imported versions that one request has named or read. Their [`VersionName`] may be only a hash.
#[derive(Default)]
pub(crate) struct ForeignIds(Mutex<BTreeMap<VersionName, ForeignId>>);

impl ForeignIds {
    pub(crate) fn remember(&self, id: Option<ForeignId>) {
        if let Some(id) = id.filter(|id| id.id().is_hashed()) {
            self.0.lock().insert(id.name(), id);
        }
    }

    pub(crate) fn get(&self, version: VersionName) -> Option<ForeignId> {
        self.0.lock().get(&version).cloned()
    }

    /// The id by which clients know a version.
    pub(crate) fn text(&self, version: VersionName) -> String {
        version_text(version, self.get(version).as_ref())
    }
}

pub(crate) fn version_text(version: VersionName, foreign: Option<&ForeignId>) -> String {
    foreign.map_or_else(|| version.to_string(), |id| id.as_str().to_owned())
}

/// Reads a version id.
pub(crate) fn parse_version(text: &str) -> S3Result<VersionName> {
    parse_id("versionId", text)
}

pub(crate) fn parse_id(argument: &str, text: &str) -> S3Result<VersionName> {
    if text == "null" {
        return Ok(VersionName::Null);
    }
    // This covers our own ids too.
    ForeignId::new(text).map(|id| id.name()).ok_or_else(|| {
        S3Error::new(Code::InvalidArgument, "Invalid version id specified")
            .fact("ArgumentName", argument)
            .fact("ArgumentValue", text)
    })
}

/// Says which version an answer is about, in buckets that keep versions, or did.
pub(crate) fn set_version(answer: &mut Answer, version: Option<VersionName>) {
    if let Some(version) = version {
        set(answer, VERSION_ID, version.to_string());
    }
}

/// Reports the version that a write created. With versioning suspended it has no id to report.
pub(crate) fn set_written_version(answer: &mut Answer, version: Option<VersionName>) {
    set_version(answer, version.filter(|version| *version != VersionName::Null));
}

/// Reports which version a copy read.
pub(crate) fn set_source_version(answer: &mut Answer, version: Option<String>) {
    if let Some(version) = version {
        set(answer, "x-amz-copy-source-version-id", version);
    }
}
