use super::{documents, origin, refusal};
use crate::migration::source::SourceError;
use http::{HeaderMap, StatusCode};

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
fn only_an_s3_error_code_means_absent() {
    let classify =
        |status, body: &str| refusal::classify(status, &HeaderMap::new(), body.as_bytes());
    let no_key = "<Error><Code>NoSuchKey</Code></Error>";
    assert_eq!(classify(StatusCode::NOT_FOUND, no_key), SourceError::NotFound);
    assert_ne!(classify(StatusCode::BAD_GATEWAY, no_key), SourceError::NotFound);
    for body in ["", "<html>Not Found</html>", "<Error><Code>NoSuchBucket</Code></Error>"] {
        let error = classify(StatusCode::NOT_FOUND, body);
        assert!(error != SourceError::NotFound && !refusal::is_unset(&error), "{body}");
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
