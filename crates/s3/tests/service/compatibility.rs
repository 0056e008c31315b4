//! Which requests are ignored, served or rejected, compared with S3 and RFC 9110.

use crate::support::{Call, Client, Form, call, sign, with_bucket};
use http_body_util::BodyExt as _;

/// The ETag of `abc`.
pub(crate) const ABC: &str = "\"900150983cd24fb0d6963f7d28e17f72\"";
const REDIRECT: &str = "x-amz-website-redirect-location";

pub(crate) async fn with_object() -> Client {
    let client = with_bucket().await;
    client.put("k", "abc").await.is(200);
    client
}

pub(crate) fn copy_to(key: &str) -> Call {
    call("PUT", &format!("/bkt/{key}")).header("x-amz-copy-source", "/bkt/k")
}

/// Uploads `abc` as the only part of the key `m`, and returns the upload id and its completion.
pub(crate) async fn upload(client: &Client) -> (String, Call) {
    let id = client.send(call("POST", "/bkt/m?uploads")).await.one("UploadId").to_owned();
    client.put(&format!("m?partNumber=1&uploadId={id}"), "abc").await.is(200);
    let part = format!("<PartNumber>1</PartNumber><ETag>{ABC}</ETag><Size>3</Size><ChecksumSHA1/>");
    let xml = format!("<CompletedMultipartUpload><Part>{part}</Part></CompletedMultipartUpload>");
    let complete = call("POST", &format!("/bkt/m?uploadId={id}")).body(xml);
    (id, complete)
}

/// Adds headers after signing, so that a name can appear on several lines.
fn with_lines(mut call: Call, name: &str, lines: &[&str]) -> Call {
    call.unsigned.extend(lines.iter().map(|line| (name.to_owned(), (*line).to_owned())));
    call
}

#[tokio::test]
async fn unknown_and_empty_parameters_are_ignored() {
    let client = with_object().await;
    for query in
        ["v=3", "v=1&v=2", "session=42", "prefix=a", "response-etag=x", "response-expires="]
    {
        client.put(&format!("k?{query}"), "abc").await.is(200);
        let got =
            client.send(call("GET", &format!("/bkt/k?{query}")).form(Form::Presigned(60))).await;
        assert_eq!(
            (got.is(200).text(), got.header("etag"), got.header("expires")),
            ("abc", Some(ABC), None)
        );
    }
    for query in [
        "list-type=2&metadata=true",
        "list-type=2&continuation-token=",
        "list-type=2&marker=z",
        "list-type=1",
        "versions&metadata=true",
    ] {
        assert_eq!(client.get(&format!("/bkt?{query}")).await.is(200).all("Key"), ["k"], "{query}");
    }
    assert!(client.get("/?bucket-region=elsewhere").await.is(200).all("Name").is_empty());
}

#[tokio::test]
async fn unknown_empty_and_inapplicable_headers_are_ignored() {
    let client = with_object().await;
    for (name, value) in [
        ("x-amz-bypass-governance-retention", "true"),
        ("x-amz-request-payer", "requester"),
        ("x-amz-mfa", "1 2"),
        ("x-amz-new-thing", "1"),
        ("x-amz-tagging", ""),
        ("x-amz-acl", ""),
        ("x-amz-acl", "bucket-owner-read"),
        ("x-amz-storage-class", ""),
        ("x-amz-checksum-crc32", ""),
        ("x-amz-expected-bucket-owner", ""),
        ("x-amz-security-token", ""),
        ("x-amz-object-lock-legal-hold", "OFF"),
        ("x-amz-server-side-encryption-bucket-key-enabled", "false"),
        ("range", "bytes=0-1"),
        ("if-none-match", ""),
    ] {
        client.send(call("PUT", "/bkt/d").header(name, value).body("abc")).await.is(200);
        let delete = call("POST", "/bkt?delete")
            .body("<Delete><Object><Key>d</Key><VersionId/></Object></Delete>");
        client.send(delete.header(name, value)).await.is(200);
        client.get("/bkt/d").await.is(404);
    }
    for (name, value) in
        [("x-amz-acl", "public-read"), ("x-amz-storage-class", "GLACIER"), ("x-amz-meta-a", "b")]
    {
        client.send(call("GET", "/bkt/k").header(name, value)).await.is(200);
    }
}

