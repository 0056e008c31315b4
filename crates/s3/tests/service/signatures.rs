//! Who may act: every form of signature is taken, every lie is refused with its code, and nothing of it is stored.

mod oracle;
mod tampering;
mod version_2;
mod wire;

use crate::support::{Form, OWNER, REGION, call, client_in, encode, sign, with_bucket};
use ashlar_s3::SignatureRules;

/// CRC32 of `body`, as a trailer.
fn crc32(body: &[u8]) -> (String, String) {
    use base64::Engine as _;
    let sum =
        u32::try_from(crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, body)).unwrap();
    (
        "x-amz-checksum-crc32".into(),
        base64::engine::general_purpose::STANDARD.encode(sum.to_be_bytes()),
    )
}

fn body() -> Vec<u8> {
    (0..17_321_u32).map(|at| u8::try_from(at % 251).unwrap()).collect()
}

#[tokio::test]
async fn every_form_of_signature_stores_the_same_bytes() {
    let client = with_bucket().await;
    for form in [
        Form::Hashed,
        Form::Unsigned,
        Form::Presigned(60),
        Form::Chunks,
        Form::ChunksTrailer,
        Form::UnsignedTrailer,
    ] {
        let trailing = matches!(form, Form::ChunksTrailer | Form::UnsignedTrailer);
        let target = format!("/bkt/k%20{form:?}%2B/a//b").replace(['(', ')'], "_");
        let put = call("PUT", &target).body(body()).form(form).with(|call| {
            call.trailer = trailing.then(|| crc32(&body()));
        });
        client.send(put).await.is(200);
        let got = client.send(call("GET", &target).form(Form::Presigned(5))).await;
        assert_eq!(got.is(200).body, body(), "{form:?}");
        assert_eq!(got.header("content-encoding"), None, "aws-chunked is not what the object is");
    }
}

#[tokio::test]
async fn lies_about_the_body_store_nothing() {
    let client = with_bucket().await;
    let flip = |mut body: Vec<u8>| {
        body[9000] ^= 1;
        body
    };
    let cut = |mut body: Vec<u8>| {
        body.truncate(9000);
        body
    };
    let cut_before_the_end = |mut body: Vec<u8>| {
        let end = body.windows(4).rposition(|at| at == b"\r\n0;").unwrap();
        body.truncate(end + 2);
        body
    };
    type Tamper = fn(Vec<u8>) -> Vec<u8>;
    let cases: [(Form, Tamper, u16, &str); 8] = [
        (Form::Hashed, flip, 400, "XAmzContentSHA256Mismatch"),
        (Form::Hashed, cut, 400, "IncompleteBody"),
        (Form::Unsigned, cut, 400, "IncompleteBody"),
        (Form::Chunks, flip, 403, "SignatureDoesNotMatch"),
        (Form::Chunks, cut, 400, "IncompleteBody"),
        (Form::Chunks, cut_before_the_end, 400, "IncompleteBody"),
        (Form::ChunksTrailer, flip, 403, "SignatureDoesNotMatch"),
        (Form::UnsignedTrailer, flip, 400, "BadDigest"),
    ];
    for (form, tamper, status, code) in cases {
        let put = call("PUT", "/bkt/lie").body(body()).form(form).with(|call| {
            call.tamper = tamper;
            let trailing = matches!(form, Form::ChunksTrailer | Form::UnsignedTrailer);
            call.trailer = trailing.then(|| crc32(&body()));
        });
        client.send(put).await.is_error(status, code);
        client.get("/bkt/lie").await.is_error(404, "NoSuchKey");
    }
}

#[tokio::test]
async fn a_trailer_that_was_announced_must_come_and_be_signed() {
    let client = with_bucket().await;
    let without = call("PUT", "/bkt/k")
        .body("abc")
        .form(Form::UnsignedTrailer)
        .header("x-amz-trailer", "x-amz-checksum-crc32");
    client.send(without).await.is_error(400, "InvalidRequest");
    let forged = call("PUT", "/bkt/k").body("abc").form(Form::ChunksTrailer).with(|call| {
        call.trailer = Some(crc32(b"abc"));
        call.tamper = |body| {
            let text = String::from_utf8(body).unwrap();
            text.replace("x-amz-checksum-crc32:N", "x-amz-checksum-crc32:M").into_bytes()
        };
    });
    client.send(forged).await.is_error(403, "SignatureDoesNotMatch");
    client.get("/bkt/k").await.is_error(404, "NoSuchKey");
}

