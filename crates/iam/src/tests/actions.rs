//! Permissions and validation of IAM actions.

use super::world::{DOCUMENT, OURS, THEIRS, World, allow, arn, document, key, trusting};
use crate::Code::{
    AccessDenied, DeleteConflict, EntityAlreadyExists, InvalidAction, InvalidInput, LimitExceeded,
    MalformedPolicyDocument, NoSuchEntity, NotImplemented, ValidationError,
};
use crate::query::actions;
use ashlar_s3::access::Caller;
use ashlar_types::identity::User;
use serde_json::json;

/// One entity of each kind, and parameters that suit every action.
fn populated() -> (World, String) {
    let parameters = format!(
        "UserName=ann&GroupName=g&RoleName=r&PolicyName=p&PolicyArn={}&VersionId=v1&AccessKeyId=KEY&\
         Status=Active&Url=https://id.test&OpenIDConnectProviderArn={}&ClientID=c&Description=d&\
         PolicyDocument={DOCUMENT}&AssumeRolePolicyDocument={}",
        arn("policy/p"),
        arn("oidc-provider/id.test"),
        document(&trusting(OURS))
    );
    let mut world = World::new();
    for noun in ["Group", "Role", "Policy", "OpenIDConnectProvider"] {
        world.ok(&format!("Create{noun}&{parameters}"));
    }
    (world, parameters)
}

#[test]
fn each_action_needs_exactly_its_own_permission() {
    let (world, parameters) = populated();
    for action in actions::local() {
        let call = |caller: Caller| world.clone().call(&caller, &format!("{action}&{parameters}"));
        let name = format!("iam:{action}");
        let others = json!({"Effect": "Allow", "NotAction": name, "Resource": "*"});
        assert_eq!(call(world.admin(&others)), Err(AccessDenied), "{action}");
        assert_eq!(
            call(Caller { is_temporary: true, ..world.root(OURS) }),
            Err(AccessDenied),
            "{action}"
        );
        let expected = call(world.root(OURS));
        assert!(!matches!(expected, Err(AccessDenied | ValidationError)), "{action}");
        assert_eq!(call(world.admin(&allow(&name, "*"))), expected, "{action}");
    }
}

#[test]
fn another_account_neither_sees_nor_changes_anything() {
    let (mut world, parameters) = populated();
    for action in actions::local()
        .filter(|action| !action.starts_with("Create") || action.ends_with("Version"))
    {
        match world.call(&world.root(THEIRS), &format!("{action}&{parameters}")) {
            Ok(xml) => assert!(
                (action.starts_with("List") || action == "GetAccountSummary")
                    && !xml.contains(OURS),
                "{xml}"
            ),
            Err(code) => assert_eq!(code, NoSuchEntity, "{action}"),
        }
    }
    world.call(&world.root(THEIRS), "CreateUser&UserName=ann").unwrap();
    for action in ["AttachUserPolicy", "DeleteAccessKey"] {
        assert_eq!(
            world.call(&world.root(THEIRS), &format!("{action}&{parameters}")),
            Err(NoSuchEntity)
        );
    }
}

#[test]
fn permissions_apply_to_stored_names_and_to_both_sides_of_a_rename() {
    let mut world = World::new();
    let admin = world.admin(&json!([
        allow("iam:*", "*"),
        {"Effect": "Deny", "Action": "*", "Resource": [arn("user/ann"), arn("user/ops/*")]},
        {"Effect": "Deny", "Action": "*", "Resource": "*",
         "Condition": {"ArnLike": {"iam:PolicyARN": "arn:aws:iam::aws:policy/Admin*"}}},
    ]));
    let attach = "AttachUserPolicy&UserName=admin&PolicyArn=arn:aws:iam::aws:policy";
    world.call(&admin, &format!("{attach}/readonly")).unwrap();
    assert!(world.call(&admin, &format!("{attach}/administratoraccess")).is_err());
    for form in [
        "GetUser&UserName=ANN",
        "UpdateUser&UserName=admin&NewPath=/ops/",
        &format!("{attach}/AdministratorAccess"),
    ] {
        assert_eq!(world.call(&admin, form), Err(AccessDenied), "{form}");
    }
    assert_eq!(world.call(&world.user("ann"), "GetUser&UserName=nobody"), Err(AccessDenied));
}

