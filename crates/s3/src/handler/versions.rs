//! Versions of objects: whether a bucket keeps them, how a request names one, what answers say of them, their list.
//!
//! A bucket that never kept versions says nothing of them, as S3 does. A delete marker is a version that cannot be read:
//! where it is the newest there is no such key, and whoever names it is told what it is.

use super::Handler;
use super::lists::{Asked, lossy};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{Answer, document, empty, set};
use crate::protocol::time::{http_date, iso};
use crate::protocol::version::{DELETE_MARKER, VERSION_ID, parse_id, parse_version, version_text};
use crate::protocol::xml::{self, Xml};
use crate::storage::failure::{done, refusal};
use crate::storage::upload::Upload;
use crate::storage::{Failure, ListRequest, SettingRequest};
use ashlar_types::{
    AttributeKind, Attributes, BucketSetting, Page, PageWith, SettingChange, SettingKind,
    VersionEntry, VersionName, Versioning,
};
use http::StatusCode;

/// S3's API reference has both spellings.
const MFA_DELETE: [&str; 2] = ["MfaDelete", "MFADelete"];

impl Handler<'_> {
    /// A bucket that never kept versions says neither Enabled nor Suspended.
    pub(crate) async fn bucket_versioning(&self) -> S3Result<Answer> {
        let bucket = done(self.storage.bucket(self.bucket()?).await)?;
        Ok(document("VersioningConfiguration", |xml| {
            match bucket.row.versioning {
                Versioning::Off => {}
                Versioning::On => xml.text("Status", "Enabled"),
                Versioning::Suspended => xml.text("Status", "Suspended"),
            }
            xml.each("MfaDelete", self.setting(SettingKind::MfaDeleteDisabled).map(|_| "Disabled"));
        }))
    }

    pub(crate) async fn set_bucket_versioning(&self, body: Upload) -> S3Result<Answer> {
        let (text, _share) = body.xml(self.storage).await?;
        let (root, bucket) = (xml::parse(&text)?, self.bucket()?);
        let versioning = parse_versioning(&root)?;
        if versioning == Versioning::Suspended && self.has_object_lock() {
            // Terraform matches on this text, which is S3's. The backend decides any race.
            let message = "An Object Lock configuration is present on this bucket, so the versioning state cannot be changed.";
            return Err(S3Error::new(Code::InvalidBucketState, message));
        }
        done(self.storage.set_versioning(bucket, versioning).await)?;
        if MFA_DELETE.iter().any(|name| root.child(name).is_some()) {
            let stated = SettingChange::Put(BucketSetting::MfaDeleteDisabled(()));
            // The request has taken effect, so it must not be reported as refused (C7).
            if let Err(failure) =
                self.storage.change_setting(SettingRequest::new(bucket, stated)).await
            {
                tracing::warn!(%failure, "cannot record that MFA delete was stated as disabled");
            }
        }
        Ok(empty(StatusCode::OK))
    }

    /// The version that the request names; `None`: the newest.
    pub(crate) fn version(&self) -> S3Result<Option<VersionName>> {
        self.request.query.get("versionId").map(parse_version).transpose()
    }

    /// The id by which clients know a version that this request has named or read.
    pub(crate) fn version_text(&self, version: Option<VersionName>) -> Option<String> {
        version.map(|version| self.authorizer.foreign_ids.text(version))
    }

    /// Replaces a hash in the version header with the id of the imported version.
    pub(crate) async fn show_foreign_id(&self, result: &mut S3Result<Answer>) {
        let shown = match &*result {
            Ok(answer) => answer.headers().get(VERSION_ID).and_then(|id| id.to_str().ok()),
            Err(error) => {
                error.headers.iter().find(|header| header.0 == VERSION_ID).map(|header| &*header.1)
            }
        };
        let id = match shown.map(str::parse) {
            Some(Ok(VersionName::Id(id))) if id.is_hashed() => id,
            _ => return,
        };
        let foreign = match (self.authorizer.foreign_ids.get(VersionName::Id(id)), self.place()) {
            // The request may have taken effect, so a failed lookup only drops the header (C7).
            (None, Ok(place)) => self.storage.foreign_id(&place, id).await.ok().flatten(),
            (known, _) => known,
        };
        match (result, foreign) {
            (Ok(answer), Some(id)) => set(answer, VERSION_ID, id.as_str()),
            (Ok(answer), None) => drop(answer.headers_mut().remove(VERSION_ID)),
            (Err(error), foreign) => {
                error.headers.retain(|header| header.0 != VERSION_ID);
                error.headers.extend(foreign.map(|id| (VERSION_ID, id.as_str().to_owned())));
            }
        }
    }

    pub(crate) async fn list_versions(&self) -> S3Result<Answer> {
        let asked = self.asked("max-keys")?;
        let query = &self.request.query;
        let marker = query.get("key-marker").unwrap_or_default();
        let id_marker = query.get("version-id-marker").unwrap_or_default();
        let page = self.page_of_versions(&asked, marker, id_marker).await?;
        let mut head = Ok(());
        let answer = document("ListVersionsResult", |xml| {
            head = self.head(xml, &asked, page.more);
            asked.names.print(xml, "KeyMarker", marker);
            xml.text("VersionIdMarker", id_marker);
            if let (true, Some(last)) = (page.more, page.entries.last()) {
                next_markers(xml, &asked, last);
            }
            page.entries.iter().for_each(|entry| self.version_element(xml, &asked, entry));
            common_prefixes(xml, &asked, &page.entries);
        });
        head.map(|()| answer)
    }

    async fn page_of_versions(
        &self,
        asked: &Asked,
        marker: &str,
        id_marker: &str,
    ) -> S3Result<PageWith<VersionEntry>> {
        let after_version = match (marker, id_marker) {
            (_, "") => None,
            ("", _) => {
                let message = "a version-id-marker needs a key-marker";
                return Err(S3Error::new(Code::InvalidArgument, message));
            }
            (_, id) => Some(parse_id("version-id-marker", id)?),
        };
        if asked.limit == 0 {
            done(self.storage.existing_bucket(self.bucket()?).await)?;
            return Ok(Page { entries: Vec::new(), more: false });
        }
        let list = self.list_behind(asked, marker.as_bytes())?;
        let kinds = &[list.kinds, &[AttributeKind::ForeignId]].concat();
        let list = ListRequest { after_version, kinds, ..list };
        let mut page = done(self.storage.list_versions(list).await)?;
        let has_details = self.lists_details();
        for (entry, attributes) in page.entries.iter_mut().filter(|_| has_details) {
            if let VersionEntry::Object { key, version, .. } = entry {
                self.authorize_details(key, Some(*version), attributes).await?;
            }
        }
        Ok(page)
    }

    fn version_element(
        &self,
        xml: &mut Xml,
        asked: &Asked,
        (entry, attributes): &(VersionEntry, Attributes),
    ) {
        let id = |version| version_text(version, attributes.foreign_id());
        match entry {
            VersionEntry::Object { key, version, latest, summary } => {
                xml.element("Version", |xml| {
                    name_version(xml, asked, key, &id(*version), *latest);
                    self.summary(xml, summary, attributes, true);
                });
            }
            VersionEntry::Marker { key, version, latest, modified_ms } => {
                xml.element("DeleteMarker", |xml| {
                    name_version(xml, asked, key, &id(*version), *latest);
                    xml.text("LastModified", iso(*modified_ms));
                    self.owner(xml, attributes);
                });
            }
            VersionEntry::CommonPrefix(_) => {}
        }
    }
}

