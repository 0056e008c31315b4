//! Who may assume a role, and for how long.

use super::world::{NOW_MS, OURS, THEIRS, World, allow, arn, document, trusting};
use crate::Code::{self, AccessDenied, MalformedPolicyDocument, ValidationError};
use crate::rules::sessions::{RoleRequest, Terms};
use ashlar_s3::access::Caller;
use ashlar_types::identity::{Account, IdentityChange};
use serde_json::{Value, json};

fn with_role(trust: &Value) -> World {
    let mut world = World::new();
    world.ok(&format!(
        "CreateRole&RoleName=r&MaxSessionDuration=7200&AssumeRolePolicyDocument={}",
        document(trust)
    ));
    world
}

fn assume(
    world: &World,
    caller: &Caller,
    seconds: u32,
    external_id: Option<&str>,
) -> Result<Caller, Code> {
    let terms = Terms { seconds: Some(seconds), ..Terms::default() };
    let request = RoleRequest { arn: &arn("role/r"), session_name: "job", terms };
    let (session, principal) =
        world.clone().run(caller, |tx| tx.assume_role(&request, external_id))?;
    assert_eq!(session.expires_ms, NOW_MS + u64::from(seconds) * 1000);
    Ok(principal)
}

#[test]
fn trust_in_a_user_ends_with_that_user() {
    let trust = trusting(&arn("user/admin"));
    let mut world = with_role(&trust);
    assume(&world, &world.user("admin"), 900, None).unwrap();
    world.ok("DeleteUser&UserName=admin");
    world.refuses(
        MalformedPolicyDocument,
        &format!("UpdateAssumeRolePolicy&RoleName=r&PolicyDocument={}", document(&trust)),
    );
    world.ok("CreateUser&UserName=admin");
    for caller in [world.admin(&allow("*", "*")), world.user("ann"), world.root(THEIRS)] {
        assert_eq!(assume(&world, &caller, 900, None).err(), Some(AccessDenied));
    }
}

#[test]
fn another_account_needs_its_own_permission_and_the_external_id() {
    let mut trust = trusting(THEIRS);
    trust["Condition"] = json!({"StringEquals": {"sts:ExternalId": "right"}});
    let mut world = with_role(&trust);
    let foreign = |caller| Caller { account: world.root(THEIRS).account, ..caller };
    let (permitted, other) =
        (foreign(world.admin(&allow("sts:AssumeRole", "*"))), foreign(world.user("ann")));
    assert_eq!(assume(&world, &permitted, 900, Some("right")).unwrap().account.id, OURS);
    for (caller, id) in [(&permitted, None), (&permitted, Some("wrong")), (&other, Some("right"))] {
        assert_eq!(assume(&world, caller, 900, id).err(), Some(AccessDenied));
    }
    let disabled = Account { id: OURS.into(), disabled: true, ..Account::default() };
    world.directory.apply(IdentityChange::Put(disabled.into()));
    assert_eq!(assume(&world, &permitted, 900, Some("right")).err(), Some(AccessDenied));
}

#[test]
fn durations_are_limited_by_role_chaining_and_key() {
    let mut world = with_role(&trusting("*"));
    let ann = world.user("ann");
    let session = assume(&world, &ann, 7200, None).unwrap();
    assume(&world, &session, 3600, None).unwrap();
    for (caller, seconds) in [(&ann, 899), (&ann, 7201), (&session, 3601)] {
        assert_eq!(assume(&world, caller, seconds, None).err(), Some(ValidationError));
    }
    world
        .run(&world.root(OURS), |tx| {
            tx.update_key(Some("ann"), "KEY", None, Some(Some(NOW_MS + 5)))
        })
        .unwrap();
    assert_eq!(world.run(&ann, |tx| Ok(tx.session_token("KEY", None)?.expires_ms)), Ok(NOW_MS + 5));
    let updater = world.admin(&allow("iam:UpdateAccessKey", "*"));
    assert_eq!(
        world.run(&updater, |tx| tx.update_key(Some("ann"), "KEY", None, Some(None))),
        Err(AccessDenied)
    );
}
