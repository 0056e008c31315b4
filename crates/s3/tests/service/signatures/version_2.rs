//! Signature Version 2.

use super::wire::{NOW, Wire, populated};
use crate::support::{ACCESS, Call, Form, SECRET, call, encode};
use ashlar_s3::SignatureRules;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};

/// Signs a path-style call whose query has only signed parameters, in sorted order. URLs last a minute.
pub(super) fn signed(call: &Call, presigned: bool) -> Wire {
    let mut wire = Wire::of(call.clone().form(Form::Anonymous));
    let now = NOW + jiff::SignedDuration::from_secs(call.skew);
    let time = match (presigned, wire.header("x-amz-date")) {
        (true, _) => (now.as_second() + 60).to_string(),
        (false, "") => now.strftime("%a, %d %b %Y %T GMT").to_string(),
        (false, _) => String::new(),
    };
    let amz = wire.headers.iter().filter(|(name, _)| name.starts_with("x-amz-"));
    let amz: String = amz.map(|(name, value)| format!("{name}:{value}\n")).collect();
    let (md5, kind) = (wire.header("content-md5"), wire.header("content-type"));
    let text = format!("{}\n{md5}\n{kind}\n{time}\n{amz}{}", call.method, call.target);
    let mac = Hmac::<sha1::Sha1>::new_from_slice(call.secret.as_bytes()).unwrap();
    let signature = STANDARD.encode(mac.chain_update(text).finalize().into_bytes());
    if presigned {
        let signature = encode(&signature);
        wire.append_query(&format!("AWSAccessKeyId={ACCESS}&Expires={time}&Signature={signature}"));
    } else {
        wire.set("date", &time);
        wire.set("authorization", &format!("AWS {ACCESS}:{signature}"));
    }
    wire
}

/// The signatures are from boto3's `generate_presigned_url` with default settings.
#[test]
fn urls_from_boto3_work_in_both_addressing_styles() {
    let client = populated();
    let disposition = "/k?response-content-disposition=attachment%3B%20filename%3D%22a%26b%22";
    let upload = "/a%20b%2B%C3%BC~?content-type=text%2Fx&x-amz-meta-a=b%20c";
    for (method, target, signature) in [
        ("GET", "?list-type=2&prefix=a", "rnqCwLXBCMj0i5xScX6njfEf4J4%3D"),
        ("GET", "?versioning", "JAKZyTIq0%2Fqi6SV5D0%2BwhsZXm0o%3D"),
        ("GET", disposition, "OZ3rI6xNCqhiu8XtXBePDCAnQxA%3D"),
        ("POST", "/k?uploads", "sjYzQ%2FRJ4FtzQklIQSWaD3TysJM%3D"),
        ("PUT", upload, "EA%2FqDec%2BuzLZlE10xL%2FtW03QLrM%3D"),
    ] {
        let target =
            format!("{target}&AWSAccessKeyId={ACCESS}&Signature={signature}&Expires=1800003600");
        let mut wire = Wire::of(call(method, &format!("/bkt{target}")).form(Form::Anonymous));
        wire.send(&client).is(200);
        wire.target = format!("/{}", target.trim_start_matches('/'));
        wire.set("host", "bkt.s3.test");
        wire.send(&client).is(200);
        wire.set("host", "other.s3.test");
        wire.send(&client).is_error(403, "SignatureDoesNotMatch");
    }
    let stored = Wire::of(call("GET", "/bkt/a%20b%2B%C3%BC~")).send(&client);
    assert_eq!(stored.header("content-type"), Some("text/x"));
    assert_eq!(stored.header("x-amz-meta-a"), Some("b c"));
}

