//! Keeps the configuration of a secondary site read-only, except to the job that copies it from the primary.

use super::Root;
use crate::txn::Txn;
use ashlar_types::encryption::KeyName;
use ashlar_types::identity::{Entity, IdentityChange};
use ashlar_types::journal::IdentityOp;
use ashlar_types::keyring::NamedKey;
use ashlar_types::site::{Site, SiteRole, is_shared_entity, is_shared_setting};
use ashlar_types::{RootOp, RootRefusal, bug};

impl Root {
    fn site(&self, role: SiteRole) -> Option<&Site> {
        self.identities.get::<Site>(Site::ID).filter(|site| site.role == role)
    }

    pub(super) fn is_secondary(&self) -> bool {
        self.site(SiteRole::Secondary).is_some()
    }

    /// The operation to apply, if the site's role allows it.
    pub(super) fn admit<'o>(&self, op: &'o RootOp) -> Result<&'o RootOp, RootRefusal> {
        match (op, self.site(SiteRole::Secondary)) {
            (RootOp::Follow { fence, op }, Some(site)) if site.fence == *fence => Ok(op),
            (RootOp::Follow { .. }, _) => Err(RootRefusal::StaleFence),
            (_, Some(_))
                if self.needs_primary(op.unattributed()) && !bug!("secondary-accepts-settings") =>
            {
                Err(RootRefusal::SecondarySite)
            }
            _ => Ok(op),
        }
    }

    fn needs_primary(&self, op: &RootOp) -> bool {
        match op {
            // Applications create their buckets at every start, and expect to be told that they exist.
            RootOp::CreateBucket { name, .. } | RootOp::CreateBucketWith { name, .. } => {
                !self.buckets.contains_key(name.as_str())
            }
            RootOp::ChangeSetting { change, .. } | RootOp::ReplaceSetting { change, .. } => {
                is_shared_setting(change.kind())
            }
            RootOp::Identity(IdentityOp::Change { changes, .. }) => changes
                .iter()
                .any(|change| is_shared_entity(&change.key()) && !self.adds_default_key(change)),
            _ => op.is_configuration(),
        }
    }

    /// The first SSE-KMS write of an account creates this key.
    fn adds_default_key(&self, change: &IdentityChange) -> bool {
        matches!(change, IdentityChange::Put(Entity::NamedKey(key))
            if key.name == KeyName::DEFAULT && self.identities.get::<NamedKey>(&key.id).is_none())
    }

    /// The secondary reads the journal, which otherwise lacks the changes that no gateway caches.
    pub(super) fn journal_for_peer(&mut self, txn: &mut Txn<'_>, op: &RootOp) {
        if let RootOp::CreateBucket { bucket, .. }
        | RootOp::CreateBucketWith { bucket, .. }
        | RootOp::SetVersioning { bucket, .. }
        | RootOp::SetQuota { bucket, .. }
        | RootOp::DeleteBucketRollBack { bucket, .. } = op
            && self.identities.get::<Site>(Site::ID).is_some()
        {
            self.journal_bucket(txn, *bucket);
        }
    }
}
