//! Managed policies that every account can attach, under the ARNs that AWS uses.

use ashlar_types::identity::{ManagedPolicy, PolicyVersion};

/// Names, and the actions that each policy allows on all resources.
const POLICIES: &[(&str, &str)] = &[
    ("AdministratorAccess", r#""*""#),
    ("AmazonS3FullAccess", r#""s3:*""#),
    ("AmazonS3ReadOnlyAccess", r#""s3:Get*","s3:List*","s3:Describe*""#),
    ("IAMFullAccess", r#""iam:*""#),
    ("IAMReadOnlyAccess", r#""iam:Get*","iam:List*","iam:Simulate*""#),
    // MinIO's policies of the same names.
    ("consoleAdmin", r#""admin:*","history:*","iam:*","kms:*","s3:*","sqs:*""#),
    ("diagnostics", r#""admin:ViewCluster""#),
    ("readonly", r#""s3:GetBucketLocation","s3:GetObject""#),
    ("readwrite", r#""s3:*""#),
    ("writeonly", r#""s3:PutObject""#),
];

pub(crate) fn policies() -> impl Iterator<Item = ManagedPolicy> {
    POLICIES.iter().map(|(name, actions)| {
        let document = format!(
            r#"{{"Version":"2012-10-17","Statement":[{{"Effect":"Allow","Action":[{actions}],"Resource":"*"}}]}}"#
        );
        ManagedPolicy {
            id: format!("ANPA{}", name.to_ascii_uppercase()),
            account: "aws".to_owned(),
            name: (*name).to_owned(),
            path: "/".to_owned(),
            versions: [(1, PolicyVersion { document, created_ms: 0 })].into(),
            default_version: 1,
            last_version: 1,
            ..ManagedPolicy::default()
        }
    })
}