fn name_version(xml: &mut Xml, asked: &Asked, key: &[u8], id: &str, latest: bool) {
    asked.names.print(xml, "Key", &lossy(key));
    xml.text("VersionId", id);
    xml.value("IsLatest", latest);
}

fn next_markers(xml: &mut Xml, asked: &Asked, (last, attributes): &(VersionEntry, Attributes)) {
    match last {
        VersionEntry::Object { key, version, .. } | VersionEntry::Marker { key, version, .. } => {
            asked.names.print(xml, "NextKeyMarker", &lossy(key));
            xml.text("NextVersionIdMarker", version_text(*version, attributes.foreign_id()));
        }
        VersionEntry::CommonPrefix(prefix) => {
            asked.names.print(xml, "NextKeyMarker", &lossy(prefix));
        }
    }
}

fn common_prefixes(xml: &mut Xml, asked: &Asked, entries: &[(VersionEntry, Attributes)]) {
    for (entry, _) in entries {
        if let VersionEntry::CommonPrefix(prefix) = entry {
            asked.names.print_common(xml, prefix);
        }
    }
}

fn parse_versioning(root: &xml::Element) -> S3Result<Versioning> {
    let malformed = || S3Error::from(Code::MalformedXML);
    let is_known =
        |child: &xml::Element| child.name == "Status" || MFA_DELETE.contains(&child.name.as_str());
    if root.name != "VersioningConfiguration" || !root.children.iter().all(is_known) {
        return Err(malformed());
    }
    let mut stated = MFA_DELETE.iter().flat_map(|name| root.texts(name));
    match stated.find(|value| value != "Disabled").as_deref() {
        None => {}
        Some("Enabled") => {
            return Err(S3Error::not_implemented("PutBucketVersioning with MFA delete"));
        }
        Some(_) => return Err(malformed()),
    }
    match root.text("Status").as_deref() {
        Some("Enabled") => Ok(Versioning::On),
        Some("Suspended") => Ok(Versioning::Suspended),
        _ => Err(malformed()),
    }
}

