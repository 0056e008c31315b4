//! The configuration of a node: one TOML file, each key with a default but for what only the operator knows.

pub(crate) mod layout;
mod master_key;
pub mod paths;
mod peers;
pub mod secrets;
mod sign_on;
pub(crate) mod units;

pub use master_key::MasterKeyConfig;
pub use sign_on::SignOnConfig;

use anyhow::{Context, Result, bail};
use ashlar_control::data::audit::OrphanPolicy;
use ashlar_host::{Disk, Host};
use ashlar_meta::Versions;
use ashlar_types::{
    ApplyVersions, ClusterId, INLINE_BYTES_MAX, INLINE_BYTES_MIN, NodeId, Profile, Role,
    SMALL_EXTENT_BYTES_MAX, VOTERS_MAX,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The configuration of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// Directory for the node's identity, keys and metadata. In all paths, `~/` is the home directory, and a relative
    /// path starts at the working directory.
    pub dir: PathBuf,
    /// Node name. Defaults to the host name, or to the last component of `dir` with `[founding]` or on loopback without peers.
    #[serde(default)]
    pub name: Option<String>,
    /// Failure domain of the node, such as a rack.
    #[serde(default = "defaults::zone")]
    pub zone: String,
    /// Roles of the node: `meta` stores metadata, `data` stores shards, `gateway` serves S3.
    #[serde(default = "defaults::roles")]
    pub roles: Vec<Role>,
    /// The port for traffic between nodes.
    #[serde(default)]
    pub internal: InternalConfig,
    /// The S3 port.
    #[serde(default)]
    pub s3: S3Config,
    /// The port for health checks and metrics.
    #[serde(default)]
    pub admin: AdminConfig,
    /// Metadata storage and cluster management.
    #[serde(default)]
    pub meta: MetaSection,
    /// Data disks.
    #[serde(default)]
    pub data: DataSection,
    /// The periodic check for missing and orphaned shards.
    #[serde(default)]
    pub audit: AuditSection,
    /// Bootstraps a cluster from a fixed list of initial members. Must be identical on all of them and absent on other
    /// nodes.
    #[serde(default)]
    pub founding: Option<Founding>,
    /// Joins an existing cluster on the first start.
    #[serde(default)]
    pub join: Option<JoinConfig>,
}

/// The port for traffic between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct InternalConfig {
    /// Address to listen on, as `HOST:PORT`.
    pub listen: String,
    /// Address at which other nodes reach this one, if it differs from `listen`.
    pub advertise: Option<String>,
    /// Use mutual TLS. Can be disabled only on a loopback address.
    pub tls: bool,
}

/// The log of all requests and their callers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditLogConfig {
    /// File to append JSON lines to. Each node needs its own. Without it nothing is logged.
    pub file: Option<PathBuf>,
    /// Size at which the file is rotated; 0 turns rotation off.
    #[serde(deserialize_with = "units::bytes")]
    pub file_bytes_max: u64,
    /// Number of rotated files to keep, at least 1.
    pub files_kept: u16,
}

impl Default for AuditLogConfig {
    fn default() -> Self {
        Self { file: None, file_bytes_max: 256 << 20, files_kept: 10 }
    }
}

impl AuditLogConfig {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The S3 port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct S3Config {
    /// Address to listen on, as `HOST:PORT`.
    pub listen: String,
    /// The region that buckets report. If it is set, clients must sign for it; otherwise any region works.
    #[serde(skip_serializing_if = "defaults::is_region")]
    pub region: String,
    /// Whether to reject requests signed for another region. By default, true if `region` is set.
    pub strict_region: Option<bool>,
    /// Whether to accept AWS Signature Version 2, which boto3 and s3cmd use for presigned URLs.
    // Older releases reject unknown keys, so the default is not written.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub signature_v2: bool,
    /// Whether to serve MinIO's health checks, metrics paths and admin API under `/minio/` on the S3 port.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub minio_api: bool,
    /// Whether MinIO's metrics paths need no token. The metrics include the names of buckets.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub public_metrics: bool,
    /// While tasks wait longer than this for a processor, the busiest accounts are slowed down in favour of other active
    /// accounts. A higher value gives them more throughput; 0 never slows them down.
    #[serde(skip_serializing_if = "defaults::is_fairness_delay")]
    pub fairness_delay_micros: u64,
    /// Addresses or CIDR networks of the proxies whose `X-Forwarded-For` and `X-Forwarded-Proto` headers are believed.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "networks")]
    pub trusted_proxies: Vec<String>,
    /// Private addresses or networks in which nodes may contact OpenID Connect issuers and the webhooks of tenants, also over plain HTTP.
    #[serde(deserialize_with = "networks", skip_serializing_if = "Vec::is_empty")]
    pub outbound_allow: Vec<String>,
    /// PEM file of authorities to trust for those issuers and for all webhooks, in addition to the system's.
    pub outbound_ca_file: Option<PathBuf>,
    /// Whether new buckets have ACLs enabled. Otherwise their object ownership is `BucketOwnerEnforced`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub acls_in_new_buckets: bool,
    /// Whether buckets with ACLs disabled ignore `x-amz-acl: public-read` instead of refusing it. Nothing becomes public.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ignore_public_read: bool,
    /// Whether the key `/a/b` in a request means `a/b`, as in MinIO. Existing keys that start with a slash become unreachable.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub strip_leading_slashes: bool,
    /// Origins whose pages may use buckets that have no CORS rules, such as `https://*.example.com` or `*`. Grants no access.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cors_origins: Vec<String>,
    /// How long a node that cannot reach the root range keeps using cached keys and policies. 0 makes revocation strict.
    #[serde(
        skip_serializing_if = "defaults::is_identity_grace",
        deserialize_with = "units::seconds"
    )]
    pub identity_grace_seconds: u64,
    /// Length of a day in inventory schedules, and in lifecycle rules that are stored from now on. Shorten it only for tests. Object lock always uses real days.
    #[serde(skip_serializing_if = "defaults::is_one_day", deserialize_with = "units::seconds")]
    pub lifecycle_day_seconds: u64,
    /// How long a gateway collects the records of bucket access logs before it writes them, up to a day.
    #[serde(
        skip_serializing_if = "defaults::is_access_log_interval",
        deserialize_with = "units::seconds"
    )]
    pub access_log_interval_seconds: u64,
    /// For tests: overrides how long a write waits for a stalled disk.
    #[serde(skip)]
    #[doc(hidden)]
    pub stall_after_min: Option<std::time::Duration>,
    /// Domains for virtual-hosted-style requests (`BUCKET.DOMAIN`). Letter case, a scheme, a port and a leading `*.` are ignored.
    pub domains: Vec<String>,
    /// Domains for static websites (`BUCKET.DOMAIN`, or `DOMAIN` for the bucket of that name).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub website_domains: Vec<String>,
    /// PEM certificate chain. Enables HTTPS; reloaded when it changes, and on SIGHUP.
    pub tls_cert: Option<PathBuf>,
    /// PEM private key for `tls_cert`.
    pub tls_key: Option<PathBuf>,
    /// Memory budget for all request and response bodies. Defaults to 1/16 of the machine's or control group's memory,
    /// and at least 128 MiB.
    #[serde(deserialize_with = "units::optional_bytes")]
    pub memory_bytes: Option<u64>,
    /// [Sign-on](../use/sign-on.md) for the console and STS. Use the same settings on all nodes.
    #[serde(skip_serializing_if = "SignOnConfig::is_default")]
    pub sign_on: SignOnConfig,
}