#[tokio::test]
async fn a_missing_operation_is_named_and_changes_nothing() {
    let client = with_object().await;
    for (method, target, name) in [
        ("PUT", "/bkt?accelerate&v=1", "PutBucketAccelerateConfiguration"),
        ("GET", "/bkt?metrics", "ListBucketMetricsConfigurations"),
        ("GET", "/bkt?metrics&id=1", "GetBucketMetricsConfiguration"),
        ("PUT", "/bkt/k?annotation", "PutObjectAnnotation"),
        ("PUT", "/bkt/k?renameObject", "RenameObject"),
        ("DELETE", "/bkt/k?annotation", "DeleteObjectAnnotation"),
        ("POST", "/bkt/k?restore", "RestoreObject"),
        ("POST", "/bkt/k?select&select-type=2", "SelectObjectContent"),
    ] {
        let answer = client.send(call(method, target)).await;
        assert_eq!(
            answer.is_error(501, "NotImplemented").one("Message"),
            format!("{name} is not implemented")
        );
    }
    assert_eq!(client.get("/bkt/k").await.text(), "abc");
}

#[tokio::test]
async fn a_misdirected_write_changes_nothing() {
    let client = with_object().await;
    for (method, target) in [
        ("DELETE", "/bkt/?uploadId=1"),
        ("DELETE", "/bkt/?versionId=null"),
        ("DELETE", "/bkt/k?policy"),
        ("PUT", "/bkt/k?versioning"),
        ("PUT", "/bkt/k?partNumber=1"),
        ("PUT", "/bkt/k?versionId=null"),
        ("DELETE", "/bkt?policy&cors"),
    ] {
        client.send(call(method, target)).await.is(400);
    }
    for (name, value) in [
        ("content-range", "bytes 0-0/3"),
        ("x-amz-copy-source", ""),
        ("x-amz-storage-class", "COLD"),
        ("x-amz-acl", "x"),
    ] {
        client.send(call("PUT", "/bkt/k").header(name, value).body("x")).await.is(400);
    }
    assert_eq!(
        client.send(call("DELETE", "/bkt/k?acl")).await.is(405).header("allow"),
        Some("GET, PUT")
    );
    assert_eq!(client.get("/bkt/k").await.text(), "abc");
}

#[tokio::test]
async fn only_the_private_acl_can_be_set_by_default() {
    let client = with_object().await;
    for target in ["/bkt?acl", "/bkt/k?acl"] {
        let (put, acl) = (|| call("PUT", target), client.get(target).await);
        client.send(put().header("x-amz-acl", "private")).await.is(200);
        client.send(put().body(acl.text())).await.is(200);
        client
            .send(put().header("x-amz-acl", "public-read"))
            .await
            .is_error(400, "AccessControlListNotSupported");
        client
            .send(put().body(acl.text().replace("FULL_CONTROL", "READ")))
            .await
            .is_error(400, "AccessControlListNotSupported");
        client.send(put().body(acl.text().replace("<ID>", "<ID>other"))).await.is(403);
    }
    assert_eq!(client.get("/bkt/k").await.text(), "abc");
}

#[tokio::test]
async fn preconditions_and_ranges_accept_the_forms_of_rfc_9110() {
    let client = with_object().await;
    let (weak, past) = (&*format!("W/{ABC}"), "Sat, 03 Oct 2020 08:00:00 GMT");
    for (name, lines, status) in [
        ("if-unmodified-since", &["Sat Oct  3 08:00:00 2020"][..], 412),
        ("if-unmodified-since", &["Saturday, 03-Oct-20 08:00:00 GMT"], 412),
        ("if-unmodified-since", &[past, past], 200),
        ("if-modified-since", &["Tue Jan  1 00:00:00 2030"], 304),
        ("if-match", &[weak], 412),
        ("if-match", &["\"a,*,b\""], 412),
        ("if-match", &["\"x\",", ABC], 200),
        ("if-none-match", &["\"x\"", weak], 304),
        ("if-none-match", &["\"*\""], 200),
        ("range", &["Bytes=0-1,"], 206),
    ] {
        let got = client.send(with_lines(call("GET", "/bkt/k"), name, lines)).await;
        assert_eq!(got.status, status, "{name}: {lines:?}");
    }
    for (validator, status) in [(ABC, 206), (weak, 200), ("*", 200)] {
        client
            .send(call("GET", "/bkt/k").header("range", "bytes=0-1").header("if-range", validator))
            .await
            .is(status);
    }
    for (lines, status) in [(&[weak][..], 412), (&[""], 412), (&["\"x\"", ABC], 200)] {
        client.send(with_lines(call("PUT", "/bkt/k"), "if-match", lines)).await.is(status);
    }
}