#[test]
fn a_user_cannot_take_over_a_key_or_reach_those_of_the_root() {
    let mut world = World::new();
    world.run(&world.root(OURS), |tx| tx.add_key(None, &key("ROOT"))).unwrap();
    let admin = world.admin(&allow("*", "*"));
    assert_eq!(world.call(&admin, "DeleteAccessKey&AccessKeyId=ROOT"), Err(NoSuchEntity));
    assert_eq!(world.run(&admin, |tx| Ok(tx.visible_keys()?.len())), Ok(1));
    let mut add =
        |id: &str| world.run(&admin, |tx| Ok(tx.add_key(None, &key(id))?.1.unwrap().name));
    assert_eq!([add("ROOT"), add("KEY")], [Err(EntityAlreadyExists), Err(EntityAlreadyExists)]);
    for number in 0..100 {
        assert_eq!(add(&format!("KEY{number}")), Ok("admin".into()));
    }
    assert_eq!(add("LAST"), Err(LimitExceeded));
}

#[test]
fn a_recreated_user_inherits_nothing() {
    let (mut world, parameters) = populated();
    for action in ["AddUserToGroup", "PutUserPolicy", "AttachUserPolicy", "PutGroupPolicy"] {
        world.ok(&format!("{action}&{parameters}"));
    }
    assert_eq!(world.user("ann").policies.len(), 3);
    for action in ["DeleteUser", "DeleteGroup", "DeletePolicy"] {
        world.refuses(DeleteConflict, &format!("{action}&{parameters}"));
    }
    let deleter = world.admin(&allow("iam:DeleteUser", "*"));
    assert_eq!(world.run(&deleter, |tx| tx.purge_user("ann")), Err(AccessDenied));
    world.run(&world.root(OURS), |tx| tx.purge_user("ann")).unwrap();
    assert!(world.directory.named::<User>(OURS, "ann").is_none());
    world.ok("CreateUser&UserName=ann");
    assert!(world.user("ann").policies.is_empty());
    assert!(!world.directory.is_key_taken("KEY"));
}

#[test]
fn bad_input_gets_the_code_that_aws_uses() {
    let mut world = World::new();
    let (tag, put) = (
        "TagUser&UserName=ann&Tags.member",
        "PutUserPolicy&UserName=ann&PolicyName=p&PolicyDocument",
    );
    for (code, form) in [
        (InvalidAction, "Nothing"),
        (ValidationError, "CreateUser"),
        (ValidationError, "CreateUser&UserName=a/b"),
        (ValidationError, "CreateUser&UserName=%ff"),
        (ValidationError, "CreateUser&UserName=a&UserName=b"),
        (ValidationError, "CreateUser&UserName=a&Path=/x"),
        (ValidationError, "ListUsers&MaxItems=0"),
        (ValidationError, &format!("{tag}.2.Key=k&Tags.member.2.Value=v")),
        (InvalidInput, &format!("{tag}.1.Key=AWS:k&Tags.member.1.Value=v")),
        (InvalidInput, "CreateOpenIDConnectProvider&Url=https://aws"),
        (EntityAlreadyExists, "CreateUser&UserName=ANN"),
        (EntityAlreadyExists, "UpdateUser&UserName=admin&NewUserName=Ann"),
        (NotImplemented, "CreateUser&UserName=a&PermissionsBoundary=x"),
        (MalformedPolicyDocument, &format!("{put}=[")),
        (LimitExceeded, &format!("{put}={}", document(&allow("*", &arn(&"x".repeat(30_000)))))),
        (AccessDenied, "DeletePolicy&PolicyArn=arn:aws:iam::aws:policy/readonly"),
    ] {
        world.refuses(code, form);
    }
}
