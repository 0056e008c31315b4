//! Gets, puts and deletes the bucket settings and object attributes that `resources` lists.

use super::Handler;
use super::versions::not_read;
use crate::protocol::error::S3Result;
use crate::protocol::response::{Answer, document, empty};
use crate::protocol::version::set_version;
use crate::resources::settings::Setting;
use crate::resources::{AttributeResource, SettingResource, attributes_of, lifecycle};
use crate::storage::SettingRequest;
use crate::storage::failure::done;
use crate::storage::upload::Upload;
use ashlar_types::lifecycle::TagOrder;
use ashlar_types::{AttributeChange, Attributes, SettingChange, SettingKind, Span};
use http::{Method, StatusCode};

impl Handler<'_> {
    /// The attributes of the object that this request creates.
    pub(crate) fn new_attributes(&self) -> S3Result<Attributes> {
        self.owned(attributes_of(&self.request)?)
    }

    pub(crate) async fn stored_setting(
        &self,
        resource: &SettingResource,
        body: impl FnOnce() -> S3Result<Upload>,
    ) -> S3Result<Answer> {
        let (bucket, is_lifecycle) = (self.bucket()?, resource.kind == SettingKind::Lifecycle);
        if self.request.method == Method::GET {
            let setting = done(self.storage.bucket_setting(bucket, resource.kind).await)?;
            let setting = setting.map(|setting| self.shown_to_mc(setting));
            return match self.tag_order().filter(|_| is_lifecycle) {
                None => (resource.render)(setting.as_ref()),
                order => lifecycle::configuration(setting.as_ref(), order),
            };
        }
        let mut tag_order = TagOrder::new();
        let parse = |text: &[u8]| {
            let value = (resource.parse)(text)?;
            if is_lifecycle {
                tag_order = lifecycle::parse_tag_order(text)?;
            }
            Ok(value)
        };
        let (value, status) = self.new_value(parse, resource.put_status, body).await?;
        self.check_default_encryption(value.as_ref()).await?;
        self.check_logging(value.as_ref()).await?;
        let change = value.map_or(SettingChange::Delete(resource.kind), SettingChange::Put);
        let change = self.edited_by_mc(self.checked_change(change)?).await?;
        let unsorted = change.value().filter(|_| !tag_order.is_empty()).cloned();
        done(self.storage.change_setting(SettingRequest::new(bucket, change)).await)?;
        if let Some(rules) = unsorted {
            self.store_tag_order(bucket, rules, tag_order).await;
        }
        Ok(empty(status))
    }

    pub(crate) async fn stored_attribute(
        &self,
        resource: &AttributeResource,
        body: impl FnOnce() -> S3Result<Upload>,
    ) -> S3Result<Answer> {
        let (place, named) = (self.place()?, self.version()?);
        let refused = |failure| not_read(&failure, named);
        let (mut answer, version) = if self.request.method == Method::GET {
            let (found, attributes) =
                self.read(&place, named, Span::Nothing).await.map_err(refused)?;
            self.check_lock_attribute(resource.kind, None)?;
            ((resource.render)(attributes.get(resource.kind))?, found.version)
        } else {
            let (value, status) = self.new_value(resource.parse, resource.put_status, body).await?;
            self.check_lock_attribute(resource.kind, value.as_ref())?;
            let change = value.map_or(AttributeChange::Delete(resource.kind), AttributeChange::Put);
            let version = self.change_attribute(change).await;
            (empty(status), version.map_err(refused)?)
        };
        set_version(&mut answer, version);
        Ok(answer)
    }

    /// The value after a PUT or DELETE, and the status of its success.
    async fn new_value<V>(
        &self,
        parse: impl FnOnce(&[u8]) -> S3Result<Option<V>>,
        put_status: StatusCode,
        body: impl FnOnce() -> S3Result<Upload>,
    ) -> S3Result<(Option<V>, StatusCode)> {
        if self.request.method == Method::DELETE {
            return Ok((None, StatusCode::NO_CONTENT));
        }
        let (text, _share) = body()?.xml(self.storage).await?;
        Ok((parse(&text)?, put_status))
    }

    pub(crate) async fn bucket_setting(&self, setting: &Setting) -> S3Result<Answer> {
        done(self.storage.existing_bucket(self.bucket()?).await)?;
        Ok(document(setting.root, |xml| xml.literal(setting.elements)))
    }
}
