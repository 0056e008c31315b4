//! `ashlar bucket transform`.

use crate::cli::output::format::{as_json, table};
use anyhow::Result;
use ashlar_api::ApiClient;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::transforms::{LIST_TRANSFORMS, SET_TRANSFORM, SetTransform};
use clap::Args;

#[derive(Debug, Args)]
pub(super) struct TransformArgs {
    /// Bucket name, or s3://NAME.
    bucket: String,
    /// The transform to change. Omit it to list them.
    #[arg(requires = "change")]
    name: Option<String>,
    /// Send objects to this webhook from `ashlar target add`.
    #[arg(long, group = "change", requires = "name")]
    target: Option<String>,
    /// Remove the transform.
    #[arg(long, group = "change", requires = "name")]
    off: bool,
}

pub(super) async fn run(api: &ApiClient, args: TransformArgs, json: bool) -> Result<()> {
    let TransformArgs { bucket, name, target, .. } = args;
    let reply = if let Some(name) = name {
        let mut request = SetTransform::default();
        (request.bucket, request.name, request.target) = (bucket, name, target);
        api.call(&SET_TRANSFORM, &request).await?
    } else {
        api.call(&LIST_TRANSFORMS, &SelectBucket { bucket }).await?
    };
    if json {
        print!("{}", as_json(&reply)?);
    } else {
        let rows = reply.transforms.into_iter().map(|(name, target)| vec![name, target]);
        print!("{}", table(&["TRANSFORM", "TARGET"], rows));
    }
    Ok(())
}
