//! `ashlar bucket`, with its commands `ls` and `quota`.

mod compression;
mod differences;
mod feed;
mod history;
mod key_list;
mod log;
mod profile;
mod purge;
mod restore;
mod restore_report;
mod snapshot;
mod transform;

use crate::cli::devices::{self, DeviceArgs};
use crate::cli::output::format::{as_json, bytes, table};
use crate::cli::target::{AskArgs, member};
use anyhow::{Context, Result, bail};
use ashlar::bucket_usage::SetQuota;
use ashlar::operator::Member;
use ashlar_api::buckets::BucketDetails;
use ashlar_host::Host;
use ashlar_types::BucketName;
use bytesize::ByteSize;
use clap::{Args, Subcommand};

#[derive(Debug, Args)]
pub(crate) struct BucketArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    verb: BucketVerb,
}

#[derive(Debug, Subcommand)]
enum BucketVerb {
    /// List the buckets with their usage, versioning state, quota, profile and the space saved by compression.
    Ls,
    /// Limit the size of a bucket. Existing objects are kept.
    Quota {
        /// Bucket name, or s3://NAME.
        bucket: String,
        /// A size such as 10GiB or 500MB, or `none` to remove the quota. K, M, G, T and P alone are powers of 1024.
        size: String,
    },
    /// Show or change the erasure-coding profile and device class of a bucket.
    ///
    /// New objects use a new profile immediately. Existing objects are re-encoded in the background.
    Profile {
        /// Bucket name, or s3://NAME.
        bucket: String,
        /// Data and parity shard counts such as 8+3, or `default`. Omit to show the current profile.
        profile: Option<String>,
        #[command(flatten)]
        devices: DeviceArgs,
        /// Only report the effect.
        #[arg(long, requires = "profile")]
        dry_run: bool,
        /// Allow a profile that tolerates fewer failures.
        #[arg(long, requires = "profile")]
        accept: bool,
        /// Show progress until the whole bucket is re-encoded.
        #[arg(long, conflicts_with = "dry_run")]
        wait: bool,
    },
    /// Show or change the compression of a bucket, or the cluster's default.
    ///
    /// Clients see no difference. Existing objects are converted in the background.
    Compression(compression::CompressionArgs),
    /// Show, enable or disable the change feed of a bucket, which `ashlar watch` reads.
    Feed(feed::FeedArgs),
    /// Show or set how long a bucket keeps overwritten and deleted objects.
    ///
    /// S3 clients see no difference. The history counts towards quotas.
    History(history::HistoryArgs),
    /// Show what changed in a bucket, when and by whom, oldest first. With --json, print one object per line.
    ///
    /// To undo a change, pass the time in its BEFORE column to `bucket restore --at`.
    Log(log::LogArgs),
    /// Take, list, compare, remove and schedule snapshots of a bucket.
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotVerb),
    /// Return a bucket, or some of its keys, to a snapshot or a past time.
    ///
    /// The restore continues after Ctrl-C. It takes a snapshot first, so it can be undone.
    Restore(restore::RestoreArgs),
    /// List, set or remove the transforms of a bucket, which `GET ?transform=NAME` applies.
    Transform(transform::TransformArgs),
}

pub(crate) async fn run(host: Host, args: BucketArgs) -> Result<()> {
    let member = member(&host, &args.ask)?;
    match args.verb {
        BucketVerb::Ls => list(&member, args.ask.json).await,
        BucketVerb::Quota { bucket, size } => quota(&member, &bucket, &size, args.ask.json).await,
        BucketVerb::Feed(options) => feed::run(&member.api(), options, args.ask.json).await,
        BucketVerb::History(options) => {
            history::run(&host, &member.api(), options, args.ask.json).await
        }
        BucketVerb::Log(options) => log::run(&host, &member.api(), options, args.ask.json).await,
        BucketVerb::Transform(options) => {
            transform::run(&member.api(), options, args.ask.json).await
        }
        BucketVerb::Snapshot(verb) => {
            snapshot::run(&host, &member.api(), verb, args.ask.json).await
        }
        BucketVerb::Restore(options) => {
            Box::pin(restore::run(&host, &member.api(), options, args.ask.json)).await
        }
        BucketVerb::Compression(options) => {
            compression::run(&host, &member, options, args.ask.json).await
        }
        BucketVerb::Profile { bucket, profile, devices, dry_run, accept, wait } => {
            let how = profile::How { dry_run, accept, wait, json: args.ask.json };
            match profile.as_deref().and_then(|profile| devices.rule(profile, accept, dry_run)) {
                Some(rule) => profile::set_rule(&host, &member, &bucket, rule, how).await,
                None => profile::run(&host, &member, &bucket, profile.as_deref(), how).await,
            }
        }
    }
}

async fn list(member: &Member, json: bool) -> Result<()> {
    print!("{}", buckets(&member.list_bucket_details().await?, json)?);
    Ok(())
}

/// Sets a quota, and says what the bucket has by then.
async fn quota(member: &Member, bucket: &str, size: &str, json: bool) -> Result<()> {
    let bucket = BucketName::parse(bucket)?;
    member.set_quota(&SetQuota { bucket: bucket.clone(), limit: size_named(size)? }).await?;
    let mut report = member.list_bucket_details().await?;
    report.retain(|usage| usage.info.name == bucket.as_str());
    print!("{}", buckets(&report, json)?);
    Ok(())
}