#[tokio::test]
async fn wrong_keys_dates_and_regions_have_their_codes() {
    let client = with_bucket().await;
    let get = || call("GET", "/bkt?list-type=2");
    client.send(get().form(Form::Anonymous)).await.is_error(403, "AccessDenied");
    client
        .send(get().with(|c| c.access = "AKIANOBODY".into()))
        .await
        .is_error(403, "InvalidAccessKeyId");
    client
        .send(get().with(|c| c.secret = "wrong".into()))
        .await
        .is_error(403, "SignatureDoesNotMatch");
    for skew in [-16 * 60, 16 * 60] {
        client.send(get().with(|c| c.skew = skew)).await.is_error(403, "RequestTimeTooSkewed");
    }
    client.send(get().with(|c| c.skew = -14 * 60)).await.is(200);
    let elsewhere = client.send(get().with(|c| c.region = "mars-1".into())).await;
    assert_eq!(elsewhere.is_error(400, "AuthorizationHeaderMalformed").one("Region"), REGION);
    let head = client.send(call("HEAD", "/bkt/k").with(|c| c.region = "mars-1".into())).await;
    assert_eq!(head.is(400).header("x-amz-bucket-region"), Some(REGION));
    let presigned =
        |seconds, skew| get().form(Form::Presigned(seconds)).with(move |c| c.skew = skew);
    client.send(presigned(60, -50)).await.is(200);
    client.send(presigned(0, 0)).await.is_error(403, "AccessDenied");
    client.send(presigned(60, -70)).await.is_error(403, "AccessDenied");
    client.send(presigned(604_800, -100_000)).await.is(200);
    client.send(presigned(604_801, 0)).await.is_error(400, "AuthorizationQueryParametersError");
    client.send(presigned(60, 3600)).await.is_error(403, "RequestTimeTooSkewed");
    client
        .send(presigned(60, 0).with(|c| c.secret = "wrong".into()))
        .await
        .is_error(403, "SignatureDoesNotMatch");
}

#[tokio::test]
async fn other_ways_of_signing_are_refused() {
    let client = with_bucket().await;
    let with = |name: &str, value: &str| {
        let (name, value) = (name.to_owned(), value.to_owned());
        call("GET", "/bkt").form(Form::Anonymous).with(|c| c.unsigned = vec![(name, value)])
    };
    client
        .send(with("authorization", "Bearer x"))
        .await
        .is_error(400, "AuthorizationHeaderMalformed");
    let twice = call("GET", "/bkt").form(Form::Presigned(60)).with(|c| {
        c.unsigned = vec![("authorization".into(), "AWS4-HMAC-SHA256 Credential=x".into())];
    });
    client.send(twice).await.is_error(400, "InvalidArgument");
    let form = call("POST", "/bkt")
        .header("content-type", "multipart/form-data; boundary=x")
        .body("--x--");
    client.send(form.clone().form(Form::Anonymous)).await.is_error(400, "InvalidArgument");
    client.send(form).await.is_error(412, "PreconditionFailed");
    let not_a_form = call("POST", "/bkt/k?uploads").header("content-type", "multipart/form-data");
    client.send(not_a_form).await.is(200);
    let token = call("GET", "/bkt").header("x-amz-security-token", "t");
    client.send(token).await.is_error(400, "InvalidToken");
}

#[tokio::test]
async fn headers_that_act_must_be_signed() {
    let client = with_bucket().await;
    let slipped_in = call("PUT", "/bkt/k").body("abc").with(|c| {
        c.unsigned = vec![("x-amz-meta-colour".into(), "red".into())];
    });
    client.send(slipped_in).await.is_error(403, "AccessDenied");
    client.get("/bkt/k").await.is_error(404, "NoSuchKey");
}

/// Whoever has seen a signed request could else add to it what he likes.
#[tokio::test]
async fn s1_a_header_is_not_signed_because_its_name_stands_there_in_capitals() {
    let client = with_bucket().await;
    let mut request = sign(&call("PUT", "/bkt/k").body("abc"));
    let claims = request.headers()["authorization"].to_str().unwrap();
    let claims = claims.replace("SignedHeaders=", "SignedHeaders=X-Amz-Meta-Colour;");
    request.headers_mut().insert("authorization", claims.parse().unwrap());
    request.headers_mut().insert("x-amz-meta-colour", "red".parse().unwrap());
    assert_eq!(Box::pin(client.service.call(request)).await.status(), 403);
    client.get("/bkt/k").await.is_error(404, "NoSuchKey");
}

#[tokio::test]
async fn a_presigned_url_may_carry_headers_in_its_query() {
    let client = with_bucket().await;
    let put = call("PUT", "/bkt/k?x-amz-meta-colour=red&x-id=PutObject")
        .body("abc")
        .form(Form::Presigned(60));
    client.send(put).await.is(200);
    assert_eq!(client.get("/bkt/k").await.header("x-amz-meta-colour"), Some("red"));
    let unknown = call("PUT", "/bkt/k?x-amz-acl=public-read").body("abc").form(Form::Presigned(60));
    client.send(unknown).await.is_error(400, "AccessControlListNotSupported");
}

