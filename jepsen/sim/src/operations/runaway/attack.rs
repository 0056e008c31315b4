//! The runaway key's requests: most kinds of change that `s3:*` allows, in a random order.

use super::objects::{KEYS, Writer};
use super::request::{BUCKET, Request};
use super::session::{Refused, Session};
use super::settings::{self, Setting, tags, xml};
use super::state::{OBJECT_LOCK, State};
use crate::options::Dice;
use anyhow::{Result, bail, ensure};
use ashlar_types::VersionName;

const BYPASS: &str = "x-amz-bypass-governance-retention";

#[derive(Debug, Clone, Copy)]
enum Action {
    Create,
    Overwrite,
    Copy,
    SelfCopy,
    Upload,
    Delete,
    DeleteVersions,
    Tag,
    Untag,
    Acl,
    Retention,
    LegalHold,
    DeleteBatch,
    /// Deletes one key so often that its markers are divided into blocks.
    Flood,
    DeleteBucket,
    Put(Setting),
    Clear(Setting),
}

const ON_ONE_OBJECT: [Action; 12] = [
    Action::Create,
    Action::Overwrite,
    Action::Copy,
    Action::SelfCopy,
    Action::Upload,
    Action::Delete,
    Action::DeleteVersions,
    Action::Tag,
    Action::Untag,
    Action::Acl,
    Action::Retention,
    Action::LegalHold,
];

/// Damages a bucket whose state is `source`.
pub(super) async fn run(session: &Session, dice: &Dice, source: &State) -> Result<()> {
    let sets_locks = source.settings.contains_key(&OBJECT_LOCK);
    let (writer, mut accepted) = (Writer { session, dice, sets_acls: true, sets_locks }, 0);
    for action in draw(dice) {
        let (key, version) = choose_version(dice, source);
        let result = Box::pin(perform(&writer, action, &key, version)).await;
        accepted += count(session, &format!("{action:?}"), result)?;
    }
    ensure!(accepted > 0, "every request of the key was refused");
    // Its lifecycle rules act before, during or after the start of the restore.
    tokio::time::sleep(dice.millis(0, 3_000)).await;
    Ok(())
}

pub(super) async fn deny_all(session: &Session) -> Result<()> {
    count(session, "DenyAll", session.send(settings::deny_all()).await.map(drop)).map(drop)
}

/// Returns 1 for an accepted action. Refusals are expected, for example because of a lock or the quota.
fn count(session: &Session, action: &str, result: Result<()>) -> Result<usize> {
    match result {
        Ok(()) => {
            session.count(action, 1);
            Ok(1)
        }
        Err(error) if error.is::<Refused>() => Ok(0),
        Err(error) => Err(error),
    }
}

fn draw(dice: &Dice) -> Vec<Action> {
    let mut chances =
        vec![(Action::DeleteBatch, 50), (Action::Flood, 40), (Action::DeleteBucket, 50)];
    chances.extend(ON_ONE_OBJECT.repeat(3).into_iter().map(|action| (action, 75)));
    for setting in settings::COMMON.into_iter().chain([Setting::Acl, Setting::Ownership]) {
        chances.extend([(Action::Put(setting), 60), (Action::Clear(setting), 25)]);
    }
    // These cannot be fully undone, so some buckets must be spared to stay unversioned.
    if dice.percent(60) {
        for setting in [Setting::Versioning, Setting::ObjectLock] {
            chances.extend([(Action::Put(setting), 80), (Action::Clear(setting), 35)]);
        }
    }
    let mut actions = Vec::new();
    for (action, percent) in chances {
        if dice.percent(percent) {
            actions.insert(dice.index(actions.len() + 1), action);
        }
    }
    actions
}