#[test]
fn time_and_secret_are_checked() {
    let client = populated();
    let get = |skew| call("GET", "/bkt/k").with(|call| call.skew = skew);
    signed(&get(-60), true).send(&client).is(200);
    signed(&get(-61), true).send(&client).is_error(403, "AccessDenied");
    signed(&get(900), false).send(&client).is(200);
    for skew in [-901, 901] {
        signed(&get(skew), false).send(&client).is_error(403, "RequestTimeTooSkewed");
    }
    for (time, status) in [("08:00:00 +0000", 200), ("08:00:00 UTC", 200), ("07:00:00 GMT", 403)] {
        let dated = get(0).header("x-amz-date", format!("Fri, 15 Jan 2027 {time}"));
        let mut wire = signed(&dated, false);
        // Date is unsigned here and must not renew an old request.
        wire.set("date", "Fri, 15 Jan 2027 08:00:00 GMT");
        wire.send(&client).is(status);
    }
    let wrong = get(0).with(|call| call.secret = SECRET.to_uppercase());
    for presigned in [false, true] {
        signed(&wrong, presigned).send(&client).is_error(403, "SignatureDoesNotMatch");
    }
}

#[test]
fn parameters_cannot_be_added_or_hidden() {
    let client = populated();
    for added in
        ["encryption", "publicAccessBlock", "attributes", "uploadId=1", "X-Amz-Acl=private"]
    {
        let mut wire = signed(&call("GET", "/bkt"), true);
        wire.append_query("v=3");
        wire.send(&client).is(200);
        wire.append_query(added);
        wire.send(&client).is_error(403, "SignatureDoesNotMatch");
    }
    let mut wire = signed(&call("GET", "/bkt/k?response-expires=0&versionId=null"), true);
    wire.send(&client).is(200);
    wire.target = wire.target.replace("&versionId=", "%26versionId%3D");
    wire.send(&client).is_error(400, "InvalidArgument");
}

#[test]
fn extensions_cannot_be_added_to_a_url() {
    let client = populated();
    for (target, added, code) in [
        ("/bkt", "metadata=true", "AccessDenied"),
        ("/bkt/", "list-type=2&%6detadata=tru%65", "AccessDenied"),
        ("/bkt?versions", "metadata=true&metadata=false", "AccessDenied"),
        ("/bkt", "search", "SignatureDoesNotMatch"),
        ("/bkt", "changes", "SignatureDoesNotMatch"),
        ("/bkt", "changeFeed", "SignatureDoesNotMatch"),
        ("/bkt", "events=s3:ObjectCreated:*", "SignatureDoesNotMatch"),
        ("/bkt", "replica", "SignatureDoesNotMatch"),
        ("/bkt", "x-amz-ashlar-at=v1", "SignatureDoesNotMatch"),
        ("/bkt/k", "X-Amz-Ashlar-At=v1", "SignatureDoesNotMatch"),
        ("/bkt/k", "transform=thumb", "SignatureDoesNotMatch"),
        ("/bkt/k", "attributes", "SignatureDoesNotMatch"),
        ("/bkt?search", "tag:secret=*", "AccessDenied"),
        ("/bkt?changes", "temporary", "AccessDenied"),
        ("/bkt?events", "prefix=", "AccessDenied"),
        ("/bkt?replica", "from=00", "AccessDenied"),
    ] {
        let mut wire = signed(&call("GET", target), true);
        wire.append_query(added);
        wire.send(&client).is_error(403, code);
    }
}

#[test]
fn options_that_clients_do_not_sign_still_work() {
    let client = populated();
    for (target, added, presigned) in [
        ("/bkt", "list-type=2&prefix=k&delimiter=/&fetch-owner=true&encoding-type=url", true),
        ("/bkt", "metadata=false", true),
        ("/bkt/k", "metadata=true", true),
        ("/bkt", "list-type=2&prefix=absent&metadata=true", false),
    ] {
        let mut wire = signed(&call("GET", target), presigned);
        wire.append_query(added);
        wire.send(&client).is(200);
    }
}

#[test]
fn it_can_be_turned_off() {
    let mut client = populated();
    let mut rules = SignatureRules::default();
    rules.version_2 = false;
    client.service = client.service.with_signature_rules(rules);
    for presigned in [false, true] {
        signed(&call("GET", "/bkt/k"), presigned).send(&client).is_error(400, "InvalidRequest");
    }
    Wire::of(call("GET", "/bkt/k")).send(&client).is(200);
}
