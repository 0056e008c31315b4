//! The messages between two sites. Some hold secrets, so none implements `Debug`. See `docs/formats/sites.md`.

use super::state::Sender;
use ashlar_api::sites::Conflict;
use ashlar_types::identity::{Account, Entity, EntityKey, IdentityChange};
use ashlar_types::{Bucket, BucketId, BucketName, BucketSetting, Versioned, Versioning};
use serde::{Deserialize, Serialize};

/// The query of every request, which is a POST to `/` on the S3 port.
pub const PARAMETER: &str = "ashlar-site";
/// The content type of every response to an authenticated request.
pub const MEDIA_TYPE: &str = "application/vnd.ashlar.site";

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) sender: Sender,
    pub(super) query: Query,
}

/// Append only.
#[derive(Serialize, Deserialize)]
pub(super) enum Query {
    /// Signed with the receiver's root key. All others are signed with the shared key.
    Pair(Box<Invitation>),
    Unpair,
    Progress,
    Report,
    /// Asks the primary of the sender's term to become a secondary.
    HandOver,
    /// The next page of the journal. With `wait`, the receiver holds the request briefly while there is none.
    Changes {
        after: u64,
        wait: bool,
    },
    Entities(Option<EntityKey>),
    Buckets(Option<BucketName>),
    Bucket(BucketName),
    Link(Link),
    /// Asks the primary to create a bucket that only the sender has.
    AdoptBucket(BucketName),
    /// The same for a KMS key, without its material.
    AdoptKey {
        account: String,
        name: String,
        is_disabled: bool,
        is_restricted: bool,
    },
    /// Asks the receiver to contact the sender.
    Probe,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Response(pub(super) Result<(Sender, Answer), String>);

/// Append only. Secrets in entities are plaintext, and the versions of KMS keys are empty.
#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    Done,
    Progress(Progress),
    Report(Report),
    /// `None` if the journal does not reach back that far.
    Changes(Option<Changes>),
    /// `next` continues the listing.
    Entities {
        revision: u64,
        entities: Vec<Entity>,
        next: Option<EntityKey>,
    },
    /// Empty after the last.
    Buckets(Vec<(BucketName, BucketId)>),
    Bucket(Option<Box<BucketCopy>>),
    /// The bucket is being deleted.
    Busy,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Invitation {
    /// `false` if the sender only replaces the URLs and the key.
    pub(super) is_new: bool,
    /// Where the receiver reaches the sender.
    pub(super) url: String,
    pub(super) access_key: String,
    pub(super) secret_key: String,
    pub(super) ca_pem: Option<String>,
    pub(super) bandwidth: Option<u64>,
    pub(super) region: String,
    pub(super) has_encryption: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) synced_ms: Option<u64>,
    pub(super) failure: Option<String>,
    pub(super) conflicts: Vec<Conflict>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) progress: Progress,
    /// Whether the sender of the request has applied all of the receiver's configuration.
    pub(super) is_applied: bool,
    /// The receiver's backlog as JSON, which can gain fields.
    pub(super) backlog: String,
    pub(super) is_backlog_complete: bool,
}

/// A page of the journal, without what is local to a site.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Changes {
    pub(super) through: u64,
    pub(super) is_last: bool,
    pub(super) identities: Vec<IdentityChange>,
    pub(super) buckets: Vec<BucketId>,
}

impl Changes {
    pub(super) fn is_empty(&self) -> bool {
        self.identities.is_empty() && self.buckets.is_empty()
    }
}

/// A bucket with all that the other site copies.
#[derive(Serialize, Deserialize)]
pub(super) struct BucketCopy {
    pub(super) bucket: Bucket,
    pub(super) account: Option<Account>,
    pub(super) settings: Vec<BucketSetting>,
    pub(super) quota: Option<u64>,
    /// The number in its positions.
    pub(super) site: u16,
    /// The bucket in the other site that it sends to.
    pub(super) peer: Option<BucketId>,
}

/// Asks the primary to link its bucket to the sender's.
#[derive(Serialize, Deserialize)]
pub(super) struct Link {
    pub(super) name: BucketName,
    pub(super) bucket: BucketId,
    pub(super) peer: BucketId,
    pub(super) site: u16,
    /// Neither of these can be turned off, so the primary takes them over.
    pub(super) versioning: Versioning,
    pub(super) has_lock: bool,
}

impl Versioned for Request {
    const NAME: &'static str = "site request";
    const VERSION: u8 = 1;
}

impl Versioned for Response {
    const NAME: &'static str = "site response";
    const VERSION: u8 = 1;
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::encode;

    #[test]
    fn the_first_format_is_kept() {
        let sender = Sender {
            pairing: "p".to_owned(),
            cluster: "c".to_owned(),
            is_primary: true,
            term: 2,
            applied: Some(3),
            taken_over: None,
            restore_epoch: 4,
            is_complete: true,
            is_restored: false,
            was_primary: false,
        };
        let query = Query::Changes { after: 5, wait: true };
        let request = encode(&Request { sender: sender.clone(), query });
        assert_eq!(hex::encode(request), "0101700163010201030004010000050501");
        let changes = Changes { through: 6, buckets: vec![BucketId(7)], ..Changes::default() };
        let response = encode(&Response(Ok((sender, Answer::Changes(Some(changes))))));
        assert_eq!(hex::encode(response), "01000170016301020103000401000003010600000107");
    }
}
