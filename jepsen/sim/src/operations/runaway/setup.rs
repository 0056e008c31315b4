//! Creates the key and the bucket before the faults, and leaves the bucket usable for the operator phase.

use super::history;
use super::objects::{KEYS, SPLIT_KEY, Writer};
use super::plan::{BucketKind, Plan};
use super::request::{BUCKET, Request};
use super::session::Session;
use super::settings::{COMMON, REPORTS, Setting, TARGET};
use crate::invariants::c15::setup::create;
use crate::invariants::o4;
use crate::operations::admin::{Admin, retry};
use crate::options::{Dice, Feature, Options};
use crate::record::Recorder;
use crate::s3_port::root_credentials;
use crate::webhook::Webhook;
use crate::world::World;
use anyhow::{Context as _, Result, ensure};
use ashlar_api::iam::{CREATE_KEY, CreateKey, PUT_POLICY, PutPolicy, Secret};
use ashlar_api::targets::{ADD_TARGET, AddTarget};
use ashlar_sign::Credentials;
use ashlar_types::{BucketName, KeyPoint, UNDO_VERSIONS};

/// The name of the user and of its policy.
const USER: &str = "runaway";
const POLICY: &str =
    r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"s3:*","Resource":"*"}]}"#;
/// The `notify` workload has the lower numbers.
const WEBHOOK: u8 = 2;

/// Creates the key, and the empty bucket in two ranges.
pub(super) async fn connect(
    world: &World,
    recorder: &Recorder,
    options: &Options,
) -> Result<Session> {
    if !options.has(Feature::Encryption) {
        o4::save_master_key(world).await?;
    }
    create(world, BUCKET, false).await?;
    let reports = create(world, REPORTS, false).await?.bucket;
    let admin = Admin::new(world, options.seed);
    let key = create_key(&admin).await.context("cannot create the runaway key")?;
    let session = Session::new(admin, recorder, options, key);
    let preparing = session.ask(move |it, bucket| async move {
        ensure!(
            it.client.apply_versions().await?.include(&UNDO_VERSIONS),
            "the apply version is too low"
        );
        // It refuses all access logs, so that it can be deleted at the end.
        Box::pin(it.client.set_quota(&reports, Some(1))).await?;
        Ok(it.client.begin_split(&KeyPoint::new(bucket.row.bucket, SPLIT_KEY)).await?)
    });
    preparing.await.context("cannot prepare the buckets")?;
    Ok(session)
}

/// Notification rules need a target. They match no key, so it receives nothing.
pub(super) async fn add_target(world: &World, seed: u64) -> Result<Webhook> {
    let webhook = Webhook::start(world.fabric(), WEBHOOK, seed).await?;
    let (admin, mut request) = (Admin::new(world, seed), AddTarget::default());
    (request.name, request.replace) = (TARGET.to_owned(), true);
    request.url = Some(Secret(webhook.url()));
    retry(|| admin.call(ADD_TARGET, request.clone())).await.context("cannot add a target")?;
    Ok(webhook)
}

/// Writes objects under each versioning state that the bucket passes through, and then the settings.
pub(super) async fn fill(session: &Session, plan: &Plan, dice: &Dice) -> Result<()> {
    let mut writer = Writer { session, dice, sets_acls: dice.percent(75), sets_locks: false };
    let mut settings = Vec::from(COMMON);
    if writer.sets_acls {
        session.send(Setting::Ownership.harmless(dice)).await?;
        settings.push(Setting::Acl);
    }
    write_some(&writer, 30).await?;
    history::set_window(session, plan.first.has_window).await?;
    if plan.bucket != BucketKind::Unversioned {
        session.send(Setting::Versioning.harmless(dice)).await?;
    }
    if plan.bucket == BucketKind::Locked {
        session.send(Setting::ObjectLock.cleared()).await?;
        settings.push(Setting::ObjectLock);
        writer.sets_locks = true;
    }
    write_some(&writer, 100).await?;
    if plan.bucket == BucketKind::Suspended {
        session.send(Setting::Versioning.cleared()).await?;
    }
    write_some(&writer, 25).await?;
    session.send(Request::new("DELETE", dice.pick(&KEYS))).await?;
    settings.retain(|_| dice.percent(50));
    for setting in settings {
        session.send(setting.harmless(dice).by_root()).await?;
    }
    Ok(())
}

/// The operator phase writes to every bucket, and expects that nothing else does.
pub(super) async fn clean_up(session: &Session) -> Result<()> {
    history::set_quota(session, None).await?;
    let reports = BucketName::parse(REPORTS)?;
    let deleting = session.ask(move |it, _| async move {
        if let Some(found) = it.client.bucket_now(&reports).await? {
            Box::pin(it.client.delete_found_bucket(found)).await?;
        }
        Ok(())
    });
    deleting.await.context("cannot delete the bucket for reports")
}

async fn create_key(admin: &Admin) -> Result<Credentials> {
    let policy = PutPolicy { account: None, name: USER.to_owned(), document: POLICY.to_owned() };
    retry(|| admin.call(PUT_POLICY, policy.clone())).await?;
    let (user, policies) = (Some(USER.to_owned()), vec![USER.to_owned()]);
    let request = CreateKey { user, policies, ..CreateKey::default() };
    let created = retry(|| admin.call(CREATE_KEY, request.clone())).await?;
    let Secret(secret_key) = created.secret_key.context("the key has no secret")?;
    Ok(Credentials { access_key: created.key.access_key, secret_key, ..root_credentials() })
}

/// Writes each key with this probability.
async fn write_some(writer: &Writer<'_>, percent: u64) -> Result<()> {
    for key in KEYS {
        match (writer.dice.percent(percent), writer.dice.percent(25)) {
            (true, true) => writer.upload_two_parts(key).await?,
            (true, false) => writer.put(key).await?,
            (false, _) => {}
        }
    }
    Ok(())
}