fn buckets(lines: &[BucketDetails], json: bool) -> Result<String> {
    if json {
        return as_json(&lines);
    }
    let mut heads = vec!["BUCKET", "OBJECTS", "BYTES", "UPLOADING", "VERSIONS", "QUOTA", "PROFILE"];
    let has_history = lines.iter().any(|line| line.history_versions > 0);
    if has_history {
        heads.extend(["HISTORY VERSIONS", "HISTORY BYTES"]);
    }
    let has_compression = lines.iter().any(|line| line.is_compressed || line.saved_bytes > 0);
    if has_compression {
        heads.extend(["COMPRESSION", "SAVED"]);
    }
    let rows = lines.iter().map(|line| {
        let info = &line.info;
        let mut row = vec![
            info.name.clone(),
            info.objects.saturating_sub(line.history_versions).to_string(),
            bytes(info.bytes.saturating_sub(line.history_bytes)),
            bytes(info.uploading_bytes),
            info.versions.clone(),
            info.quota_bytes.map_or_else(|| "-".to_owned(), bytes),
            devices::placement(info.profile.as_deref(), &line.devices),
        ];
        if has_history {
            row.extend([line.history_versions.to_string(), bytes(line.history_bytes)]);
        }
        if has_compression {
            let setting = if line.is_compressed { "zstd" } else { "off" };
            row.extend([setting.to_owned(), bytes(line.saved_bytes)]);
        }
        row
    });
    Ok(table(&heads, rows))
}

/// Parses `10GiB`, `500 MB`, `1.5T`, a number of bytes, or `none`.
pub(super) fn size_named(text: &str) -> Result<Option<u64>> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(None);
    }
    let unit_at = text.find(|letter: char| letter.is_ascii_alphabetic()).unwrap_or(text.len());
    let (number, unit) = (text[..unit_at].trim(), text[unit_at..].trim());
    // unlike `bytesize`, we allow a plus sign and read `10G` as 10 GiB
    let number = number.strip_prefix('+').unwrap_or(number).replace(".+", ".0");
    let binary = if unit.len() == 1 && !unit.eq_ignore_ascii_case("b") { "iB" } else { "" };
    let is_number = number.split('.').all(|part| part.starts_with(|c: char| c.is_ascii_digit()));
    let size = format!("{number}{unit}{binary}").parse().ok().filter(|_| is_number);
    let ByteSize(size) = size.with_context(|| {
        format!("invalid size '{text}'; use a value such as 10GiB, 500MB or none")
    })?;
    // `bytesize` saturates on overflow
    if size == u64::MAX && number.parse() != Ok(u64::MAX) {
        bail!("size '{text}' is too large; it must be below 16 EiB");
    }
    Ok(Some(size))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar::bucket_usage::{BucketUsage, BucketsReport};
    use ashlar::operator::views;
    use ashlar_types::{BucketShare, Profile, Versioning};

    #[test]
    fn sizes_are_said_as_people_say_them() {
        let said = |text| size_named(text).ok();
        assert_eq!(said("10GiB"), Some(Some(10 << 30)));
        assert_eq!(said("1.5 TiB"), Some(Some(3 << 39)));
        assert_eq!(said("500mb"), Some(Some(500_000_000)));
        for text in
            ["10G", "10g", " 10 G", "+10G", "010.0gib", "10\u{a0}G", "10240M", "10737418240b"]
        {
            assert_eq!(said(text), Some(Some(10 << 30)), "{text}");
        }
        assert_eq!(said("9007199254740993B"), Some(Some((1 << 53) + 1)), "no rounding");
        assert_eq!(said("18446744073709551615"), Some(Some(u64::MAX)));
        assert_eq!(said("1.5"), Some(Some(1)));
        assert_eq!(said("0"), Some(Some(0)));
        assert_eq!(said("none"), Some(None));
        for wrong in ["", "GiB", "-1", "+ 1", "1.2.3K", "10 apples", "99999999999P", "1."] {
            assert_eq!(said(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_bucket_is_shown_with_what_it_has_and_may_have() {
        let held = BucketShare { objects: 3, bytes: 2048, uploading: 10, slice: Some(4096) };
        let name = BucketName::parse("photos").expect("a name");
        let with = BucketUsage { name, versioning: Versioning::On, held, limit: Some(1 << 30) };
        let name = BucketName::parse("tapes").expect("a name");
        let without = BucketUsage { name: name.clone(), limit: None, ..with };
        let profiles = [(name, Profile { data: 8, parity: 3 })].into();
        let report = views::buckets(&BucketsReport { buckets: vec![with, without], profiles });
        let mut report: Vec<_> = report.into_iter().map(BucketDetails::from).collect();
        let expected = "\
BUCKET  OBJECTS  BYTES    UPLOADING  VERSIONS  QUOTA    PROFILE
photos  3        2.0 KiB  10 B       on        1.0 GiB  default
tapes   3        2.0 KiB  10 B       on        -        8+3
";
        assert_eq!(buckets(&report, false).expect("a table"), expected);
        report[0].history_versions = 1;
        report[0].history_bytes = 1024;
        let expected = "\
BUCKET  OBJECTS  BYTES    UPLOADING  VERSIONS  QUOTA    PROFILE  HISTORY VERSIONS  HISTORY BYTES
photos  2        1.0 KiB  10 B       on        1.0 GiB  default  1                 1.0 KiB
tapes   3        2.0 KiB  10 B       on        -        8+3      0                 0 B
";
        assert_eq!(buckets(&report, false).expect("a table"), expected);
        let json = buckets(&report, true).expect("JSON");
        let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
        assert_eq!(json[0]["objects"], 3);
        assert_eq!(json[0]["history_versions"], 1);
        assert_eq!(json[0]["quota_bytes"], 1 << 30);
        assert_eq!(json[1]["quota_bytes"], serde_json::Value::Null);
        assert_eq!(json[1]["profile"], "8+3");
    }
}
