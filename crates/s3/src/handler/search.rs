//! SearchObjects, and MinIO's `metadata=true` on listings. Both show what a caller could otherwise read object by object.

use super::Handler;
use super::objects::yield_now;
use crate::access::Check;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{Answer, json};
use crate::protocol::xml::Xml;
use crate::protocol::{description, url};
use crate::search::{Scan, Search};
use crate::storage::failure::done;
use ashlar_types::{
    AttributeChange, AttributeKind, Attributes, ObjectKey, PAGE_ENTRIES_MAX, VersionName,
};

impl Handler<'_> {
    pub(crate) async fn search(&self) -> S3Result<Answer> {
        // Authentication has moved such parameters to the headers.
        if self.request.headers.keys().any(|name| name.as_str().starts_with("x-amz-meta-")) {
            let message = "a condition on metadata has the form meta:NAME";
            return Err(S3Error::new(Code::InvalidArgument, message));
        }
        let search = Search::parse(&self.request.query.0)?;
        let decide = |action: &str, key: &ObjectKey, object: &Attributes| {
            self.decide_on(action, key, None, object)
        };
        let mut scan = Scan::new(search, self.caller, self.state()?, &decide);
        let mut uncharged = 0;
        while let Some(query) = scan.query() {
            let page = done(self.storage.search(self.bucket()?, query).await)?;
            // A listing would have needed as many requests.
            uncharged += page.examined;
            self.charge_requests(uncharged / PAGE_ENTRIES_MAX);
            uncharged %= PAGE_ENTRIES_MAX;
            scan.accept(page)?;
        }
        json(&scan.finish())
    }

    /// Whether a listing is to show metadata and tags.
    pub(super) fn lists_details(&self) -> bool {
        self.request.query.get("metadata") == Some("true")
    }

    /// Removes the description and the tags of a listed object unless the caller may read them.
    pub(super) async fn authorize_details(
        &self,
        key: &[u8],
        version: Option<VersionName>,
        attributes: &mut Attributes,
    ) -> S3Result<()> {
        let key = crate::protocol::request::parse_key(&String::from_utf8_lossy(key))?;
        self.authorizer.foreign_ids.remember(attributes.foreign_id().cloned());
        // Tags go last, because the other decision may depend on them.
        for (kind, action) in [
            (AttributeKind::Description, "s3:GetObject"),
            (AttributeKind::Tags, "s3:GetObjectTagging"),
        ] {
            let is_allowed =
                self.decide_on(action, &key, version, attributes).ok_or_else(|| {
                    let message = "the policies exceed the evaluation limit; lower max-keys";
                    S3Error::new(Code::AccessDenied, message)
                })?;
            if !is_allowed {
                attributes.change(AttributeChange::Delete(kind));
            }
        }
        yield_now().await;
        Ok(())
    }

    /// `None` if the limit on evaluating policies is reached.
    fn decide_on(
        &self,
        action: &str,
        key: &ObjectKey,
        version: Option<VersionName>,
        object: &Attributes,
    ) -> Option<bool> {
        let (key, object) = (Some(key), Some(object));
        let check = Check { action, key, version, object, ..self.authorizer.on_target() };
        let is_allowed = self.authorizer.allows(&check);
        (!self.authorizer.budget.is_spent()).then_some(is_allowed)
    }

    fn charge_requests(&self, count: u32) {
        if let Some(throttle) = self.throttle {
            throttle.charge_requests(count.into(), &self.request.extensions);
        }
    }
}

/// Adds the details of a listed object, in MinIO's form. Names that XML cannot hold are left out.
pub(super) fn print_details(xml: &mut Xml, attributes: &Attributes) {
    if let Some(description) = attributes.description() {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        xml.element("UserMetadata", |xml| {
            for (name, value) in description::headers(description) {
                match name.bytes().all(is_plain) {
                    true if name.starts_with("x-amz-") => xml.text(&capitalized(&name), value),
                    true => xml.text(&name, value),
                    false => {}
                }
            }
        });
    }
    if let Some(tags) = attributes.tags() {
        xml.text("UserTags", url::query(tags));
    }
}

/// `X-Amz-Meta-Name`, as Go spells headers.
fn capitalized(name: &str) -> String {
    let mut text = name.to_owned();
    for at in std::iter::once(0).chain(name.match_indices('-').map(|(at, _)| at + 1)) {
        text.get_mut(at..=at).into_iter().for_each(str::make_ascii_uppercase);
    }
    text
}