/// The port for health checks and metrics.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AdminConfig {
    /// Address to listen on, as `HOST:PORT`.
    pub listen: String,
    /// Open the admin port and record metric history.
    pub serve: bool,
    /// Number of buckets, largest first, that have their own metrics. `/metrics` needs no key, so anyone who can reach
    /// the admin port learns their names.
    #[serde(skip_serializing_if = "defaults::is_bucket_metrics_max")]
    pub bucket_metrics_max: usize,
    /// The log of all requests and their callers.
    #[serde(default, skip_serializing_if = "AuditLogConfig::is_default")]
    pub audit_log: AuditLogConfig,
}

/// Metadata storage and cluster management.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetaSection {
    /// Internal addresses of the nodes, including this one, as `HOST` or `HOST:PORT`. The default port is 7400. Ranges
    /// such as `node{1...4}` are expanded. Nodes of any role form or join a cluster with these.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<String>,
    /// File that contains the secret that all nodes share, of at least 16 characters. Defaults to the variable
    /// `ASHLAR_CLUSTER_SECRET`, or the file that `ASHLAR_CLUSTER_SECRET_FILE` names.
    pub secret_file: Option<PathBuf>,
    /// Key-value store for the metadata: `fjall` or `sled`.
    pub engine: String,
    /// Maximum size of a write-ahead log file. The first files are smaller.
    #[serde(deserialize_with = "units::bytes")]
    pub wal_file_bytes: u64,
    /// Serve reads under a leader lease, without contacting a quorum. Safe only if clocks drift little and machines are
    /// never paused.
    pub lease_reads: bool,
    /// Take a snapshot of a range when its log exceeds both this size and the size of the range.
    /// After the first snapshot, the content of new inline objects does not count, up to four times this size.
    #[serde(deserialize_with = "units::bytes")]
    pub snapshot_log_bytes: u64,
    /// Free space on the disk of `dir` that is reserved for operations that free space. If that disk also holds shards,
    /// set `data.reserve_bytes` higher, or a full disk blocks all writes. The default is limited to a quarter of the disk.
    #[serde(deserialize_with = "units::bytes")]
    pub reserve_bytes: u64,
    /// Split a range that has more objects than this. 0 disables the limit.
    pub range_objects_max: u64,
    /// Split a range whose records, including inline objects, exceed this size. 0 disables the limit.
    #[serde(deserialize_with = "units::bytes")]
    pub range_bytes_max: u64,
    /// The size of the change feed events that one range keeps. Beyond it, the largest feeds lose their oldest events.
    #[serde(skip_serializing_if = "defaults::is_feed_bytes", deserialize_with = "units::bytes")]
    pub feed_bytes_max: u64,
    /// Split a range that sustains more writes per second than this. 0 disables the limit.
    pub range_commands_max: u64,
    /// Split a range that sustains more reads per second than this; listings count by their length. 0 disables the
    /// limit.
    pub range_reads_max: u64,
    /// How long a range must exceed its read or write limit before it is split.
    #[serde(deserialize_with = "units::seconds")]
    pub range_busy_after_seconds: u64,
    /// Merge a range that was created by a split once it has been empty, or small and idle, for this long. 0 disables merging.
    #[serde(deserialize_with = "units::seconds")]
    pub merge_empty_after_seconds: u64,
    /// Abort a multipart upload that has received no part for this long. 0 disables the timeout.
    #[serde(deserialize_with = "units::seconds")]
    pub abort_uploads_after_seconds: u64,
    /// Store content up to this size, from 512 bytes to 8 KiB, [in the metadata](../deploy/sizing.md#small-objects). The lowest
    /// value of all `meta` nodes applies, or 512 bytes while a metadata disk is filling up. Longer content moves to the data disks.
    #[serde(skip_serializing_if = "defaults::is_inline_up_to", deserialize_with = "units::bytes")]
    pub inline_up_to_bytes: u64,
    /// Mark a disk as suspect and move its data after it has failed reads or writes for this long.
    #[serde(deserialize_with = "units::seconds")]
    pub disk_suspect_after_seconds: u64,
    /// Declare a disk dead and rebuild its data after it has been offline for this long.
    #[serde(deserialize_with = "units::seconds")]
    pub disk_dead_after_seconds: u64,
    /// Target number of voting replicas per range, given enough `meta` nodes. Must be odd and at most 7. Lowering it
    /// removes no replicas. The default, 0, [follows the profile](../deploy/sizing.md#metadata-voters), or means 3 in a
    /// cluster from an earlier release.
    #[serde(skip_serializing_if = "defaults::is_replicas")]
    pub replicas: usize,
    /// Replace a node's metadata replicas after it has been unreachable for this long.
    #[serde(deserialize_with = "units::seconds")]
    pub node_lost_after_seconds: u64,
    /// Move a busy range off a node that has handled clearly more writes than another node for this long. 0 disables
    /// these moves.
    #[serde(deserialize_with = "units::seconds")]
    pub node_busy_after_seconds: u64,
    /// Keep the metadata on one more of this node's disks than the profile has parity shards, while the cluster has fewer than
    /// three `meta` nodes.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub mirror: bool,
    /// Continuously archive the metadata on the data disks, for `ashlar recover`. Use the same value on all nodes.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub archive: bool,
    /// An [external key](../deploy/external-key.md) that encrypts the master key, root key and TLS keys on this node's
    /// disks. It applies to nodes of any role.
    #[serde(skip_serializing_if = "MasterKeyConfig::is_unset")]
    pub master_key: MasterKeyConfig,
    /// By which versions it applies: this release's, but where a test lets a node stand for another one.
    #[serde(skip)]
    #[doc(hidden)]
    pub versions: Versions,
}

