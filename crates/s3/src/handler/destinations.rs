//! The settings that make the server write objects: access logs and inventories.
//!
//! Their author must be allowed to read what the objects will reveal, and to write them.

use super::Handler;
use crate::access::prefixes::require_under;
use crate::access::{BodyKeys, Check, GENERATE};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{Answer, document, empty};
use crate::resources::encryption::headers::resolve;
use crate::resources::inventory;
use crate::storage::failure::done;
use crate::storage::upload::Upload;
use crate::storage::{Failure, SettingCondition, SettingRequest};
use ashlar_types::bucket_inventory::{Inventories, Inventory};
use ashlar_types::{BucketName, BucketSetting, SettingChange, SettingKind};
use http::{Method, StatusCode};

/// One page of ListBucketInventoryConfigurations.
const INVENTORIES_MAX: usize = 100;
/// A try fails only if another request succeeded.
const TRIES_MAX: usize = 64;

impl Handler<'_> {
    pub(crate) async fn check_logging(&self, setting: Option<&BucketSetting>) -> S3Result<()> {
        let Some(BucketSetting::Logging(logging)) = setting else { return Ok(()) };
        let code = Code::InvalidTargetBucketForLogging;
        self.check_destination(&logging.bucket, &logging.prefix, BodyKeys::new(), code).await
    }

    pub(crate) async fn inventory(
        &self,
        body: impl FnOnce() -> S3Result<Upload>,
    ) -> S3Result<Answer> {
        let (method, id) = (&self.request.method, self.request.query.get("id"));
        if method == Method::GET && id.is_none() {
            let all = self.inventories().await?;
            return Ok(document("ListInventoryConfigurationsResult", |xml| {
                for (id, one) in &all {
                    xml.element(inventory::ROOT, |xml| inventory::render(xml, id, one));
                }
                xml.value("IsTruncated", false);
            }));
        }
        let id = id.unwrap_or_default();
        inventory::check_id(id)?;
        match *method {
            Method::GET => {
                let all = self.inventories().await?;
                let found = all.get(id).ok_or(Code::NoSuchConfiguration)?;
                Ok(document(inventory::ROOT, |xml| inventory::render(xml, id, found)))
            }
            Method::DELETE => self.replace_inventory(id, None).await,
            _ => {
                let (text, _share) = body()?.xml(self.storage).await?;
                let new = inventory::parse(&text, id)?;
                self.check_inventory(id, &new).await?;
                self.replace_inventory(id, Some(new)).await
            }
        }
    }

    async fn check_inventory(&self, id: &str, new: &Inventory) -> S3Result<()> {
        let (state, prefix) = (self.state()?, new.prefix.as_deref().unwrap_or_default());
        if new.destination_account.as_ref().is_some_and(|id| id != state.account()) {
            let message = format!("<AccountId> must be the bucket's account, {}", state.account());
            return Err(S3Error::new(Code::InvalidArgument, message));
        }
        let fields = [("s3:inventoryaccessibleoptionalfields".to_owned(), new.fields.clone())];
        self.require_with("s3:PutInventoryConfiguration", &fields.into())?;
        let action = if new.has_versions { "s3:ListBucketVersions" } else { "s3:ListBucket" };
        let body = BodyKeys::from([("s3:prefix".to_owned(), vec![prefix.to_owned()])]);
        self.authorizer.require(&Check {
            action,
            body: Some(&body),
            ..self.authorizer.on_target()
        })?;
        for action in inventory::required_actions(new) {
            require_under(self.caller, state, action, prefix, &self.origin, &())?;
        }
        let folder = inventory::folder(&state.bucket.name, id, new);
        let scheme = new.encryption.as_ref().map(|it| resolve(it, state.account())).transpose()?;
        let keys = self.authorizer.encryption_keys(scheme.as_ref());
        self.check_destination(&new.destination, &folder, keys, Code::InvalidArgument).await?;
        let Some(scheme) = scheme else { return Ok(()) };
        self.permitted_key(GENERATE, &scheme, false)?;
        self.new_server_keys(scheme).await.map(drop)
    }

    async fn check_destination(
        &self,
        name: &BucketName,
        prefix: &str,
        mut keys: BodyKeys,
        code: Code,
    ) -> S3Result<()> {
        let source = self.state()?;
        // A policy that admits only this source must not stop its author either.
        keys.insert("aws:sourceaccount".to_owned(), vec![source.account().to_owned()]);
        keys.insert(
            "aws:sourcearn".to_owned(),
            vec![format!("arn:aws:s3:::{}", source.bucket.name)],
        );
        if !self.authorizer.is_member() {
            return Err(self.authorizer.denial(&self.authorizer.on_target()));
        }
        match self.authorizer.other_bucket(name).await {
            Ok(found) if found.account() == source.account() => {
                require_under(self.caller, &found, "s3:PutObject", prefix, &self.origin, &keys)
            }
            Ok(_) | Err(Failure::NoSuchBucket) => {
                let message = format!("the account has no bucket {name} to write to");
                Err(S3Error::new(code, message))
            }
            Err(failure) => done(Err(failure)),
        }
    }

    async fn replace_inventory(&self, id: &str, new: Option<Inventory>) -> S3Result<Answer> {
        let stored = |all: Inventories| (!all.is_empty()).then_some(BucketSetting::Inventory(all));
        for _ in 0..TRIES_MAX {
            let mut all = self.inventories().await?;
            let condition =
                stored(all.clone()).map_or(SettingCondition::Absent, SettingCondition::Matches);
            match new.clone() {
                Some(mut new) => {
                    new.revision = all.get(id).map_or(0, |old| old.revision);
                    if all.get(id) != Some(&new) {
                        new.revision = self.request.id;
                    }
                    all.insert(id.to_owned(), new);
                }
                None => drop(all.remove(id).ok_or(Code::NoSuchConfiguration)?),
            }
            if all.len() > INVENTORIES_MAX {
                let message = format!("a bucket has at most {INVENTORIES_MAX} inventories");
                return Err(S3Error::new(Code::TooManyConfigurations, message));
            }
            let delete = SettingChange::Delete(SettingKind::Inventory);
            let change = stored(all).map_or(delete, SettingChange::Put);
            let request = SettingRequest { bucket: self.bucket()?, change, condition };
            match self.storage.change_setting(request).await {
                Err(Failure::ConditionFailed) => {}
                other => return done(other).map(|()| empty(StatusCode::NO_CONTENT)),
            }
        }
        Err(Code::OperationAborted.into())
    }

    async fn inventories(&self) -> S3Result<Inventories> {
        match done(self.storage.bucket_setting(self.bucket()?, SettingKind::Inventory).await)? {
            Some(BucketSetting::Inventory(all)) => Ok(all),
            _ => Ok(Inventories::new()),
        }
    }
}
