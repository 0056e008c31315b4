//! IAM forms and web identity tokens: parsing never panics, and no action succeeds for a user without
//! policies.

use ashlar_auth::Directory;
use ashlar_iam::{Token, Transaction, execute_form};
use ashlar_s3::access::{Caller, Origin};
use ashlar_types::identity::{FIRST_ACCOUNT, IdentityChange, User};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        "Action=CreateUser&UserName=b&Path=/%3C/&Tags.member.1.Key=%C3%A9&Tags.member.1.Value=",
        "Action=ListPolicies&Scope=AWS&MaxItems=2&Marker=aws/b",
        "Action=UpdateUser&UserName=a&NewUserName=b",
        "Action=AttachUserPolicy&UserName=a&PolicyArn=arn:aws:iam::aws:policy/readonly",
        "Action=CreateOpenIDConnectProvider&Url=https://id.test/a&ClientIDList.member.1=c",
        r#"{"alg":"RS256","iss":"https://id.test","sub":"s","aud":["a"],"exp":1,"groups":[]}"#,
    ];
    seeds.map(Vec::from).into()
}

pub(crate) fn run(input: &[u8]) {
    let part = BASE64_URL_SAFE_NO_PAD.encode(input);
    drop(Token::parse(&format!("{part}.{part}.{part}")));
    drop(Token::parse(&String::from_utf8_lossy(input)));

    let (account, path) = (FIRST_ACCOUNT.into(), "/".into());
    let user = User { id: "A".into(), name: "a".into(), account, path, ..User::default() };
    let mut directory = Directory::default();
    directory.apply(IdentityChange::Put(user.clone().into()));
    let execute = |caller: Caller| {
        execute_form(
            &mut Transaction::new(&directory, &caller, Origin::default(), &|_| "B".into()),
            input,
        )
    };
    assert!(execute(directory.user_caller(&user)).is_err(), "an action needed no permission");
    if let Ok(xml) = execute(Caller::first_root()) {
        assert_eq!(
            xml.matches('<').count(),
            2 * xml.matches("</").count(),
            "unescaped text: {xml}"
        );
    }
}