/// Why a version was not read. A delete marker that was named is there, and can only be deleted.
pub(crate) fn not_read(failure: &Failure, named: Option<VersionName>) -> S3Error {
    match (failure, named) {
        (Failure::DeleteMarker { version, modified_ms }, Some(_)) => {
            S3Error::new(Code::MethodNotAllowed, "a delete marker can only be deleted")
                .header(DELETE_MARKER, "true")
                .header(VERSION_ID, version.to_string())
                .header("allow", "DELETE")
                .header("last-modified", http_date(*modified_ms))
        }
        (other, _) => refusal(other),
    }
}

/// Why the source of a copy was not read. The headers of a delete marker would speak of the copy's target.
pub(crate) fn not_copied(failure: &Failure, named: Option<VersionName>) -> S3Error {
    match (failure, named) {
        (Failure::DeleteMarker { .. }, None) => Code::NoSuchKey.into(),
        (Failure::DeleteMarker { .. }, Some(_)) => {
            S3Error::new(Code::InvalidRequest, "a delete marker cannot be the source of a copy")
        }
        (other, _) => refusal(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(inner: &str) -> Result<Versioning, Code> {
        let text = format!("<VersioningConfiguration>{inner}</VersioningConfiguration>");
        let root = xml::parse(text.as_bytes()).expect("well formed");
        parse_versioning(&root).map_err(|error| error.code)
    }

    #[test]
    fn a_bucket_is_told_to_keep_versions_or_to_stop_and_nothing_else() {
        assert_eq!(parsed("<Status>Enabled</Status>"), Ok(Versioning::On));
        assert_eq!(parsed("<Status>Suspended</Status>"), Ok(Versioning::Suspended));
        let without_mfa = "<MfaDelete>Disabled</MfaDelete><Status>Enabled</Status>";
        assert_eq!(parsed(without_mfa), Ok(Versioning::On));
        let with_mfa = "<Status>Enabled</Status><MfaDelete>Enabled</MfaDelete>";
        assert_eq!(parsed(with_mfa), Err(Code::NotImplemented));
        for bad in [
            "",
            "<Status>enabled</Status>",
            "<Status/>",
            "<Status>Enabled</Status><MfaDelete>x</MfaDelete>",
            "<Status>Enabled</Status><Other/>",
        ] {
            assert_eq!(parsed(bad), Err(Code::MalformedXML), "{bad}");
        }
    }
}
