//! Lifecycle, object lock, retention and legal hold documents. An accepted setting reads back with
//! the same meaning, and a refused one changes nothing.

use crate::block_on;
use crate::requests::support::call;
use crate::websites::with_settings;
use ashlar_s3::parse_lifecycle;

pub(crate) fn run(input: &[u8]) {
    block_on(Box::pin(configure(input)));
}

/// Returns whether one of the parsers accepted the document.
async fn configure(document: &[u8]) -> bool {
    let client = with_settings().await;
    client.send(call("PUT", "/bkt?object-lock").body(lock(""))).await.is(200);
    client.put("key", "content").await.is(200);
    let mut is_accepted = false;
    for target in ["/bkt?lifecycle", "/bkt?object-lock"] {
        let read = async || {
            let answer = client.get(target).await;
            answer.status.is_success().then(|| answer.text().to_owned())
        };
        let mut expected = read().await;
        let put = client.send(call("PUT", target).body(document)).await;
        if put.status.is_success() {
            is_accepted = true;
            let stored = read().await.expect("the setting is stored");
            assert_eq!(parse_lifecycle(stored.as_bytes()).ok(), parse_lifecycle(document).ok());
            client.send(call("PUT", target).body(stored.as_bytes())).await.is(200);
            expected = Some(stored);
        } else {
            put.is(400);
        }
        assert_eq!(read().await, expected);
    }
    // The backend stores no attributes, so it answers 501 to a document that was parsed.
    for target in ["/bkt/key?retention", "/bkt/key?legal-hold"] {
        let put = client.send(call("PUT", target).body(document)).await;
        assert!(matches!(put.status.as_u16(), 400 | 501), "{}", put.text());
        is_accepted |= put.status == 501;
    }
    // This computes `x-amz-expiration` from the rules.
    assert_eq!(client.get("/bkt/key").await.is(200).text(), "content");
    is_accepted
}

fn lock(rule: &str) -> String {
    let root = "ObjectLockConfiguration";
    format!("<{root}><ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}</{root}>")
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let root = "LifecycleConfiguration";
    let rules = [
        "<ID>\"ü&#xa;</ID><Prefix>k</Prefix><Expiration><Days>2147483647</Days></Expiration>\
         <Transition><Days>0</Days><StorageClass>GLACIER</StorageClass></Transition>",
        "<Filter><And><Prefix> a&#xd;</Prefix><Tag><Key>k</Key><Value>v</Value></Tag>\
         <ObjectSizeGreaterThan>1</ObjectSizeGreaterThan><ObjectSizeLessThan>9</ObjectSizeLessThan>\
         </And></Filter><Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration>",
        "<Filter/><Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>\
         <AbortIncompleteMultipartUpload><DaysAfterInitiation>7</DaysAfterInitiation></AbortIncompleteMultipartUpload>",
        "<Filter><Prefix/></Filter><NoncurrentVersionExpiration><NoncurrentDays>9</NoncurrentDays>\
         <NewerNoncurrentVersions>2</NewerNoncurrentVersions></NoncurrentVersionExpiration>\
         <NoncurrentVersionTransition><NoncurrentDays>1</NoncurrentDays>\
         <StorageClass>STANDARD_IA</StorageClass></NoncurrentVersionTransition>",
    ]
    .map(|rule| format!("<{root}><Rule><Status>Enabled</Status>{rule}</Rule></{root}>"));
    let defaults =
        ["<Mode>GOVERNANCE</Mode><Days>1</Days>", "<Mode>COMPLIANCE</Mode><Years>100</Years>"].map(
            |period| lock(&format!("<Rule><DefaultRetention>{period}</DefaultRetention></Rule>")),
        );
    let attributes = [
        "<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>2100-01-01T00:00:00.5+01:00</RetainUntilDate></Retention>",
        "<LegalHold><Status>ON</Status></LegalHold>",
    ];
    rules.into_iter().chain(defaults).map(Vec::from).chain(attributes.map(Vec::from)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_filter_does_not_select_everything() {
        let nested = "<Prefix><Value>logs/</Value></Prefix>";
        for filter in [
            "<Prefix/><Filter><Prefix>a</Prefix></Filter>",
            "<Filter>logs/</Filter>",
            nested,
            &format!("<Filter>{nested}</Filter>"),
        ] {
            let xml = format!(
                "<LifecycleConfiguration><Rule><Status>Enabled</Status>{filter}\
                 <Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>"
            );
            assert!(parse_lifecycle(xml.as_bytes()).is_err(), "{filter}");
        }
    }

    #[test]
    fn the_seeds_are_accepted() {
        for seed in seeds() {
            assert!(block_on(Box::pin(configure(&seed))), "{}", String::from_utf8_lossy(&seed));
        }
    }
}