#[tokio::test]
async fn not_modified_repeats_the_caching_headers() {
    let client = with_bucket().await;
    let put = call("PUT", "/bkt/k").header("expires", "0").body("abc");
    client.send(with_lines(put, "cache-control", &["public", "max-age=5"])).await.is(200);
    for (target, expires) in [("/bkt/k", "0"), ("/bkt/k?response-expires=1", "1")] {
        let got = client.send(call("GET", target).header("if-none-match", ABC)).await;
        assert_eq!(got.is(304).header("cache-control"), Some("public,max-age=5"));
        assert_eq!(got.header("expires"), Some(expires));
    }
}

#[tokio::test]
async fn a_copy_takes_its_redirect_location_from_the_request_only() {
    let client = with_bucket().await;
    client
        .send(call("PUT", "/bkt/k").header(REDIRECT, "/old").header("x-amz-meta-a", "b"))
        .await
        .is(200);
    for (key, location) in [("c", None), ("c", Some("/new")), ("k", Some("/new"))] {
        // Without REPLACE, the request's metadata and tags are ignored.
        let copy =
            copy_to(key).header("x-amz-meta-a", "x".repeat(3000)).header("x-amz-tagging", "a=b");
        client.send(copy.header(REDIRECT, location.unwrap_or_default())).await.is(200);
        let got = client.get(&format!("/bkt/{key}")).await;
        assert_eq!((got.header(REDIRECT), got.header("x-amz-meta-a")), (location, Some("b")));
    }
}

#[tokio::test]
async fn a_copy_onto_itself_may_set_only_the_storage_class_or_checksum() {
    let client = with_object().await;
    client.send(copy_to("k").header("x-amz-storage-class", "STANDARD")).await.is(200);
    let summed = client.send(copy_to("k").header("x-amz-checksum-algorithm", "CRC32")).await;
    assert_eq!(summed.is(200).one("ChecksumCRC32"), "NSRBwg==");
}

#[tokio::test]
async fn completion_accepts_sdk_variants_and_reports_the_clients_scheme() {
    let client = with_bucket().await;
    let (_, complete) = upload(&client).await;
    assert_eq!(
        client.send(complete.clone()).await.is(200).one("Location"),
        "http://localhost:9000/bkt/m"
    );
    let mut over_tls = sign(&complete);
    over_tls.extensions_mut().insert(http::uri::Scheme::HTTPS);
    for request in [over_tls, sign(&complete.header("x-forwarded-proto", "https"))] {
        let body = client.service.call(request).await.collect().await.unwrap().to_bytes();
        assert!(String::from_utf8_lossy(&body).contains(">https://localhost:9000/bkt/m<"));
    }
}

#[tokio::test]
async fn domains_are_normalised_and_the_longest_one_applies() {
    use crate::support::{REGION, client_of, config};
    for domain in ["s3.test:9000", "*.s3.test", "S3.Test", ".s3.test.", "https://*.s3.test:443/"] {
        let domains = vec!["test".into(), domain.into()];
        let config = ashlar_s3::S3Config { domains, ..config(REGION) };
        let client = client_of(ashlar_s3::S3Service::new(with_bucket().await.backend, config));
        let at = |host: &str, call: Call| call.with(|call| call.host = host.into());
        let put = call("PUT", "/report.txt").body(domain);
        client.send(at("bkt.s3.test.:9000", put.clone())).await.is(200);
        assert_eq!(client.send(at("s3.test", call("GET", "/bkt/report.txt"))).await.text(), domain);
        assert!(client.send(at("bkt.other", put)).await.is(400).text().contains("s3.domains"));
    }
}
