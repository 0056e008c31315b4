//! The condition keys of AWS, and the requests that have them.

use std::sync::LazyLock;

/// The requests in which a key can have a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Any,
    Listing,
    StoredObject,
    Version,
    Write,
    Conditional,
    /// The key belongs to a feature of AWS or MinIO that does not exist here.
    Never,
}

/// A name that ends in `/` is followed by the name of a tag.
const KEYS: [(Presence, &str); 7] = [
    (
        Presence::Any,
        "aws:CurrentTime aws:EpochTime
         aws:FederatedProvider aws:MultiFactorAuthPresent aws:PrincipalAccount aws:PrincipalArn
         aws:PrincipalIsAWSService aws:PrincipalTag/ aws:PrincipalType aws:Referer
         aws:RequestedRegion aws:RequestTag/ aws:ResourceAccount aws:ResourceTag/
         aws:SecureTransport aws:SourceIp aws:TagKeys aws:TokenIssueTime aws:UserAgent aws:userid
         aws:username aws:ViaAWSService s3:authType s3:BucketTag/ s3:ResourceAccount
         s3:signatureAge s3:signatureversion s3:TlsVersion s3:x-amz-content-sha256 iam:PolicyARN
         iam:ResourceTag/ kms:CallerAccount kms:EncryptionContextKeys kms:RequestAlias
         kms:ResourceAliases kms:ViaService sts:ExternalId sts:RoleSessionName jwt:email jwt:iss
         jwt:preferred_username jwt:sub jwt:upn ldap:user ldap:username
         aws:PrincipalServiceName aws:SourceAccount aws:SourceArn
         s3:InventoryAccessibleOptionalFields",
    ),
    (Presence::Listing, "s3:delimiter s3:max-keys s3:prefix"),
    (Presence::StoredObject, "s3:ExistingObjectTag/ s3:transform"),
    (Presence::Version, "s3:versionid"),
    (
        Presence::Write,
        "s3:if-none-match s3:LocationConstraint s3:object-lock-legal-hold s3:object-lock-mode
         s3:object-lock-remaining-retention-days s3:object-lock-retain-until-date
         s3:ObjectCreationOperation s3:RequestObjectTag/ s3:RequestObjectTagKeys s3:x-amz-acl
         s3:x-amz-copy-source s3:x-amz-grant-full-control s3:x-amz-grant-read
         s3:x-amz-grant-read-acp s3:x-amz-grant-write s3:x-amz-grant-write-acp
         s3:x-amz-metadata-directive s3:x-amz-object-ownership s3:x-amz-server-side-encryption
         s3:x-amz-server-side-encryption-aws-kms-key-id
         s3:x-amz-server-side-encryption-customer-algorithm s3:x-amz-storage-class
         s3:x-amz-website-redirect-location",
    ),
    (Presence::Conditional, "s3:if-match"),
    (
        Presence::Never,
        "aws:AssumedRoot aws:CalledVia aws:CalledViaFirst aws:CalledViaLast
         aws:CalledViaAWSMCP aws:ChatbotSourceArn aws:Ec2InstanceSourcePrivateIPv4
         aws:Ec2InstanceSourceVpc aws:groups aws:IsMcpServiceAction aws:MultiFactorAuthAge
         aws:PrincipalOrgID aws:PrincipalOrgPaths
         aws:PrincipalServiceNamesList aws:ResourceOrgID aws:ResourceOrgPaths
         aws:SourceIdentity aws:SourceOrgID aws:SourceOrgPaths aws:SourceOwner
         aws:SourceVpc aws:SourceVpcArn aws:SourceVpce aws:ViaAWSMCPService aws:VpceAccount
         aws:VpceOrgID aws:VpceOrgPaths aws:VpcSourceIp s3:AccessGrantScope
         s3:AccessGrantsInstanceArn s3:AccessGrantsLocationScope s3:AccessPointNetworkOrigin
         s3:AccessPointTag/ s3:annotation-prefix s3:DataAccessPointAccount s3:DataAccessPointArn
         s3:deliverySourceArn s3:destinationRegion s3:ExistingJobOperation s3:ExistingJobPriority
         s3:isReplicationPauseRequest s3:JobSuspendedCause
         s3:logType s3:max-annotation-results s3:object-lock-event-hold
         s3:object-lock-event-hold-duration-days s3:RequestJobOperation s3:RequestJobPriority
         s3:resourceArnBeingAuthorized s3:x-amz-bucket-namespace
         s3:x-amz-object-annotation-directive s3:x-amz-object-if-match",
    ),
];

static NAMES: LazyLock<Vec<(&str, Presence)>> = LazyLock::new(|| {
    KEYS.iter()
        .flat_map(|&(presence, names)| names.split_whitespace().map(move |name| (name, presence)))
        .collect()
});

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    NAMES.iter().map(|row| row.0)
}

/// The key without the name of its tag.
pub(super) fn stem(key: &str) -> &str {
    key.split_inclusive('/').next().unwrap_or(key)
}

fn has_global_name(key: &str) -> bool {
    let name = key.split_once(':').map_or(key, |pair| pair.1);
    // Many services have their own `ResourceTag/` and `SourceArn`.
    let global = NAMES.iter().filter(|row| row.1 == Presence::Any && !row.0.ends_with('/'));
    global
        .filter_map(|row| row.0.strip_prefix("aws:"))
        .any(|known| known.eq_ignore_ascii_case(name))
}

impl Presence {
    /// `None` if the key does not exist. Other namespaces are open, because identity providers add theirs.
    pub(super) fn of(key: &str) -> Option<Self> {
        let stem = stem(key);
        match key.split_once(':')?.0.trim() {
            "aws" | "s3" => {
                NAMES.iter().find(|row| row.0.eq_ignore_ascii_case(stem)).map(|row| row.1)
            }
            "kms" if key == "kms:encryptioncontext:aws:s3:arn" => Some(Self::Any),
            "iam" | "jwt" | "kms" | "ldap" | "sts"
                if !names().any(|name| name.eq_ignore_ascii_case(stem)) =>
            {
                Some(Self::Never)
            }
            // A known name with a misspelt service.
            service
                if service.len() <= 4
                    && !["iam", "kms", "ldap", "sts"].contains(&service)
                    && has_global_name(stem) =>
            {
                None
            }
            _ => Some(Self::Any),
        }
    }

    /// Whether a statement with this lower-case action may test the key.
    pub(super) fn suits(self, action: &str) -> bool {
        let parts: &[&str] = match self {
            Self::Any | Self::Never => return true,
            Self::Listing => &[":listbucket", ":listenbucket"],
            Self::StoredObject => &[
                ":getobject",
                "tagging",
                "acl",
                "objectretention",
                "hold",
                "annotation",
                ":updateobject",
            ],
            Self::Version => &["objectversion", "retention", "hold"],
            Self::Write => &[
                ":putobject",
                ":createbucket",
                ":putbucketacl",
                ":putbucketownership",
                "multipart",
                ":bypass",
                ":replicate",
                ":updateobject",
            ],
            Self::Conditional => &[":putobject", ":deleteobject"],
        };
        parts.iter().any(|part| action.contains(part))
    }
}
