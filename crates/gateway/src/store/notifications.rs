//! Checks that notification rules name existing targets.

use super::Store;
use crate::cluster::Cluster;
use crate::failure::translate;
use ashlar_s3::{Code, Failure, S3Error};
use ashlar_types::Bucket;
use ashlar_types::identity::account_of_owner;
use ashlar_types::notification::{Notifications, Target, TargetName};

impl<C: Cluster> Store<C> {
    pub(super) async fn check_targets(
        &self,
        bucket: &Bucket,
        setting: &Notifications,
    ) -> Result<(), Failure> {
        let directory = match self.auth.get() {
            Some(auth) => auth.directory().await.map_err(translate)?,
            None => std::sync::Arc::default(),
        };
        for rule in &setting.rules {
            let id = TargetName::new(account_of_owner(&bucket.owner), &rule.target).to_string();
            if directory.get::<Target>(&id).is_none_or(Target::is_store) {
                let message = format!(
                    "the bucket's account has no target {:?} for notifications; see `ashlar target ls` and `ashlar target add`",
                    rule.target
                );
                return Err(S3Error::new(Code::InvalidArgument, message).into());
            }
        }
        Ok(())
    }
}
