//! A declared bucket.

use super::check_unique;
use crate::api::history::{keep_ms, schedule_of};
use crate::api::provision::documents::{DOCUMENTS, Declared, INVENTORY};
use crate::api::provision::references::{ACCOUNT_VARIABLE, Resolver};
use crate::api::provision::syntax::{At, Node, Value};
use crate::api::provision::{Checked, anonymous};
use ashlar_policy::Policy;
use ashlar_types::feed::FeedSetting;
use ashlar_types::history::Schedule;
use ashlar_types::notification::TargetName;
use ashlar_types::replication::Rule;
use ashlar_types::{BucketName, Profile, SettingKind, Versioning, storage_policy};

const KEYS: [&str; 12] = [
    "versioning",
    "anonymous",
    "policy",
    "quota",
    "history",
    "snapshots",
    "change_feed",
    "compression",
    "profile",
    "transforms",
    "replication",
    "inventories",
];

/// An inner `None` switches the setting off, or selects the cluster's default.
#[derive(Clone)]
pub(crate) struct Bucket {
    pub(crate) name: BucketName,
    pub(crate) line: usize,
    /// The declaration does not apply to a bucket that existed before the node started, or has a policy or another owner.
    pub(crate) is_initial: bool,
    pub(crate) versioning: Option<At<Versioning>>,
    pub(crate) documents: Vec<Declared>,
    pub(crate) policy: Option<At<Option<String>>>,
    pub(crate) quota_bytes: Option<At<Option<u64>>>,
    pub(crate) history_ms: Option<At<u64>>,
    pub(crate) snapshots: Option<At<Option<Schedule>>>,
    pub(crate) feed_hours: Option<At<Option<u32>>>,
    pub(crate) compression: Option<At<Compression>>,
    pub(crate) profile: Option<At<Option<Profile>>>,
    /// Names and targets.
    pub(crate) transforms: Vec<At<(String, String)>>,
    pub(crate) replication: Vec<At<Rule>>,
}

/// `None` follows the cluster's default.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Compression(pub(crate) Option<storage_policy::Compression>);

impl Compression {
    const NAMES: [(&str, Self); 4] = [
        ("default", Self(None)),
        ("off", Self(Some(storage_policy::Compression::Off))),
        ("zstd", Self(Some(storage_policy::Compression::Zstd))),
        ("zstd-with-encrypted", Self(Some(storage_policy::Compression::ZstdWithEncrypted))),
    ];

    pub(crate) fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(_, value)| *value == self).map_or("default", |(name, _)| name)
    }

    fn parse(node: &Node) -> Checked<Self> {
        let text = node.unless_false(Node::text)?;
        let found = Self::NAMES.iter().find(|(name, _)| *name == text.as_deref().unwrap_or("off"));
        found
            .map(|it| it.1)
            .ok_or_else(|| node.expected("zstd, zstd-with-encrypted, off or default"))
    }
}

impl Bucket {
    /// A bucket without settings.
    pub(crate) fn new(name: BucketName, line: usize) -> Self {
        Self {
            name,
            line,
            is_initial: false,
            versioning: None,
            documents: Vec::new(),
            policy: None,
            quota_bytes: None,
            history_ms: None,
            snapshots: None,
            feed_hours: None,
            compression: None,
            profile: None,
            transforms: Vec::new(),
            replication: Vec::new(),
        }
    }

    pub(crate) fn keeps_history(&self) -> bool {
        self.history_ms.as_ref().is_some_and(|it| it.value > 0)
            || self.snapshots.as_ref().is_some_and(|it| it.value.is_some())
    }

    /// The buckets that receive its access logs and inventories.
    pub(crate) fn destinations(&self) -> Vec<&BucketName> {
        self.documents.iter().filter_map(Declared::destination).collect()
    }
}

pub(super) fn parse(node: &Node, resolver: &mut Resolver<'_, '_>) -> Checked<Bucket> {
    node.check_keys(&[&KEYS[..], &DOCUMENTS.map(|document| document.key())].concat())?;
    let name = BucketName::parse(&node.key).map_err(|error| node.problem(error))?;
    let documents = documents(node)?;
    Ok(Bucket {
        versioning: versioning(node, &documents)?,
        documents,
        policy: policy(node, resolver)?,
        quota_bytes: node.located("quota", |it| it.unless_false(Node::bytes))?,
        history_ms: node.located("history", |it| {
            keep_ms(it.unless_false(Node::seconds)?.unwrap_or(0)).map_err(|error| it.problem(error))
        })?,
        snapshots: node.located("snapshots", |it| it.unless_false(schedule))?,
        feed_hours: node.located("change_feed", |it| it.unless_false(feed_hours))?,
        compression: node.located("compression", Compression::parse)?,
        profile: node.located("profile", profile)?,
        transforms: node.each_entry("transforms", transform)?,
        replication: replication(node)?,
        ..Bucket::new(name, node.line)
    })
}