/// Data disks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DataSection {
    /// Data directories, one per disk. Ranges such as `/mnt/disk{1...4}` are expanded. `PATH` and `PATH/disk` name
    /// the same disk.
    pub disks: Vec<PathBuf>,
    /// Count directories on one device as separate disks. This overstates the fault tolerance, so use it only for demos
    /// and tests. `ASHLAR_ASSUME_SEPARATE_DEVICES=1` has the same effect.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub assume_separate_devices: bool,
    /// Size of a segment file for shards smaller than 64 KiB.
    #[serde(deserialize_with = "units::bytes")]
    pub small_segment_bytes: u64,
    /// Maximum size of a segment file for larger shards. The first files are smaller.
    #[serde(deserialize_with = "units::bytes")]
    pub large_segment_bytes: u64,
    /// Free space on each disk that is reserved for deletions and moves. Must be at least twice `small_segment_bytes`.
    /// The default is limited to 5/16 of the disk.
    #[serde(deserialize_with = "units::bytes")]
    pub reserve_bytes: u64,
    /// Bypass the page cache for large shards, if the file system supports it.
    pub direct_io: bool,
    /// Period within which the scrub verifies every block of a disk.
    #[serde(deserialize_with = "units::seconds")]
    pub scrub_cycle_seconds: u64,
    /// Rest between two scans of a range that may have content to re-encode; shorter after a failure. Other ranges are not scanned.
    #[serde(deserialize_with = "units::seconds")]
    pub recode_cycle_seconds: u64,
    /// Rate limit per disk for moves, repairs and recoding, unless no redundancy is left. 0 disables the limit.
    #[serde(deserialize_with = "units::bytes")]
    pub move_bytes_per_second: u64,
    /// Erasure coding profile for large objects, such as `4+2`. By default it follows the cluster size. Set the same
    /// value on all `meta` nodes.
    pub profile: Option<String>,
    /// Store objects and parts up to this size, from 64 KiB to 1 MiB, as full copies. A read then needs one disk, but the copies
    /// take [more space](../deploy/sizing.md#hard-disks). Use the same value on all nodes.
    #[serde(
        skip_serializing_if = "defaults::is_replicate_up_to",
        deserialize_with = "units::bytes"
    )]
    pub replicate_up_to_bytes: u64,
}

/// The periodic check for missing and orphaned shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditSection {
    /// Interval between audits.
    #[serde(deserialize_with = "units::seconds")]
    pub cycle_seconds: u64,
    /// End the write sessions of a gateway that has been unreachable for this long. Its unfinished writes then fail.
    #[serde(deserialize_with = "units::seconds")]
    pub session_silent_seconds: u64,
    /// Keep an orphaned extent for this long after an audit first finds it, or for 1/72 of that if a disk is 90% full.
    #[serde(
        skip_serializing_if = "defaults::is_orphan_grace",
        deserialize_with = "units::seconds"
    )]
    pub orphan_grace_seconds: u64,
    /// Delete no orphans, and report a problem, if they exceed both this number and a tenth of the referenced extents.
    #[serde(skip_serializing_if = "defaults::is_orphans_max")]
    pub orphans_max: u64,
}

impl AuditSection {
    pub(crate) fn orphan_policy(&self) -> OrphanPolicy {
        let mut policy = OrphanPolicy::default();
        policy.grace = std::time::Duration::from_secs(self.orphan_grace_seconds);
        policy.count_max = self.orphans_max;
        policy
    }
}

/// The initial members of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Founding {
    /// Cluster ID: 32 hexadecimal digits, unique to this cluster.
    pub cluster: String,
    /// All initial members.
    pub nodes: Vec<Founder>,
    /// Initial number of metadata ranges. Do not change it later: a node that has lost its metadata relies on it.
    #[serde(default = "defaults::ranges")]
    pub ranges: u64,
}

/// Ranges of data from the first minute: one group alone would be a ceiling.
pub const RANGES_DEFAULT: u64 = 8;
/// Ids above it are given by the log, to nodes that join.
const FOUNDER_ID_MAX: u64 = 4095;

/// An initial member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Founder {
    /// Unique node ID, from 1 to 4095.
    pub id: u64,
    /// Unique node name. Must match `name` in that node's configuration.
    pub name: String,
    /// Failure domain of the node.
    pub zone: String,
    /// Address of the node's internal port, as `HOST:PORT`.
    pub address: String,
    /// Roles of the node. Nodes with `meta` hold the initial metadata replicas.
    pub roles: Vec<Role>,
}

/// Joins an existing cluster on the first start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinConfig {
    /// Internal address of an existing member, as `HOST:PORT`.
    pub seed: String,
    /// File that contains a join token from `ashlar token`.
    pub token_file: PathBuf,
}

mod defaults {
    use ashlar_types::Role;

    pub(super) fn zone() -> String {
        "zone-1".to_owned()
    }

    pub(super) fn is_region(region: &str) -> bool {
        region == ashlar_s3::DEFAULT_REGION
    }

    pub(super) fn is_one_day(seconds: &u64) -> bool {
        *seconds == 86_400
    }

    pub(super) fn is_access_log_interval(seconds: &u64) -> bool {
        *seconds == super::S3Config::default().access_log_interval_seconds
    }

    pub(super) fn is_identity_grace(seconds: &u64) -> bool {
        *seconds == super::S3Config::default().identity_grace_seconds
    }

