//! Parses, plans and exports set-up files against states that the tests construct.

use super::declaration::Compression;
use super::state::{State, StoredBucket};
use super::*;
use ashlar_s3::access::{Caller, Origin};
use ashlar_types::feed::FeedSetting;
use ashlar_types::history::{History, Schedule};
use ashlar_types::identity::{AccessKey, FIRST_ACCOUNT, IdentityChange, User};
use ashlar_types::{BucketName, BucketSetting, Versioning};

const SECRET: &str = "a-private-value";
const KEY: &str = "[users.app]\nkeys = [{ access_key = 'app', secret_key = { env = 'SET' } }]";

fn parse(text: &str) -> Result<SetUp, String> {
    let mut lookup = |reference: &Reference| {
        Ok((*reference == Reference::Variable("SET".into())).then(|| format!("{SECRET}\r\n")))
    };
    SetUp::parse("f", text, &mut lookup).map_err(|error| error.to_string())
}

/// The descriptions of the steps, or the problems.
fn outcome(set_up: &SetUp, state: State) -> Vec<String> {
    match plan::plan(&set_up.declaration, state, &Caller::first_root(), Origin::default()) {
        Ok(steps) => steps.into_iter().map(|step| step.change.description).collect(),
        Err(problems) => problems.iter().map(|problem| problem.in_file("f")).collect(),
    }
}

fn planned(text: &str, state: State) -> Vec<String> {
    outcome(&parse(text).unwrap(), state)
}

fn with_bucket(change: impl FnOnce(&mut StoredBucket)) -> State {
    let mut bucket = StoredBucket::new(FIRST_ACCOUNT);
    change(&mut bucket);
    State { buckets: [(BucketName::parse("one").unwrap(), bucket)].into(), ..State::default() }
}

fn with_key(secret: &str) -> State {
    let (mut state, account) = (State::default(), FIRST_ACCOUNT.to_owned());
    let user = User {
        id: "id".into(),
        account: account.clone(),
        name: "app".into(),
        path: "/".into(),
        ..User::default()
    };
    let key = AccessKey {
        id: "app".into(),
        account,
        user: Some("id".into()),
        active: true,
        ..AccessKey::default()
    };
    state.directory.apply(IdentityChange::Put(user.into()));
    state.directory.apply(IdentityChange::Put(key.into()));
    state.secrets.insert("app".into(), ashlar_s3::SecretKey::new(secret));
    state
}

#[test]
fn a_mistake_names_its_line_and_never_a_secret() {
    for (text, start) in [
        ("\n\nbucket = 1", "f:3: unknown key `bucket`"),
        ("[buckets.one]\nquota = 'a-private-value'", "f:2: `quota` must be a size"),
        ("[buckets.one]\nquota = a-private-value", "f:2: "),
        ("[buckets.one]\n[buckets.one]", "f:2: duplicate key"),
        ("[buckets.one.example]", "f:1: unknown key `example`"),
        ("[buckets.UPPER]", "f:1: "),
        (
            "[buckets.one]\nlifecycle = [\n{ expire_days = 1 },\n{ prefix = 'a' }]",
            "f:4: invalid lifecycle",
        ),
        ("[buckets.one]\ncors = [{ origin = ['*'] }]", "f:2: unknown key `origin`"),
        ("[buckets.one]\nobject_lock = true\nversioning = false", "f:3: `versioning` must be true"),
        ("[buckets.one]\nanonymous = 'read'\npolicy = false", "f:3: a bucket has either"),
        ("[buckets.one]\nhistory = '7'", "f:2: `history` must be a duration with its unit"),
        ("[buckets.one]\npolicy = 'download'", "f:2: use `anonymous`"),
        ("[policies.p]\ndocument = 'p.json'", "f:2: `document` must be JSON"),
        ("[buckets.one]\nchange_feed = '90m'", "f:2: the retention"),
        ("[buckets.one]\n[accounts.a.buckets.one]", "f:2: this bucket is also declared on line 1"),
        ("[users.app]\n[users.APP]", "f:2: this name is also declared"),
        ("[policies.p]\ndocument = '{}'", "f:2: invalid policy"),
        (
            "[[users.a.keys]]\naccess_key = 'app'\nsecret_key = 'a-private-value'",
            "f:3: `secret_key` must be { env",
        ),
        ("[targets.t]\nurl = { env = 'UNSET' }", "f:2: the variable UNSET is not set"),
        ("[targets.t]\nurl = { env = 'a-private-value' }", "f:2: `env` must be the name"),
    ] {
        for text in [text.to_owned(), format!("\u{feff}{}", text.replace('\n', "\r\n"))] {
            let error = parse(&text).unwrap_err();
            assert!(error.starts_with(start) && !error.contains(SECRET), "{text}: {error}");
        }
    }
    assert!(parse(&"#".repeat(BYTES_MAX)).is_ok());
    assert!(parse(&"#".repeat(BYTES_MAX + 1)).unwrap_err().contains("512 KiB"));
}

