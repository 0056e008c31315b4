//! Lookups and credential checks on a directory. The simulation and `test_revocation.py` cover the rest.

use crate::Directory;
use ashlar_s3::Code;
use ashlar_s3::access::Origin;
use ashlar_types::identity::*;

const ACCOUNT: &str = "111111111111";

fn account() -> Account {
    Account { id: ACCOUNT.into(), name: "team".into(), ..Account::default() }
}

fn user(id: &str, name: &str) -> User {
    User {
        id: id.into(),
        account: ACCOUNT.into(),
        name: name.into(),
        path: "/".into(),
        groups: ["G".into()].into(),
        ..User::default()
    }
}

fn group(policies: &[&str]) -> Group {
    let attached = policies.iter().map(|name| format!("arn:aws:iam::aws:policy/{name}")).collect();
    Group {
        id: "G".into(),
        account: ACCOUNT.into(),
        permissions: Permissions { attached, ..Permissions::default() },
        ..Group::default()
    }
}

fn key(id: &str) -> AccessKey {
    AccessKey {
        id: id.into(),
        account: ACCOUNT.into(),
        user: Some("U".into()),
        active: true,
        ..AccessKey::default()
    }
}

/// A user with a key and a group, after one more change.
fn with(entity: impl Into<Entity>) -> Directory {
    let mut directory = Directory::new("ashlar", "ROOT");
    let readers = group(&["AmazonS3ReadOnlyAccess"]);
    for entity in
        [account().into(), user("U", "Ann").into(), readers.into(), key("K").into(), entity.into()]
    {
        directory.apply(IdentityChange::Put(entity));
    }
    directory
}

fn may(directory: &Directory, key: &str, action: &str) -> Result<bool, Code> {
    let (_, caller) = directory.key_holder(key).map_err(|error| error.code)?;
    Ok(caller.allows(action, "arn:aws:s3:::b/k", &Origin::default()))
}

#[test]
fn a_renamed_user_keeps_its_keys_and_its_groups_policies() {
    let directory = with(user("U", "Bea"));
    assert_eq!(directory.named::<User>(ACCOUNT, "ann"), None);
    assert_eq!(directory.named(ACCOUNT, "BEA"), Some(&user("U", "Bea")));
    assert_eq!(directory.list::<User>(FIRST_ACCOUNT).count(), 0);
    assert_eq!([Some("U"), None].map(|owner| directory.keys_of(ACCOUNT, owner).count()), [1, 0]);
    assert_eq!(may(&directory, "K", "s3:GetObject"), Ok(true));
    assert_eq!(may(&directory, "K", "s3:PutObject"), Ok(false));
}

#[test]
fn a_key_ends_with_its_status_its_user_or_its_account() {
    let mut recreated = with(user("V", "Ann"));
    recreated.apply(IdentityChange::Delete((EntityKind::User, "U".into())));
    for directory in [
        recreated,
        with(AccessKey { active: false, ..key("K") }),
        with(Account { disabled: true, ..account() }),
    ] {
        assert_eq!(may(&directory, "K", "s3:GetObject"), Err(Code::InvalidAccessKeyId));
    }
}

#[test]
fn a_missing_policy_denies() {
    assert_eq!(may(&with(group(&["AdministratorAccess", "Gone"])), "K", "s3:GetObject"), Ok(false));
}

#[test]
fn only_the_current_root_key_works_during_a_pause() {
    let directory = with(ClusterAccess {
        root_key: Some(key("NEW")),
        paused: true,
        ..ClusterAccess::default()
    });
    let results = ["NEW", "ROOT", "K"].map(|key| may(&directory, key, "s3:PutObject"));
    assert_eq!(results, [Ok(true), Err(Code::InvalidAccessKeyId), Err(Code::ServiceUnavailable)]);
}