    pub(super) fn is_fairness_delay(micros: &u64) -> bool {
        *micros == super::S3Config::default().fairness_delay_micros
    }

    pub(super) fn is_bucket_metrics_max(count: &usize) -> bool {
        *count == super::AdminConfig::default().bucket_metrics_max
    }

    pub(super) fn is_feed_bytes(bytes: &u64) -> bool {
        *bytes == super::MetaSection::default().feed_bytes_max
    }

    pub(super) fn is_inline_up_to(bytes: &u64) -> bool {
        *bytes == super::MetaSection::default().inline_up_to_bytes
    }

    pub(super) fn is_replicate_up_to(bytes: &u64) -> bool {
        *bytes == super::DataSection::default().replicate_up_to_bytes
    }

    pub(super) fn is_orphan_grace(seconds: &u64) -> bool {
        *seconds == super::AuditSection::default().orphan_grace_seconds
    }

    pub(super) fn is_orphans_max(count: &u64) -> bool {
        *count == super::AuditSection::default().orphans_max
    }

    pub(super) fn is_replicas(count: &usize) -> bool {
        *count == 0
    }

    pub(super) fn ranges() -> u64 {
        super::RANGES_DEFAULT
    }

    pub(super) fn roles() -> Vec<Role> {
        vec![Role::Meta, Role::Data, Role::Gateway]
    }
}

impl Default for InternalConfig {
    fn default() -> Self {
        Self { listen: "127.0.0.1:7400".to_owned(), advertise: None, tls: true }
    }
}

impl Default for S3Config {
    fn default() -> Self {
        Self {
            listen: "127.0.0.1:9000".to_owned(),
            region: ashlar_s3::DEFAULT_REGION.to_owned(),
            strict_region: None,
            signature_v2: true,
            minio_api: true,
            public_metrics: false,
            fairness_delay_micros: 300,
            trusted_proxies: Vec::new(),
            outbound_allow: Vec::new(),
            outbound_ca_file: None,
            acls_in_new_buckets: false,
            ignore_public_read: false,
            strip_leading_slashes: false,
            cors_origins: Vec::new(),
            identity_grace_seconds: 300,
            lifecycle_day_seconds: 86_400,
            access_log_interval_seconds: 60,
            stall_after_min: None,
            domains: Vec::new(),
            website_domains: Vec::new(),
            tls_cert: None,
            tls_key: None,
            memory_bytes: None,
            sign_on: SignOnConfig::default(),
        }
    }
}

fn networks<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let list = Vec::<String>::deserialize(deserializer)?;
    match list.iter().find(|text| ashlar_s3::AccessRules::parse_proxy(text).is_none()) {
        None => Ok(list),
        Some(bad) => Err(serde::de::Error::custom(format!(
            "{bad:?} is not an IP address or a network such as 10.0.0.0/24"
        ))),
    }
}

impl S3Config {
    fn check_domains(&self) -> Result<()> {
        let is_allowed = |c| matches!(c, 'a'..='z' | '0'..='9' | '-' | '_');
        let is_label = |label: &str| !label.is_empty() && label.chars().all(is_allowed);
        let is_valid = |name: &str| name.is_empty() || name.split('.').all(is_label);
        let normal = |domain: &String| ashlar_s3::normalize_domain(domain);
        for (key, list) in [("domains", &self.domains), ("website_domains", &self.website_domains)]
        {
            if let Some(bad) = list.iter().find(|domain| !is_valid(&normal(domain))) {
                bail!(
                    "s3.{key} has {bad:?}: use one ASCII host name per entry, such as s3.example.com"
                );
            }
        }
        for domain in self.website_domains.iter().map(normal) {
            if self.domains.iter().any(|other| normal(other) == domain) {
                bail!(
                    "{domain} is in both s3.domains and s3.website_domains: give websites their own domain"
                );
            }
        }
        Ok(())
    }

    fn check_cors_origins(&self) -> Result<()> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+-._:[]*".contains(&byte);
        let is_part = |part: &str| !part.is_empty() && part.bytes().all(is_allowed);
        for origin in self.cors_origins.iter().filter(|origin| *origin != "*") {
            let (scheme, host) = origin.split_once("://").unwrap_or_default();
            if !is_part(scheme) || !is_part(host) || origin.matches('*').count() > 1 {
                bail!(
                    "s3.cors_origins has {origin:?}: write an origin such as https://app.example.com, with no path or final slash and at most one *"
                );
            }
        }
        Ok(())
    }

    pub(crate) fn access_rules(&self) -> ashlar_s3::AccessRules {
        let mut rules = ashlar_s3::AccessRules::default();
        let proxies = self.trusted_proxies.iter().map(String::as_str);
        rules.trusted_proxies = proxies.filter_map(ashlar_s3::AccessRules::parse_proxy).collect();
        rules.acls_in_new_buckets = self.acls_in_new_buckets;
        rules.ignore_public_read = self.ignore_public_read;
        rules.strip_leading_slashes = self.strip_leading_slashes;
        rules.cors_origins.clone_from(&self.cors_origins);
        rules
    }

    pub(crate) fn signature_rules(&self) -> ashlar_s3::SignatureRules {
        let mut rules = ashlar_s3::SignatureRules::default();
        rules.version_2 = self.signature_v2;
        rules.strict_region = self.strict_region;
        rules
    }

    /// Enforces even the default region if the operator wrote it in the file `path`, whose content is `text`.
    fn enforce_written_region(&mut self, disk: &dyn Disk, path: &Path, text: &str) {
        let table = text.parse::<toml::Table>().unwrap_or_default();
        let is_written = table.get("s3").is_some_and(|s3| s3.get("region").is_some());
        // The demo of release 0.1.0 wrote every default to its files.
        if is_written && defaults::is_region(&self.region) && !is_of_demo(disk, path) {
            self.strict_region.get_or_insert(true);
        }
    }
}

impl Default for AdminConfig {
    fn default() -> Self {
        Self {
            audit_log: AuditLogConfig::default(),
            listen: "127.0.0.1:7401".to_owned(),
            serve: true,
            bucket_metrics_max: 0,
        }
    }
}

