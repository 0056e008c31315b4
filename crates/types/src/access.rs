//! The stored forms of bucket policies, ACLs, object ownership and public access blocks.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A bucket policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketPolicy {
    /// The JSON document as it was uploaded.
    pub text: String,
    /// The unique id that each user or role ARN in the document had at that time.
    pub principals: BTreeMap<String, String>,
}

/// The owner and access control list of a bucket or an object version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acl {
    /// The id of the owning account.
    pub owner: String,
    /// The grants, in the order in which they are shown.
    pub grants: Vec<(Grantee, Permission)>,
}

impl Acl {
    /// The ACL of a resource that has no stored one.
    pub fn private(owner: &str) -> Self {
        let grants = vec![(Grantee::Account(owner.to_owned()), Permission::FullControl)];
        Self { owner: owner.to_owned(), grants }
    }

    /// Whether it grants anything to all users or to all authenticated users.
    pub fn is_public(&self) -> bool {
        let mut grantees = self.grants.iter().map(|grant| &grant.0);
        grantees.any(|grantee| matches!(grantee, Grantee::AllUsers | Grantee::AuthenticatedUsers))
    }
}

/// The recipient of an ACL grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grantee {
    /// The account with this id.
    Account(String),
    /// Everyone, including anonymous callers.
    AllUsers,
    /// Every account of the cluster.
    AuthenticatedUsers,
    /// S3's log delivery group, which has no members here.
    LogDelivery,
}

/// What an ACL grant allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Permission {
    /// List the bucket, or read the object.
    Read,
    /// Create, overwrite and delete objects in the bucket.
    Write,
    /// Read the ACL.
    ReadAcp,
    /// Replace the ACL.
    WriteAcp,
    /// All other permissions.
    FullControl,
}

/// Who owns new objects, and whether ACLs apply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ownership {
    /// ACLs are disabled, and the bucket owner owns every object.
    #[default]
    BucketOwnerEnforced,
    /// The bucket owner owns objects written with `bucket-owner-full-control`.
    BucketOwnerPreferred,
    /// The account that writes an object owns it.
    ObjectWriter,
    /// Like `ObjectWriter`, but the bucket reports that it has no ownership controls.
    NoControls,
}

/// Restrictions on public access to a bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicAccessBlock {
    /// Reject new public ACLs.
    pub block_public_acls: bool,
    /// Ignore public grants in existing ACLs.
    pub ignore_public_acls: bool,
    /// Reject a new public policy.
    pub block_public_policy: bool,
    /// Let a public policy grant access only within the owner's account.
    pub restrict_public_buckets: bool,
}

impl PublicAccessBlock {
    /// The block with every restriction of either.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self {
            block_public_acls: self.block_public_acls || other.block_public_acls,
            ignore_public_acls: self.ignore_public_acls || other.ignore_public_acls,
            block_public_policy: self.block_public_policy || other.block_public_policy,
            restrict_public_buckets: self.restrict_public_buckets || other.restrict_public_buckets,
        }
    }
}

/// Who started a multipart upload, and with which options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Initiator {
    /// The ARN of a user or session, or the canonical id of an account.
    pub id: String,
    /// The display name.
    pub name: String,
    /// The request headers that policies can test. Requests for parts do not repeat them.
    pub headers: BTreeMap<String, String>,
}
