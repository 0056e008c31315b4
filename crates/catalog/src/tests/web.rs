//! The stored bytes of CORS rules, websites and storage classes, and listings with attributes.

use super::attributes::tags;
use super::format::{hex, is_kept};
use super::support::*;
use ashlar_types::*;

fn class() -> Attribute {
    Attribute::StorageClass("SNOW".into())
}

#[test]
fn the_bytes_are_stable() {
    let [origins, methods, headers, exposed_headers] =
        ["o", "m", "h", "e"].map(|text| vec![text.to_owned()]);
    let rule =
        CorsRule { id: None, origins, methods, headers, exposed_headers, max_age_seconds: Some(9) };
    is_kept(&BucketSetting::Cors(vec![rule]), "0105010001016f01016d0101680101650109");
    let replacement = Some(KeyReplacement::Prefix("r".into()));
    let redirect =
        Redirect { protocol: None, host: Some("h".into()), replacement, status: Some(302) };
    let rules = vec![RoutingRule { prefix: Some("p".into()), error_status: None, redirect }];
    let website = Box::new(Website::Serve { index: "i".into(), error: None, rules });
    is_kept(&BucketSetting::Website(website), "0106010169000101017000000101680101017201ae02");
    assert_eq!(hex(&postcard::to_vec(&class()).unwrap()), "0304534e4f57");
}

#[test]
fn new_checksum_algorithms_wait_for_the_upgrade() {
    use ChecksumAlgorithm::{Md5, Sha256, Sha512, XxHash3, XxHash64, XxHash128};
    for (code, algorithm) in (4_u8..).zip([Sha256, Sha512, Md5, XxHash64, XxHash3, XxHash128]) {
        assert_eq!(postcard::to_vec(&algorithm).unwrap(), [code]);
        let checksums =
            vec![Checksum { algorithm, kind: ChecksumType::FullObject, value: "x".into() }];
        let op = RangeOp::Put(Box::new(Put { checksums, ..put("k", 1, inline("text")) }));
        assert_eq!(op.apply_version(), if algorithm == Sha256 { 1 } else { 7 });
    }
}

#[test]
fn a_listing_returns_only_the_selected_attributes() {
    let mut range = Replicas::applying_by(SETTINGS_VERSIONS.ranges);
    let both = Attributes::from_iter([class(), Attribute::Tags(tags("v"))]);
    for (key, attributes) in [("a", Attributes::default()), ("b/c", both.clone()), ("d", both)] {
        range.send(RangeOp::put(put(key, 1, inline("text")), attributes));
    }
    let keys = ListObjects {
        bucket: at("a").bucket,
        bucket_epoch: EPOCH,
        prefix: Vec::new(),
        delimiter: Some(b"/".to_vec()),
        after: Vec::new(),
        limit: 10,
    };
    let plain = range.query(&RangeQuery::List(keys.clone()));
    let list =
        ListWith { keys, rows: ListedRows::Objects, kinds: vec![AttributeKind::StorageClass] };
    let answer = range.query(&RangeQuery::ListWith(Box::new(list)));
    let RangeAnswer::Listed(ListedPage::Objects(page)) = answer else { panic!("{answer:?}") };
    let expected = [None, None, Some(class())].map(Attributes::from_iter);
    assert_eq!(page.clone().map(|(_, attributes)| attributes).entries, expected);
    assert_eq!(RangeAnswer::Page(page.without_attributes()), plain);
}

#[test]
fn a_part_keeps_its_storage_class_after_the_upload_state_expires() {
    let mut range = Replicas::applying_by(SETTINGS_VERSIONS.ranges);
    let RangeOp::CreateUpload(create) = create_upload("k", 1) else { panic!("not an upload") };
    range.send(RangeOp::CreateUploadWith(Box::new(create), Attributes::from_iter([class()])));
    range.send(put_part("k", 1, 1, 10, extents(0..0, 1)));
    range.send(RangeOp::CompleteUpload(Box::new(complete("k", 1, 20, &[(1, 0, 10)]))));
    range.now_ms += 8 * 24 * 3600 * 1000;
    range.duty(RangeOp::ReportHash);
    assert_eq!(range.count(crate::key::family::UPLOAD_STATE), 0);
    let part = |id| ExtentOwner::Part {
        at: at("k"),
        upload: UploadId(id),
        number: 1,
        object: ObjectId(10),
    };
    let answer = range.query(&RangeQuery::StorageClasses(vec![part(1), part(2)]));
    assert_eq!(answer, RangeAnswer::StorageClasses(vec!["SNOW".into(), "STANDARD".into()]));
}