impl Default for MetaSection {
    fn default() -> Self {
        Self {
            peers: Vec::new(),
            secret_file: None,
            master_key: MasterKeyConfig::default(),
            engine: "fjall".to_owned(),
            wal_file_bytes: 128 << 20,
            lease_reads: false,
            // as in `MetaConfig`, which says why
            snapshot_log_bytes: 64 << 20,
            reserve_bytes: 1 << 30,
            // about 256 MiB of records: what a replica that was away is sent in some seconds
            range_objects_max: 500_000,
            range_bytes_max: 256 << 20,
            feed_bytes_max: 128 << 20,
            // what S3 itself promises for one part of an index
            range_commands_max: 3_500,
            // the same part of what one leader was measured to do: two fifths
            range_reads_max: 25_000,
            range_busy_after_seconds: 60,
            merge_empty_after_seconds: 3600,
            // as long as the result of a completed one is kept
            abort_uploads_after_seconds: 7 * 24 * 3600,
            inline_up_to_bytes: INLINE_BYTES_MAX as u64,
            disk_suspect_after_seconds: 60,
            disk_dead_after_seconds: 30 * 60,
            replicas: 0,
            mirror: true,
            archive: true,
            // longer than a restart of a machine takes; until then a range of three survives no further loss
            node_lost_after_seconds: 5 * 60,
            // most of what comes and goes is shorter, and a working day longer
            node_busy_after_seconds: 4 * 3600,
            versions: versions_of_this_program(),
        }
    }
}

/// A program that is built to stand for the next release knows one version more of each, with nothing new in them: so a
/// cluster can be upgraded while there is no later release.
fn versions_of_this_program() -> Versions {
    let more = u32::from(cfg!(feature = "next-release"));
    let Versions { known, first_of_ranges } = Versions::default();
    let known = ApplyVersions { root: known.root + more, ranges: known.ranges + more };
    Versions { known, first_of_ranges }
}

impl Default for AuditSection {
    fn default() -> Self {
        let orphans = OrphanPolicy::default();
        Self {
            cycle_seconds: 24 * 3600,
            session_silent_seconds: 3600,
            orphan_grace_seconds: orphans.grace.as_secs(),
            orphans_max: orphans.count_max,
        }
    }
}

impl Default for DataSection {
    fn default() -> Self {
        Self {
            disks: Vec::new(),
            assume_separate_devices: false,
            small_segment_bytes: 64 << 20,
            large_segment_bytes: 1 << 30,
            // twice that of the metadata, which may lie on the same disk, and grows when this one takes no shards any more
            reserve_bytes: 2 << 30,
            direct_io: true,
            scrub_cycle_seconds: 14 * 24 * 3600,
            recode_cycle_seconds: 600,
            replicate_up_to_bytes: SMALL_EXTENT_BYTES_MAX,
            move_bytes_per_second: 128 << 20,
            profile: None,
        }
    }
}

impl NodeConfig {
    /// Reads and checks a file.
    pub fn load(disk: &Arc<dyn Disk>, path: &Path) -> Result<Self> {
        let bytes = disk
            .read(path)
            .with_context(|| format!("cannot read the configuration {}", path.display()))?;
        let text = String::from_utf8(bytes).with_context(|| {
            format!("{} is not UTF-8: save it with that encoding", path.display())
        })?;
        let mut config: Self =
            toml::from_str(&text).with_context(|| format!("in {}", path.display()))?;
        config.s3.enforce_written_region(disk.as_ref(), path, &text);
        // A demo's files lack the key, so that older releases can read them.
        config.data.assume_separate_devices |= is_of_demo(&**disk, path);
        config.expand_paths(&**disk).with_context(|| format!("in {}", path.display()))?;
        config.check().with_context(|| format!("in {}", path.display()))?;
        Ok(config)
    }

    fn expand_paths(&mut self, disk: &dyn Disk) -> Result<()> {
        let disks = paths::expand_all(disk, &self.data.disks).context("data.disks")?;
        self.data.disks =
            layout::resolve_all(disk, &disks, Path::to_owned).context("data.disks")?;
        for (key, path) in [
            ("dir", Some(&mut self.dir)),
            ("admin.audit_log.file", self.admin.audit_log.file.as_mut()),
            ("meta.secret_file", self.meta.secret_file.as_mut()),
            ("meta.master_key.file", self.meta.master_key.file.as_mut()),
            ("meta.master_key.previous_file", self.meta.master_key.previous_file.as_mut()),
            ("meta.master_key.vault_token_file", self.meta.master_key.vault_token_file.as_mut()),
            ("meta.master_key.vault_ca_file", self.meta.master_key.vault_ca_file.as_mut()),
            ("s3.tls_cert", self.s3.tls_cert.as_mut()),
            ("s3.tls_key", self.s3.tls_key.as_mut()),
            ("s3.outbound_ca_file", self.s3.outbound_ca_file.as_mut()),
            ("join.token_file", self.join.as_mut().map(|join| &mut join.token_file)),
        ] {
            if let Some(path) = path {
                *path = paths::expand_one(disk, path).context(key)?;
            }
        }
        Ok(())
    }

    /// Not part of [`NodeConfig::check`]: an existing node with a bad region must still start.
    pub(crate) fn check_region(&self) -> Result<()> {
        if !fits_credential_scope(&self.s3.region) {
            bail!(
                "s3.region is {:?}: use 1 to 128 printable ASCII characters without spaces, '/' or ',', or remove the setting",
                self.s3.region
            );
        }
        Ok(())
    }

    /// The configuration of `ashlar server DIRS`. Unlike [`Self::on_disks`], it finds existing disks under either
    /// spelling, `PATH` or `PATH/disk`. Fails if a disk is listed twice.
    pub fn on_directories(disk: &dyn Disk, dirs: &[PathBuf]) -> Result<Self> {
        let first = dirs.first().context("specify at least one data directory")?;
        let mut config = Self::on_disks(&layout::node_parent(disk, first), &[]);
        config.data.disks = layout::resolve_all(disk, dirs, |path| path.join("disk"))?;
        Ok(config)
    }

