//! The set-ups that an environment written for MinIO implies.

use super::declaration::{Account, Bucket, Declaration, Target};
use super::syntax::At;
use super::{SetUp, anonymous};
use crate::config::NodeConfig;
use anyhow::{Context as _, Result};
use ashlar_host::Host;
use ashlar_minio::notify::{PREFIX, translate};
use ashlar_types::BucketName;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The variable of Bitnami's image that lists buckets to create.
pub const DEFAULT_BUCKETS: &str = "MINIO_DEFAULT_BUCKETS";

impl SetUp {
    /// Parses the value of [`DEFAULT_BUCKETS`]: `NAME[:POLICY]`, separated by commas, semicolons or spaces.
    /// It leaves out the buckets that `file` declares.
    pub fn default_buckets(list: &str, file: Option<&Self>) -> Result<Option<Self>> {
        let accounts = file.iter().flat_map(|file| &file.declaration.accounts);
        let mut seen =
            Vec::from_iter(accounts.flat_map(|it| &it.buckets).map(|it| it.name.clone()));
        let mut buckets = Vec::new();
        let entries = list.split(|letter: char| letter.is_whitespace() || ",;".contains(letter));
        for entry in entries.filter(|entry| !entry.is_empty()) {
            let bucket = default_bucket(entry)
                .with_context(|| format!("{DEFAULT_BUCKETS}: invalid entry {entry:?}"))?;
            if !seen.contains(&bucket.name) {
                seen.push(bucket.name.clone());
                buckets.push(bucket);
            }
        }
        let account = Account { buckets, ..Account::default() };
        Ok((!account.buckets.is_empty()).then(|| Self::of_first_account(DEFAULT_BUCKETS, account)))
    }

    fn of_first_account(name: &str, account: Account) -> Self {
        Self { name: name.to_owned(), declaration: Declaration { accounts: vec![account] } }
    }
}

fn default_bucket(entry: &str) -> Result<Bucket> {
    let (name, policy) = entry.split_once(':').unwrap_or((entry, ""));
    let mut bucket = initial_bucket(BucketName::parse(name.trim_end_matches('/'))?);
    if !policy.is_empty() {
        let value = anonymous::policy(&policy.to_ascii_lowercase(), bucket.name.as_str());
        let value = value.with_context(|| format!("the policy must be {}", anonymous::NAMES))?;
        bucket.policy = Some(At { line: 0, value });
    }
    Ok(bucket)
}

fn initial_bucket(name: BucketName) -> Bucket {
    Bucket { is_initial: true, ..Bucket::new(name, 0) }
}

/// Scripts create MinIO's buckets with `mkdir /data/NAME`. These are the empty directories beside the node directory.
pub(crate) fn directory_buckets(host: &Host, config: &NodeConfig) -> Vec<SetUp> {
    let is_data = |dir: &&Path| config.data.disks.contains(&dir.join("disk"));
    let Some(data) = config.dir.parent().filter(is_data) else { return Vec::new() };
    let is_empty = |dir: &PathBuf| host.disk.list(dir).is_ok_and(|entries| entries.is_empty());
    let dirs = host.disk.list(data).unwrap_or_default().into_iter().filter(is_empty);
    let names = dirs.filter_map(|dir| BucketName::parse(dir.file_name()?.to_str()?).ok());
    let set_up = |name: BucketName| {
        let label = format!("the bucket for the empty directory {name}");
        let account = Account { buckets: vec![initial_bucket(name)], ..Account::default() };
        SetUp::of_first_account(&label, account)
    };
    names.map(set_up).collect()
}

/// One set-up for each target that the `MINIO_NOTIFY_*` variables describe. Logs what it ignores.
pub(crate) fn notification_targets(host: &Host) -> Vec<SetUp> {
    let variables: BTreeMap<String, String> = std::env::vars_os()
        .map(|(name, value)| {
            (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
        })
        .filter(|(name, _)| name.starts_with(PREFIX))
        .collect();
    let translation = translate(&variables, &|path| {
        Ok(String::from_utf8_lossy(&host.disk.read(Path::new(path))?).into_owned())
    });
    for warning in &translation.warnings {
        tracing::warn!("{}", warning.replace(char::is_control, " "));
    }
    let set_up = |request: ashlar_api::targets::AddTarget| {
        let label = format!("the target {} from {PREFIX}*", request.name.escape_debug());
        let targets = vec![Target { line: 0, request, absent: Vec::new(), takes_over: true }];
        SetUp::of_first_account(&label, Account { targets, ..Account::default() })
    };
    translation.targets.into_iter().map(set_up).collect()
}