#[test]
fn steps_follow_their_dependencies_and_keys_come_last() {
    let text = format!(
        r#"{KEY}
        groups = ['staff']
        [buckets.one]
        object_lock = true
        notifications = [{{ target = 'hook', events = ['s3:ObjectCreated:*'] }}]
        policy.Statement = [{{ Effect = 'Allow', Action = 's3:GetObject', Resource = 'arn:aws:s3:::one/*', Principal.AWS = 'arn:aws:iam::${{account:team}}:user/bob' }}]
        [groups.staff]
        policies = ['readonly']
        [targets.hook]
        url = 'http://127.0.0.1:1'
        [accounts.team.users.bob]"#
    );
    let expected = [
        "create account team",
        "create group staff",
        "attach policy readonly to group staff",
        "create user app",
        "add user app to group staff",
        "create user bob in account team",
        "create target hook",
        "create bucket one",
        "set versioning of bucket one to enabled",
        "set object_lock of bucket one",
        "set notifications of bucket one",
        "set policy of bucket one",
        "create key app for user app",
    ];
    assert_eq!(planned(&text, State::default()), expected);
}

#[test]
fn every_missing_reference_is_reported() {
    let text = "[users.app]
        policies = ['absent']
        groups = ['absent']
        keys = [{ access_key = 'app', secret_key = { env = 'UNSET', optional = true } }]
        [buckets.one]
        notifications = [{ target = 'absent', events = ['s3:ObjectCreated:*'] }]
        access_log = { bucket = 'absent' }
        transforms = { small = 'absent' }
        replication = [{ target = 'absent' }]
        encryption = { algorithm = 'AES256' }";
    let problems = planned(text, State::default());
    let lines = Vec::from_iter(problems.iter().map(|it| it.split(':').nth(1).unwrap()));
    assert_eq!(lines, ["2", "3", "4", "6", "7", "8", "9", "10"], "{problems:?}");
}

#[test]
fn a_change_that_would_discard_data_is_refused() {
    let state = || {
        let mut history = History::default();
        (history.keep_ms, history.schedule) = (7_200_000, Some(Schedule::new(3_600_000, 5)));
        with_bucket(|bucket| {
            bucket.versioning = Versioning::On;
            bucket.settings = vec![
                BucketSetting::History(Box::new(history)),
                BucketSetting::ChangeFeed(FeedSetting::DEFAULT),
                BucketSetting::ObjectLock(None),
            ];
        })
    };
    for setting in [
        "history = '1h'",
        "history = false",
        "snapshots = { every = '1h', keep = 4 }",
        "snapshots = { every = '1m', keep = 5 }",
        "change_feed = '1h'",
        "change_feed = false",
        "object_lock = false",
        "versioning = 'suspended'",
    ] {
        let problems = planned(&format!("[buckets.one]\n{setting}"), state());
        assert!(problems.len() == 1 && problems[0].starts_with("f:2: "), "{setting}: {problems:?}");
    }
    let longer = "[buckets.one]\nhistory = '3h'\nchange_feed = '1d'\nobject_lock = true";
    assert_eq!(planned(longer, state()), ["set history of bucket one to 3h"]);
}

#[test]
fn a_key_is_written_only_if_its_secret_differs_and_never_changes_hands() {
    assert_eq!(planned(KEY, with_key(SECRET)), [""; 0]);
    assert_eq!(planned(KEY, with_key("another")), ["replace the secret of key app"]);
    let optional = KEY.replace("'SET'", "'UNSET', optional = true");
    assert_eq!(planned(&optional, with_key("another")), [""; 0]);
    let stolen = KEY.replace("users.app", "users.thief");
    assert_eq!(planned(&stolen, with_key(SECRET)), ["f:2: the access key app has another owner"]);
}