    /// A node alone on these disks: its own files go beside the first one's shards.
    pub fn on_disks(first: &Path, disks: &[PathBuf]) -> Self {
        Self {
            dir: first.join("node"),
            name: first.file_name().map(|name| name.to_string_lossy().into_owned()),
            zone: defaults::zone(),
            roles: defaults::roles(),
            internal: InternalConfig::default(),
            s3: S3Config::default(),
            admin: AdminConfig::default(),
            meta: MetaSection::default(),
            data: DataSection {
                disks: disks.iter().map(|disk| disk.join("disk")).collect(),
                ..DataSection::default()
            },
            audit: AuditSection::default(),
            founding: None,
            join: None,
        }
    }

    /// That of the node whose configuration file, or first directory, `place` is.
    pub fn at(host: &Host, place: &Path) -> Result<Self> {
        let places = paths::expand(&*host.disk, place)?;
        let place = places.first().map_or(place, PathBuf::as_path);
        let is_disk = |place: &PathBuf| {
            place.is_dir() || (!place.exists() && layout::mount_point(place).is_dir())
        };
        match places.iter().any(is_disk) {
            true => Self::on_directories(&*host.disk, &places),
            false => Self::load(&host.disk, place),
        }
    }

    /// The metadata directory.
    pub fn meta_dir(&self) -> PathBuf {
        self.dir.join("meta")
    }

    /// The address at which other nodes reach this one.
    pub fn address(&self) -> String {
        self.internal.advertise.clone().unwrap_or_else(|| self.internal.listen.clone())
    }

    /// What cannot work is said before anything is touched.
    pub fn check(&self) -> Result<()> {
        if self.roles.is_empty() {
            bail!("roles is empty: give the node at least one of meta, data, gateway");
        }
        if self.has(Role::Data) && self.data.disks.is_empty() {
            bail!("data.disks is empty: give a node with the role data at least one directory");
        }
        let reserve_bytes_min = self.data.small_segment_bytes.saturating_mul(2);
        if self.has(Role::Data) && self.data.reserve_bytes < reserve_bytes_min {
            bail!(
                "data.reserve_bytes is {}: compacting a full disk needs twice data.small_segment_bytes; set it to at least {reserve_bytes_min}",
                self.data.reserve_bytes
            );
        }
        let limit = self.data.replicate_up_to_bytes;
        if !(SMALL_EXTENT_BYTES_MAX..=1 << 20).contains(&limit) {
            bail!("data.replicate_up_to_bytes is {limit}: use a size from 64 KiB to 1 MiB");
        }
        let limit = self.meta.inline_up_to_bytes;
        if !(INLINE_BYTES_MIN as u64..=INLINE_BYTES_MAX as u64).contains(&limit) {
            bail!("meta.inline_up_to_bytes is {limit}: use a size from 512 bytes to 8 KiB");
        }
        if self.founding.is_some() && self.join.is_some() {
            bail!("[founding] and [join] cannot be combined: remove one of them");
        }
        if !self.internal.tls && !is_loopback(&self.internal.listen) {
            bail!(
                "internal.tls is false, but {} is not a loopback address: enable TLS or listen on loopback",
                self.internal.listen
            );
        }
        self.founding.as_ref().map_or(Ok(()), Founding::check)?;
        if !self.meta.peer_addresses()?.is_empty()
            && (self.founding.is_some() || self.join.is_some() || !self.internal.tls)
        {
            bail!(
                "peers cannot be combined with [founding], a join token or internal.tls = false: remove one of them"
            );
        }
        self.check_waits()?;
        if self.meta.range_busy_after_seconds == 0 {
            bail!(
                "meta.range_busy_after_seconds is 0: use at least 1; to disable splitting by load, set meta.range_commands_max and meta.range_reads_max to 0"
            );
        }
        if self.meta.replicas != 0 && self.meta.replicas.is_multiple_of(2) {
            bail!(
                "meta.replicas is {}: use an odd number, because an even one adds no fault tolerance",
                self.meta.replicas
            );
        }
        if self.meta.replicas > VOTERS_MAX {
            bail!("meta.replicas is {}: the maximum is {VOTERS_MAX}", self.meta.replicas);
        }
        self.s3.check_domains()?;
        self.s3.check_cors_origins()?;
        if self.s3.tls_cert.is_some() != self.s3.tls_key.is_some() {
            bail!("only one of s3.tls_cert and s3.tls_key is set: set both or neither");
        }
        self.profile()?;
        Ok(())
    }

    /// Elsewhere 0 stands for never. Here all nodes would be lost at all times, or one audit would follow the other.
    fn check_waits(&self) -> Result<()> {
        let waits = [
            ("meta.disk_suspect_after_seconds", self.meta.disk_suspect_after_seconds),
            ("meta.disk_dead_after_seconds", self.meta.disk_dead_after_seconds),
            ("meta.node_lost_after_seconds", self.meta.node_lost_after_seconds),
            ("s3.lifecycle_day_seconds", self.s3.lifecycle_day_seconds),
            ("s3.access_log_interval_seconds", self.s3.access_log_interval_seconds),
            ("audit.cycle_seconds", self.audit.cycle_seconds),
            ("audit.session_silent_seconds", self.audit.session_silent_seconds),
        ];
        if let Some((name, _)) = waits.iter().find(|(_, seconds)| *seconds == 0) {
            bail!("{name} is 0: use at least 1; this setting cannot be disabled");
        }
        Ok(())
    }

    /// A disk of shards that has the metadata, too, and that they may fill until it counts as short of room for that.
    pub(crate) fn overfilled_disk(&self, files: &dyn Disk) -> Option<&Path> {
        let is_both = self.has(Role::Meta) && self.has(Role::Data);
        if !is_both || self.data.reserve_bytes > self.meta.reserve_bytes {
            return None;
        }
        // that of the metadata may be mounted apart; before the first start there is none
        let own = files.file_system(&self.meta_dir()).or_else(|| files.file_system(&self.dir))?;
        let mut disks = self.data.disks.iter().map(PathBuf::as_path);
        disks.find(|disk| files.file_system(disk) == Some(own))
    }

