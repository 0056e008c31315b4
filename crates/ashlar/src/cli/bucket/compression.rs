//! `ashlar bucket compression`.

use super::profile::await_recoding;
use crate::cli::output::format::as_json;
use anyhow::{Result, ensure};
use ashlar::operator::Member;
use ashlar_api::compression::{
    CompressionInfo, GET_COMPRESSION, SET_COMPRESSION, SelectCompression, SetCompression,
};
use ashlar_host::Host;
use ashlar_types::BucketName;
use clap::Args;

#[derive(Debug, Args)]
pub(super) struct CompressionArgs {
    /// Bucket name, or s3://NAME. Omit it with --default.
    #[arg(required_unless_present = "default")]
    bucket: Option<String>,
    /// `zstd`, `off`, or `default` to follow the cluster's default. Omit to show the setting.
    #[arg(conflicts_with = "default")]
    compression: Option<String>,
    /// Show or set the default for buckets without a setting of their own.
    #[arg(long)]
    default: bool,
    /// Also compress new encrypted objects. Their stored size can reveal their content.
    #[arg(long)]
    encrypted: bool,
    /// Show progress until the whole bucket is converted.
    #[arg(long, conflicts_with = "default")]
    wait: bool,
}

pub(super) async fn run(
    host: &Host,
    member: &Member,
    args: CompressionArgs,
    json: bool,
) -> Result<()> {
    // With --default, the only argument is the setting.
    let (bucket, setting) = match args.default {
        true => (None, args.bucket),
        false => (args.bucket.as_deref().map(BucketName::parse).transpose()?, args.compression),
    };
    let name = bucket.as_ref().map(ToString::to_string);
    let info = if let Some(setting) = setting {
        let mut request = SetCompression::default();
        (request.bucket, request.compression, request.encrypted) = (name, setting, args.encrypted);
        member.api().call(&SET_COMPRESSION, &request).await?
    } else {
        ensure!(!args.encrypted, "--encrypted needs the setting zstd");
        let mut request = SelectCompression::default();
        request.bucket = name;
        member.api().call(&GET_COMPRESSION, &request).await?
    };
    if let Some(bucket) = bucket.as_ref().filter(|_| args.wait) {
        await_recoding(host, member, bucket, json).await?;
    }
    print!("{}", if json { as_json(&info)? } else { text(bucket.as_ref(), &info) });
    Ok(())
}

fn text(bucket: Option<&BucketName>, info: &CompressionInfo) -> String {
    let setting = &info.compression;
    let scope = match (setting.as_str(), info.encrypted) {
        ("off", _) => "",
        (_, true) => ", including encrypted objects",
        (_, false) => ", except for encrypted objects",
    };
    match bucket {
        None => format!("The default compression is {setting}{scope}.\n"),
        Some(name) if info.is_default => {
            format!("{name} uses the default compression: {setting}{scope}.\n")
        }
        Some(name) => format!("The compression of {name} is {setting}{scope}.\n"),
    }
}