#[tokio::test]
async fn the_expected_owner_is_compared() {
    let client = with_bucket().await;
    let expecting = |owner: &str| call("GET", "/bkt").header("x-amz-expected-bucket-owner", owner);
    client.send(expecting(OWNER)).await.is(200);
    client.send(expecting("somebody")).await.is_error(403, "AccessDenied");
}

#[tokio::test]
async fn a_bucket_may_stand_in_the_host() {
    let client = with_bucket().await;
    let at = |method: &str, target: &str, host: &str| {
        let host = host.to_owned();
        call(method, target).with(|c| c.host = host)
    };
    client.send(at("PUT", "/a/b", "bkt.s3.test:9000").body("abc")).await.is(200);
    assert_eq!(client.get("/bkt/a/b").await.is(200).text(), "abc");
    assert_eq!(client.send(at("GET", "/bkt/a/b", "s3.test")).await.is(200).text(), "abc");
    let listed = client.send(at("GET", "/?list-type=2", "bkt.s3.test")).await;
    assert_eq!(listed.is(200).one("Key"), "a/b");
}

#[tokio::test]
async fn the_classic_region_has_its_ways() {
    let client = client_in("us-east-1");
    let classic =
        |method: &str, target: &str| call(method, target).with(|c| c.region = "us-east-1".into());
    client.send(classic("PUT", "/abc")).await.is(200);
    client.send(classic("PUT", "/abc")).await.is(200);
    let location = client.send(classic("GET", "/abc?location")).await;
    assert!(location.is(200).text().ends_with("/\"></LocationConstraint>"), "{}", location.text());
}

#[tokio::test]
async fn any_region_works_unless_one_is_configured() {
    for (configured, strict_region, status) in [
        ("us-east-1", None, 200),
        ("us-east-1", Some(true), 400),
        ("RegionOne", None, 400),
        ("RegionOne", Some(false), 200),
    ] {
        let mut client = client_in(configured);
        let mut rules = SignatureRules::default();
        rules.strict_region = strict_region;
        client.service = client.service.with_signature_rules(rules);
        let signed =
            |method, target, region: &str| call(method, target).with(|c| c.region = region.into());
        client.send(signed("PUT", "/bkt", configured)).await.is(200);
        for region in ["auto", "eu-west-1", "aws-global", "US", "my_site.1", ""] {
            for form in [Form::Hashed, Form::Presigned(60), Form::Chunks] {
                client.send(signed("PUT", "/bkt/k", region).body("a").form(form)).await.is(status);
            }
            client.send(signed("GET", "/bkt?location", region)).await.is(200);
        }
        let location = "<LocationConstraint>eu-west-1</LocationConstraint>";
        let xml = format!("<CreateBucketConfiguration>{location}</CreateBucketConfiguration>");
        client.send(signed("PUT", "/other", configured).body(xml)).await.is(status);
    }
}

#[tokio::test]
async fn the_empty_checksum_is_a_placeholder_only_in_a_presigned_query() {
    let client = with_bucket().await;
    let create = call("POST", "/bkt/k?uploads").header("x-amz-checksum-algorithm", "SHA1");
    let created = client.send(create).await;
    let part = format!("partNumber=1&uploadId={}", created.one("UploadId"));
    let put =
        |query: &str| call("PUT", &format!("/bkt/k?{query}")).body("abc").form(Form::Presigned(60));
    for (algorithm, empty) in [
        ("crc32", "AAAAAA=="),
        ("crc32c", "AAAAAA=="),
        ("crc64nvme", "AAAAAAAAAAA="),
        ("sha1", "2jmj7l5rSw0yVb/vlWAYkK/YBwk="),
        ("sha256", "47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU="),
    ] {
        let name = format!("x-amz-checksum-{algorithm}");
        let query = format!("{name}={}&x-amz-sdk-checksum-algorithm={algorithm}", encode(empty));
        assert_ne!(client.send(put(&query)).await.is(200).header(&name).unwrap(), empty);
        client.send(put(&format!("{query}&{part}"))).await.is(200);
        client.send(put("").header(&name, empty)).await.is_error(400, "BadDigest");
        client.send(put(&query).form(Form::Hashed)).await.is_error(400, "BadDigest");
        client.send(put(&query.replacen(&empty[..2], "BB", 1))).await.is_error(400, "BadDigest");
    }
}

#[tokio::test]
async fn a_path_may_be_signed_as_it_is_sent() {
    let client = with_bucket().await;
    client.put("a%2fb=c%7E", "abc").await.is(200);
    assert_eq!(client.get("/bkt/a/b%3Dc~").await.is(200).text(), "abc");
}