    /// Two disks of shards that lie on one file system: they count as two, and are lost together (D6). Of a cluster that was founded
    /// on one machine, to try it, nobody expects anything else.
    pub(crate) fn shared_disks(&self, files: &dyn Disk) -> Option<[&Path; 2]> {
        let is_tried = self.founding.as_ref().is_some_and(|list| list.nodes.len() > 1)
            && is_loopback(&self.internal.listen);
        if is_tried || self.data.assume_separate_devices || !self.has(Role::Data) {
            return None;
        }
        let mut seen = BTreeMap::new();
        self.data.disks.iter().find_map(|disk| {
            let other = seen.insert(files.file_system(disk)?, disk.as_path())?;
            Some([other, disk.as_path()])
        })
    }

    /// Whether it has a role.
    pub fn has(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }

    /// The display name.
    pub fn name(&self) -> String {
        let last = || {
            self.dir
                .file_name()
                .map_or_else(|| "node".to_owned(), |name| name.to_string_lossy().into_owned())
        };
        self.name.clone().unwrap_or_else(last)
    }

    /// The profile that was asked for.
    pub fn profile(&self) -> Result<Option<Profile>> {
        self.data.profile.as_deref().map(str::parse).transpose().map_err(anyhow::Error::new)
    }
}

impl Founding {
    /// What no cluster begins with is said before a part of one is founded.
    fn check(&self) -> Result<()> {
        if self.cluster.parse::<ClusterId>().is_err() {
            bail!("founding.cluster is '{}': use 32 hexadecimal digits", self.cluster);
        }
        if self.ranges == 0 {
            bail!("founding.ranges is 0: use at least 1");
        }
        if !self.nodes.iter().any(|node| node.roles.contains(&Role::Meta)) {
            bail!("founding.nodes has no metadata node: give at least one node the role meta");
        }
        let (mut ids, mut names) = (BTreeSet::new(), BTreeSet::new());
        for node in &self.nodes {
            match node.id {
                // in answers it says that no leader is known
                0 => bail!("founding.nodes has the id 0, which is reserved: count from 1"),
                id if id > FOUNDER_ID_MAX => bail!(
                    "founding.nodes has the id {id}, but ids from {} are reserved for nodes that join: count from 1",
                    FOUNDER_ID_MAX + 1
                ),
                id if !ids.insert(id) => {
                    bail!("founding.nodes has the id {id} twice: ids must be unique");
                }
                _ => {}
            }
            if !names.insert(&node.name) {
                bail!("founding.nodes has the name '{}' twice: names must be unique", node.name);
            }
        }
        Ok(())
    }
}

impl Founder {
    /// Its id.
    pub fn id(&self) -> NodeId {
        NodeId(self.id)
    }
}

fn is_of_demo(disk: &dyn Disk, config_file: &Path) -> bool {
    disk.exists(&config_file.with_file_name("../demo.json"))
}

pub(crate) fn is_loopback(address: &str) -> bool {
    address.starts_with("127.") || address.starts_with("[::1]") || address.starts_with("localhost:")
}