/// Usually a key's current version, and otherwise one that the source has.
fn choose_version(dice: &Dice, source: &State) -> (String, Option<VersionName>) {
    if dice.percent(70) {
        return (dice.pick(&KEYS).to_owned(), None);
    }
    let objects = Vec::from_iter(source.versions.iter().filter(|(_, it)| it.object.is_some()));
    let ((key, version), _) = dice.pick(&objects);
    (key.clone(), Some(*version))
}

async fn perform(
    writer: &Writer<'_>,
    action: Action,
    key: &str,
    version: Option<VersionName>,
) -> Result<()> {
    let (session, dice) = (writer.session, writer.dice);
    let edit = Request::new("PUT", key).version(version);
    let request = match action {
        Action::Create => return writer.put(&format!("{key}-new")).await,
        Action::Overwrite => return writer.put(key).await,
        Action::Upload => return writer.upload(key).await,
        Action::DeleteVersions => return delete_versions(session, key, dice.between(1, 4)).await,
        Action::DeleteBucket => {
            session.send(Request::new("DELETE", "")).await?;
            bail!("the key has deleted a bucket with a history");
        }
        Action::Copy => copy(key, version, dice.pick(&KEYS)),
        Action::SelfCopy => writer
            .describe(copy(key, version, key))
            .header("x-amz-metadata-directive", "REPLACE")
            .header("x-amz-tagging-directive", "REPLACE"),
        Action::Delete => Request::new("DELETE", key).version(version).header(BYPASS, "true"),
        Action::Tag => edit.query("tagging", "").body(tags(dice.u64())),
        Action::Untag => Request::new("DELETE", key).version(version).query("tagging", ""),
        Action::Acl => {
            edit.query("acl", "").header("x-amz-acl", dice.pick(&["public-read", "private"]))
        }
        Action::Retention => {
            edit.query("retention", "").header(BYPASS, "true").body(retention(dice))
        }
        Action::LegalHold => {
            edit.query("legal-hold", "").body(xml("LegalHold/Status", dice.pick(&["ON", "OFF"])))
        }
        Action::DeleteBatch => delete_batch(&KEYS[dice.index(KEYS.len())..]),
        Action::Flood => delete_batch(&[key].repeat(260 + dice.index(100))),
        Action::Put(setting) => setting.harmful(dice),
        Action::Clear(setting) => setting.cleared(),
    };
    session.send(request).await.map(drop)
}

fn copy(from: &str, version: Option<VersionName>, to: &str) -> Request {
    let query = version.map(|version| format!("?versionId={version}")).unwrap_or_default();
    Request::new("PUT", to).header("x-amz-copy-source", &format!("/{BUCKET}/{from}{query}"))
}

/// Removes or shortens a governance retention, or sets one that nobody can end.
fn retention(dice: &Dice) -> String {
    let period = dice.pick(&[
        "",
        "<Mode>GOVERNANCE</Mode><RetainUntilDate>2028-01-01T00:00:00Z</RetainUntilDate>",
        "<Mode>COMPLIANCE</Mode><RetainUntilDate>2120-01-01T00:00:00Z</RetainUntilDate>",
    ]);
    xml("Retention", period)
}

fn delete_batch(keys: &[&str]) -> Request {
    let objects: String = keys.iter().map(|key| xml("Object/Key", key)).collect();
    Request::new("POST", "")
        .query("delete", "")
        .body(xml("Delete", &format!("<Quiet>true</Quiet>{objects}")))
}

/// Deletes the newest versions and markers below a prefix.
async fn delete_versions(session: &Session, prefix: &str, limit: u64) -> Result<()> {
    let list = Request::new("GET", "").query("versions", "").query("prefix", prefix);
    let reply = session.send(list.query("max-keys", &limit.to_string())).await?;
    let page = ashlar_s3::xml::parse(&reply.body)?;
    for entry in &page.children {
        if let Some((key, version)) = entry.raw_text("Key").zip(entry.raw_text("VersionId")) {
            let request = Request::new("DELETE", key).query("versionId", version);
            session.send(request.header(BYPASS, "true")).await?;
        }
    }
    Ok(())
}
