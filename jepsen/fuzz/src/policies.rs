//! Policy documents: parsing and evaluation never panic, an unreadable policy denies, and a session
//! policy grants nothing by itself.

use ashlar_policy::{Context, Identity, Kind, Policies, Policy, Principal, Request, evaluate};
use std::borrow::Cow;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let elements = [
        r#""Sid":"é""#,
        r#""Principal":{"AWS":["*","111111111111","arn:aws:iam::1:user/a"]}"#,
        r#""Condition":{"ForAnyValue:StringNotLikeIfExists":{"a:Tag/b":["?*${*}",1]}}"#,
        r#""Condition":{"NotIpAddress":{"a":"10.0.0.0/8"},"DateLessThan":{"b":"2030-01-01"}}"#,
        r#""Condition":{"ArnNotLike":{"a":"arn:*:s3:::${b}"},"Null":{"b":false}}"#,
    ];
    let common = r#""Effect":"Allow","Action":"s3:*t","Resource":"arn:aws:s3:::b/*${a, 'x'}""#;
    let document = |element| {
        format!(r#"{{"Version":"2012-10-17","Statement":[{{{common},{element}}}]}}"#).into_bytes()
    };
    elements.map(document).into()
}

struct EveryKey;

impl Context for EveryKey {
    fn values(&self, _key: &str) -> Vec<Cow<'_, str>> {
        vec!["1".into()]
    }
}

pub(crate) fn run(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let allows = |is_root, policies: Policies<'_>| {
        let arn = "arn:aws:iam::1:user/a";
        let caller =
            Identity { account: "1", canonical_id: "1", is_root, arn, id: "a", session_arn: None };
        let request = Request {
            principal: Principal::Aws(caller),
            action: "s3:GetObject",
            resource: "arn:aws:s3:::b/é1",
            resource_account: "1",
            context: &EveryKey,
        };
        evaluate(&request, &policies).is_allowed()
    };
    let bucket = Policy::parse_or_deny(&text, Kind::Bucket);
    if allows(true, Policies { resource: Some(&bucket), ..Policies::default() }) {
        assert!(Policy::parse(&text, Kind::Bucket).is_ok(), "an unreadable policy allowed");
    }
    let session = &[Policy::parse_or_deny(&text, Kind::Session).into()];
    assert!(!allows(false, Policies { session, ..Policies::default() }));
}