/// Whether `text` can be one field of the `Credential` of an S3 signature.
pub(crate) fn fits_credential_scope(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"/,".contains(&byte);
    (1..=128).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::RealDisk;

    fn parse(text: &str) -> Result<NodeConfig> {
        let config: NodeConfig = toml::from_str(text)?;
        config.check()?;
        Ok(config)
    }

    #[test]
    fn a_short_file_suffices() {
        let config = parse("dir = '/d/one'\n[data]\ndisks = ['/d/disk-1']\n").expect("is complete");
        assert_eq!((config.name().as_str(), config.internal.tls), ("one", true));
    }

    #[test]
    fn signature_rules_follow_what_the_operator_wrote() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::new(RealDisk) as Arc<dyn Disk>);
        disk.create_dir_all(&dir.path().join("node-1")).unwrap();
        let rules = |s3: &str| {
            let path = dir.path().join("node-1/node.toml");
            let text = format!("dir = 'd'\nroles = ['gateway']\n[s3]\n{s3}");
            disk.replace(&path, text.as_bytes()).unwrap();
            let rules = NodeConfig::load(&disk, &path).unwrap().s3.signature_rules();
            (rules.strict_region, rules.version_2)
        };
        let generated = toml::to_string(&S3Config::default()).unwrap();
        assert_eq!(rules(&generated), (None, true));
        assert_eq!(rules("signature_v2 = false"), (None, false));
        assert_eq!(rules("region = 'us-east-1'"), (Some(true), true));
        assert_eq!(rules("region = 'us-east-1'\nstrict_region = false"), (Some(false), true));
        disk.replace(&dir.path().join("demo.json"), b"{}").unwrap();
        assert_eq!(rules("region = 'us-east-1'"), (None, true));
    }

    #[test]
    fn no_file_says_which_versions_its_node_knows() {
        let config = parse("dir = '/d/one'\n[meta]\nreplicas = 3\n[data]\ndisks = ['/d/disk-1']\n");
        let config = config.expect("is complete");
        assert_eq!(config.meta.versions, versions_of_this_program());
        assert!(!toml::to_string(&config).expect("can be written").contains("versions"));
    }

    #[test]
    fn what_cannot_work_is_said() {
        let message = |text| parse(text).expect_err("is refused").to_string();
        assert!(message("dir = 'd'\n").contains("data.disks is empty"));
        assert!(
            message(
                "dir = 'd'\nroles = ['gateway']\n[internal]\nlisten = '0.0.0.0:7400'\ntls = false\n"
            )
            .contains("loopback")
        );
        assert!(
            message("dir = 'd'\nroles = ['gateway']\n[data]\nprofile = '0+2'\n")
                .contains("not a profile")
        );
        assert!(message("dir = 'd'\nroles = ['gateway']\nsise = 3\n").contains("sise"));
    }

    #[test]
    fn the_inline_limit_is_bounded() {
        let is_valid = |bytes: u64| {
            parse(&format!("dir = 'd'\ndata.disks = ['a']\nmeta.inline_up_to_bytes = {bytes}\n"))
                .is_ok()
        };
        assert_eq!([511, 512, 8192, 8193].map(is_valid), [false, true, true, false]);
    }

    #[test]
    fn the_replication_limit_is_bounded() {
        let is_valid = |size: &str| {
            parse(&format!("dir = 'd'\n[data]\ndisks = ['a']\nreplicate_up_to_bytes = '{size}'\n"))
                .is_ok()
        };
        assert_eq!(["63KiB", "64KiB", "1MiB", "1025KiB"].map(is_valid), [false, true, true, false]);
    }

    #[test]
    fn l1_a_reserve_in_which_a_full_disk_cannot_be_compacted_is_refused() {
        let with = |reserve_bytes: u64| {
            let sizes = format!("reserve_bytes = {reserve_bytes}\nsmall_segment_bytes = 1000000\n");
            parse(&format!("dir = 'd'\n[data]\ndisks = ['a']\n{sizes}"))
        };
        let refused = with(1_999_999).expect_err("is refused").to_string();
        assert!(refused.starts_with("data.reserve_bytes is 1999999"), "{refused}");
        assert!(refused.ends_with(" 2000000"), "{refused}");
        with(2_000_000).expect("is enough");
    }

    #[test]
    fn l1_a_disk_is_named_that_shards_may_fill_until_it_has_no_room_for_metadata() {
        let dir = tempfile::tempdir().expect("makes");
        let own = dir.path().to_str().expect("is text");
        let is_named = |disk: &str, reserve_bytes: u64| {
            let data = format!("[data]\ndisks = ['{disk}']\nreserve_bytes = {reserve_bytes}\n");
            let config = parse(&format!("dir = '{own}'\n{data}")).expect("is complete");
            config.overfilled_disk(&RealDisk) == Some(Path::new(disk))
        };
        let meta = MetaSection::default().reserve_bytes;
        assert!(is_named(own, meta));
        assert!(!is_named(own, meta + 1));
        assert!(!is_named("/proc", meta), "it is another file system");
        std::os::unix::fs::symlink("/proc", dir.path().join("meta")).expect("is moved there");
        assert!(!is_named(own, meta) && is_named("/proc", meta), "it counts where the metadata is");
    }

    #[test]
    fn d6_two_disks_on_one_file_system_are_named_but_not_where_a_cluster_is_tried_on_one_machine() {
        let dir = tempfile::tempdir().expect("makes");
        let (inner, outer) = (dir.path(), dir.path().parent().expect("it lies somewhere"));
        let mut config = NodeConfig::on_disks(inner, &[]);
        config.data.disks = vec![outer.to_owned(), "/proc".into()];
        assert_eq!(config.shared_disks(&RealDisk), None);
        config.data.disks.push(inner.to_owned());
        assert_eq!(config.shared_disks(&RealDisk), Some([outer, inner]));
        let founders = [(1, "a", "meta"), (2, "b", "data")];
        config.founding = founded_by(CLUSTER, &founders).expect("is complete").founding;
        assert_eq!(config.shared_disks(&RealDisk), None);
        config.internal.listen = "10.0.0.1:7400".to_owned();
        assert_eq!(config.shared_disks(&RealDisk), Some([outer, inner]));
    }

    const CLUSTER: &str = "5a1e0c7b92d84f36a0b1c2d3e4f50617";

    /// A cluster of these founders: the id, name and role of each.
    fn founded_by(cluster: &str, founders: &[(u64, &str, &str)]) -> Result<NodeConfig> {
        let founder = |(id, name, role): &(u64, &str, &str)| {
            let names = format!("id = {id}, name = '{name}', zone = 'z', address = '{name}:1'");
            format!("{{ {names}, roles = ['{role}'] }}")
        };
        let nodes = founders.iter().map(founder).collect::<Vec<_>>().join(", ");
        let founding = format!("[founding]\ncluster = '{cluster}'\nnodes = [{nodes}]\n");
        parse(&format!("dir = 'd'\nroles = ['gateway']\n{founding}"))
    }

    /// Whoever is asked for a leader that is not known answers 0.
    #[test]
    fn a_founder_with_the_id_of_no_node_is_refused() {
        let with = |id| founded_by(CLUSTER, &[(id, "a", "meta")]);
        assert!(with(0).expect_err("is refused").to_string().contains("count from 1"));
        with(1).expect("is complete");
    }

    /// Two machines would be one node, or nobody would ever found the cluster.
    #[test]
    fn r10_a_list_of_founders_with_which_no_cluster_begins_is_refused() {
        let (one, two) = ((1, "a", "meta"), (2, "b", "data"));
        founded_by(CLUSTER, &[one, two]).expect("is complete");
        founded_by(&CLUSTER.to_uppercase(), &[one]).expect("the same digits");
        for (cluster, founders, why) in [
            ("letters", [one, two], "32 hexadecimal digits"),
            (CLUSTER, [one, (1, "b", "data")], "the id 1 twice"),
            (CLUSTER, [one, (2, "a", "data")], "the name 'a' twice"),
            (CLUSTER, [one, (4096, "b", "data")], "for nodes that join"),
            (CLUSTER, [two, (3, "c", "data")], "no metadata node"),
        ] {
            let refused = founded_by(cluster, &founders).expect_err(why).to_string();
            assert!(refused.contains(why), "{refused}");
        }
    }

    /// L1: the root lets no range have more, so that one that was to have nine stayed at three.
    #[test]
    fn l1_more_voters_than_a_range_can_have_are_refused() {
        let with = |replicas: usize| {
            parse(&format!("dir = 'd'\nroles = ['gateway']\n[meta]\nreplicas = {replicas}\n"))
        };
        with(VOTERS_MAX).expect("as many as there may be");
        let refused = with(VOTERS_MAX + 2).expect_err("is refused").to_string();
        assert!(refused.starts_with("meta.replicas is 9: the maximum is 7"), "{refused}");
    }

    #[test]
    fn l1_a_wait_of_no_time_is_refused_where_it_does_not_mean_never() {
        let with = |settings: &str| parse(&format!("dir = 'd'\nroles = ['gateway']\n{settings}\n"));
        with("[meta]\nmerge_empty_after_seconds = 0").expect("no range ends");
        for (section, name) in [
            ("meta", "disk_suspect_after_seconds"),
            ("meta", "disk_dead_after_seconds"),
            ("meta", "node_lost_after_seconds"),
            ("audit", "cycle_seconds"),
            ("audit", "session_silent_seconds"),
        ] {
            let refused = with(&format!("[{section}]\n{name} = 0")).expect_err(name).to_string();
            assert!(refused.starts_with(&format!("{section}.{name} is 0")), "{refused}");
        }
    }
}
