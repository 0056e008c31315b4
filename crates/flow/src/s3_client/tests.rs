use super::{S3Client, documents, origin};
use ashlar_host::Host;
use ashlar_outbound::Outbound;
use ashlar_sign::Credentials;
use http::Method;
use std::sync::Arc;

fn page(head: &str) -> String {
    let entry = |kind: &str| {
        format!(
            "<{kind}><Key> a+%2B&amp;&#1;</Key><IsLatest>false</IsLatest><Size>1</Size>\
             <LastModified>1970-01-01T00:00:01.5Z</LastModified></{kind}>"
        )
    };
    let entries = ["Version", "DeleteMarker", "Version"].map(entry).concat();
    format!("<ListVersionsResult>{head}{entries}</ListVersionsResult>")
}

#[test]
fn a_listing_keeps_its_order_and_is_decoded_only_if_it_says_so() {
    for (encoding, key) in [("", " a+%2B&\u{1}"), ("url", " a +&\u{1}")] {
        let head =
            format!("<IsTruncated>false</IsTruncated><EncodingType>{encoding}</EncodingType>");
        let entries = documents::versions(page(&head).as_bytes(), None).unwrap().entries;
        let found: Vec<_> =
            entries.iter().map(|it| (&*it.key, it.modified_ms, it.is_marker)).collect();
        assert_eq!(found, [(key, 1500, false), (key, 1500, true), (key, 1500, false)]);
    }
}

#[test]
fn an_incomplete_or_endless_listing_is_an_error() {
    let whole = page("<IsTruncated>true</IsTruncated><NextKeyMarker>a</NextKeyMarker>");
    let next = documents::versions(whole.as_bytes(), None).unwrap().next;
    assert!(documents::versions(whole.as_bytes(), next.as_ref()).is_err());
    let cut = (0..whole.len()).map(|length| whole[..length].to_owned());
    for text in cut.chain([page(""), page("<IsTruncated>true</IsTruncated>"), "<html/>".into()]) {
        assert!(documents::versions(text.as_bytes(), None).is_err(), "{text}");
    }
}

#[test]
fn an_endpoint_has_no_path_or_credentials() {
    assert_eq!(origin("http://old:9000/").as_deref(), Some("http://old:9000"));
    for endpoint in ["old:9000", "ftp://old", "http://a:b@old", "http://old/bucket", "http://old?a"]
    {
        assert_eq!(origin(endpoint), None, "{endpoint}");
    }
}

#[test]
fn a_bucket_is_fully_versioned_only_if_versioning_covers_every_key() {
    let keeps = |inner: &str| {
        let document = format!("<VersioningConfiguration>{inner}</VersioningConfiguration>");
        documents::is_fully_versioned(document.as_bytes())
    };
    assert!(keeps("<Status>Enabled</Status>"));
    for inner in [
        "",
        "<Status>Suspended</Status>",
        "<Status>Enabled</Status><ExcludeFolders>true</ExcludeFolders>",
        "<Status>Enabled</Status><ExcludedPrefixes><Prefix>a</Prefix></ExcludedPrefixes>",
    ] {
        assert!(!keeps(inner), "{inner}");
    }
}

#[test]
fn only_an_error_element_is_an_error_document() {
    let error = documents::error(b"<Error><Code>SlowDown</Code></Error>").unwrap();
    assert_eq!(error.raw_text("Code"), Some("SlowDown"));
    for body in ["", "<Error>", "<html><Code>SlowDown</Code></html>"] {
        assert!(documents::error(body.as_bytes()).is_none(), "{body}");
    }
}

#[test]
fn completion_numbers_the_parts_and_escapes_their_etags() {
    assert_eq!(
        documents::complete_upload(&["\"a\"".to_owned(), "<&".to_owned()]),
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>\"a\"</ETag></Part>\
         <Part><PartNumber>2</PartNumber><ETag>&lt;&amp;</ETag></Part></CompleteMultipartUpload>"
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_encodes_its_key_and_marks_a_leading_slash() {
    let credentials = Credentials {
        access_key: "key".to_owned(),
        secret_key: "secret".to_owned(),
        region: "us-east-1".to_owned(),
    };
    let outbound = Arc::new(Outbound::for_command_line(Host::real()));
    let client = S3Client::new(outbound, "http://old:9000/", credentials).unwrap();
    let build = |bucket: &str, key: &str, query: &[(&str, &str)]| {
        let request = client.request(Method::PUT, bucket, key, query).body(()).unwrap();
        assert_eq!(request.method(), Method::PUT);
        (request.uri().to_string(), request.headers().contains_key(ashlar_s3::foreign::EXACT_KEYS))
    };
    assert_eq!(build("", "", &[]), ("http://old:9000/".to_owned(), false));
    assert_eq!(
        build("b", "a/../ b", &[("uploadId", "x/y"), ("partNumber", "1")]),
        ("http://old:9000/b/a/../%20b?partNumber=1&uploadId=x%2Fy".to_owned(), false)
    );
    assert_eq!(build("b", "/a", &[]), ("http://old:9000/b//a".to_owned(), true));
}