#[test]
fn an_export_describes_every_document_and_needs_no_changes() {
    let text = r#"[buckets.one]
        object_lock = { mode = "COMPLIANCE", years = 1.0 }
        encryption = { algorithm = "aws:kms", kms_key = "k", bucket_key = true, blocked = "SSE-C" }
        object_ownership = "ObjectWriter"
        public_access_block = { block_public_acls = true }
        tags = { env = "a b", file = "" }
        cors = [{ id = "<&\n\"'''", origins = ["*"], methods = ["GET", "PUT"], max_age_seconds = 5 }]
        website = { index = "i", redirects = [{ if_status = 404, prefix = "" }] }
        notifications = [
            { target = "t", events = ["s3:ObjectCreated:*"], suffix = ".jpg" },
            { arn = "arn:minio:sqs::t:webhook", events = ["s3:ObjectRemoved:*"], prefix = "a*" },
        ]
        access_log = { bucket = "one", prefix = "logs/", partition_by = "EventTime" }
        lifecycle = [
            { abort_uploads_days = 1 },
            { prefix = "a", expire_date = 2040-01-31, enabled = false },
            { tags = { a = "b" }, larger_than = "1KiB", transitions = [{ days = 30, storage_class = "STANDARD_IA" }] },
        ]
        inventories = [{ id = "i", bucket = "one", format = "CSV", frequency = "Daily", versions = "All", sse_s3 = true }]"#;
    let settings = |text: &str| {
        let declared = parse(text).unwrap().declaration.accounts[0].buckets[0].documents.clone();
        Vec::from_iter(declared.into_iter().map(|it| it.setting.unwrap()))
    };
    let state = || {
        with_bucket(|bucket| {
            (bucket.settings, bucket.versioning) = (settings(text), Versioning::On);
            bucket.compression = Compression(Some(ashlar_types::storage_policy::Compression::Off));
        })
    };
    let export = export::describe(&state(), Vec::new());
    assert_eq!(export.omitted, [""; 0]);
    assert_eq!(settings(&export.text), settings(text), "{}", export.text);
    assert_eq!(settings(text).len(), documents::DOCUMENTS.len() + 1);
    assert_eq!(planned(&export.text, state()), [""; 0]);
    assert_eq!(planned(text, state()), [""; 0]);
}

#[test]
fn an_export_reports_what_it_cannot_express_and_has_no_secret() {
    let mut state = with_key(SECRET);
    let uncontrolled = BucketSetting::Ownership(ashlar_types::access::Ownership::NoControls);
    state.buckets = with_bucket(|bucket| bucket.settings = vec![uncontrolled]).buckets;
    let export = export::describe(&state, Vec::new());
    assert_eq!(export.omitted, ["the object_ownership of the bucket one"]);
    assert!(export.text.contains("SECRET_KEY_APP") && !export.text.contains(SECRET));
    assert_eq!(planned(&export.text, state), [""; 0]);
}

#[test]
fn default_buckets_never_publish_a_bucket_from_before_the_start() {
    let set_up = |list| SetUp::default_buckets(list, parse("[buckets.own]").ok().as_ref());
    let listed = set_up(" one:download, two;three:none\town:public one,").unwrap().unwrap();
    let created = ["create bucket two", "create bucket three"];
    let created_at = |ms| State { started_ms: 2, ..with_bucket(|bucket| bucket.created_ms = ms) };
    assert_eq!(outcome(&listed, created_at(1)), created);
    assert_eq!(outcome(&listed, created_at(2))[2..], ["set policy of bucket one"]);
    assert!(set_up(" ,").unwrap().is_none());
    for list in ["one:everyone", "No_Name"] {
        assert!(set_up(list).unwrap_err().to_string().contains(list));
    }
}

#[test]
fn a_limit_that_the_file_exceeds_is_found_before_any_change() {
    let text = "quota.buckets = 1\n[buckets.one]\n[buckets.two]";
    assert_eq!(planned(text, with_bucket(|_| ())), ["f:3: the account may have only 1 buckets"]);
    let transforms = String::from_iter((0..101).map(|n| format!("t{n:03} = 'hook'\n")));
    let text = format!("targets.hook.url = 'http://a'\n[buckets.one.transforms]\n{transforms}");
    assert_eq!(planned(&text, State::default()), ["f:103: a bucket has at most 100 transforms"]);
}

#[test]
fn an_expired_key_is_not_created() {
    let text = KEY.replace("}]", ", expires = 2020-01-31 }]");
    assert_eq!(planned(&text, State { now_ms: 1 << 41, ..State::default() }), ["create user app"]);
}

#[test]
fn replication_rules_keep_their_priorities() {
    let rules = |list: &str| {
        format!(
            "targets.t = {{ url = 'http://a', access_key = 'k' }}\nbuckets.one.replication = [\n{list}]"
        )
    };
    let (all, keep) =
        ("{ target = 't', deletes = true },\n", "{ target = 't', prefix = 'keep/' },\n");
    let state = || {
        let declaration = parse(&rules(&[keep, all].concat())).unwrap().declaration;
        let mut setting = ashlar_types::replication::Replication::default();
        for (rule, priority) in declaration.accounts[0].buckets[0].replication.iter().zip([2, 1]) {
            let mut rule = rule.value.clone();
            rule.priority = Some(priority);
            setting.rules.push(rule);
        }
        with_bucket(|bucket| bucket.settings = vec![BucketSetting::Replication(setting.into())])
    };
    assert_eq!(planned(&rules(&[all, keep].concat()), state()), ["create target t"]);
    assert!(
        planned(&rules(&[keep, all].concat()), state())[0].starts_with("f:4: this rule exists")
    );
    let text = export::describe(&state(), Vec::new()).text;
    assert!(text.find("deletes").unwrap() < text.find("keep/").unwrap(), "{text}");
}