fn documents(node: &Node) -> Checked<Vec<Declared>> {
    let mut all = Vec::new();
    for document in DOCUMENTS {
        all.extend(node.optional(document.key(), |it| document.declare(it))?);
    }
    all.extend(node.each_item(INVENTORY.key(), |it| INVENTORY.declare(it))?);
    let ids = node.each_item(INVENTORY.key(), |it| Ok((it.required("id")?.text()?, it.line)))?;
    check_unique("inventory", ids).map(|()| all)
}

/// Object lock implies versioning.
fn versioning(node: &Node, documents: &[Declared]) -> Checked<Option<At<Versioning>>> {
    let lock = documents
        .iter()
        .find(|it| it.document.kind == SettingKind::ObjectLock && it.setting.is_some());
    let declared = node.located("versioning", |it| match &it.value {
        Value::Flag(true) => Ok(Versioning::On),
        _ if lock.is_some() => Err(it.expected("true in a bucket with object lock")),
        Value::Flag(false) => Ok(Versioning::Off),
        Value::Text(text) if text == "suspended" => Ok(Versioning::Suspended),
        _ => Err(it.expected("true, false or \"suspended\"")),
    })?;
    Ok(declared.or_else(|| lock.map(|lock| At { line: lock.line, value: Versioning::On })))
}

fn policy(bucket: &Node, resolver: &mut Resolver<'_, '_>) -> Checked<Option<At<Option<String>>>> {
    let named = bucket.located("anonymous", |node| {
        let name = node.unless_false(Node::text)?.unwrap_or_else(|| "none".to_owned());
        anonymous::policy(&name, &bucket.key).ok_or_else(|| node.expected(anonymous::NAMES))
    })?;
    let written = bucket.located("policy", |node| {
        if named.is_some() {
            return Err(node.problem("a bucket has either `policy` or `anonymous`"));
        }
        if node.text().is_ok_and(|name| anonymous::policy(&name, &bucket.key).is_some()) {
            return Err(node.problem("use `anonymous` for a policy that `mc` knows by name"));
        }
        let text = node.unless_false(|node| resolver.policy(node))?;
        if let Some(text) = text.as_ref().filter(|text| !text.contains(ACCOUNT_VARIABLE)) {
            Policy::parse_for_bucket(text, &bucket.key)
                .map_err(|error| node.problem(format_args!("invalid policy: {error}")))?;
        }
        Ok(text)
    })?;
    Ok(named.or(written))
}

fn schedule(node: &Node) -> Checked<Schedule> {
    node.check_keys(&["every", "keep"])?;
    let keep = usize::try_from(node.required("keep")?.number()?).unwrap_or(usize::MAX);
    schedule_of(node.required("every")?.seconds()?, keep).map_err(|error| node.problem(error))
}

fn feed_hours(node: &Node) -> Checked<u32> {
    let seconds = node.seconds()?;
    let hours = u32::try_from(seconds / 3600).ok().filter(|_| seconds.is_multiple_of(3600));
    let setting = FeedSetting::new(hours.unwrap_or(0)).map_err(|error| node.problem(error))?;
    Ok(setting.retention_hours())
}

fn profile(node: &Node) -> Checked<Option<Profile>> {
    let text = Some(node.text()?).filter(|text| text != "default");
    text.map(|text| text.parse().map_err(|error| node.problem(error))).transpose()
}

fn transform(node: &Node) -> Checked<At<(String, String)>> {
    if !TargetName::is_valid(&node.key) {
        return Err(
            node.problem("a transform name has 1 to 64 letters, digits, hyphens and underscores")
        );
    }
    Ok(At { line: node.line, value: (node.key.clone(), node.text()?) })
}

fn replication(bucket: &Node) -> Checked<Vec<At<Rule>>> {
    let mut earlier = Vec::new();
    let rules = bucket.each_item("replication", |node| {
        node.check_keys(&["target", "bucket", "prefix", "deletes", "storage_class"])?;
        let mut rule = Rule::default();
        rule.target = node.required("target")?.text()?;
        rule.bucket = node.optional("bucket", Node::text)?.unwrap_or_else(|| bucket.key.clone());
        rule.prefix = node.optional("prefix", Node::text)?.filter(|prefix| !prefix.is_empty());
        rule.storage_class = node.optional("storage_class", Node::text)?;
        rule.sends_deletes = node.optional("deletes", Node::flag)?.unwrap_or(false);
        (rule.is_enabled, rule.sends_markers) = (true, true);
        earlier.push(rule.clone());
        ashlar_s3::replica::setting_of(String::new(), earlier.clone())
            .map_err(|error| node.problem(error.message))?;
        Ok(At { line: node.line, value: rule })
    })?;
    let selections = rules.iter().map(|At { line, value: Rule { target, bucket, prefix, .. } }| {
        (format!("{target}/{bucket}/{}", prefix.as_deref().unwrap_or_default()), *line)
    });
    check_unique("destination and prefix", selections).map(|()| rules)
}
