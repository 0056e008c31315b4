//! Searches of a range, listings with descriptions, and the stored settings that came with them.

use super::format::is_kept;
use super::support::*;
use crate::key;
use crate::row::DescriptorRow;
use ashlar_types::access_log::{KeyFormat, Logging};
use ashlar_types::bucket_inventory::{Inventory, Report, Run};
use ashlar_types::encryption::{DefaultEncryption, Encryption, Scheme};
use ashlar_types::search::{Filter, Pattern, SearchPage, SearchQuery};
use ashlar_types::*;

fn name(text: &str) -> BucketName {
    BucketName::parse(text).unwrap()
}

fn pattern(text: &str) -> Pattern {
    Pattern::new(text, false).unwrap()
}

fn store(range: &mut Replicas, key: &str, note: &str, attributes: Vec<Attribute>) {
    let mut op = put(key, 1, inline("text"));
    op.description.metadata = vec![("note".to_owned(), note.to_owned())];
    let outcome = range.send(RangeOp::put(op, attributes.into_iter().collect()));
    assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
}

fn range_with(keys: &[&str]) -> Replicas {
    let mut range = Replicas::applying_by(SEARCH_VERSIONS.ranges);
    for key in keys {
        let tags = Tags::from([("own".to_owned(), (*key).to_owned())]);
        store(&mut range, key, key, vec![Attribute::Tags(tags)]);
    }
    range
}

fn query(prefix: &str, filter: Filter) -> SearchQuery {
    let bucket =
        Bucket { name: name("abc"), owner: String::new(), created_ms: 0, row: bucket_row(EPOCH) };
    SearchQuery::new(&bucket, prefix.as_bytes(), filter)
}

fn search(range: &Replicas, query: &SearchQuery) -> SearchPage {
    match range.query(&RangeQuery::Search(Box::new(query.clone()))) {
        RangeAnswer::Search(page) => page,
        other => panic!("{other:?}"),
    }
}

fn keys(page: &SearchPage) -> Vec<&str> {
    page.matches.iter().map(|found| found.0.as_str()).collect()
}

#[test]
fn every_key_is_examined_once_whatever_the_limits() {
    let all = ["a", "b", "b\0", "b\0\0", "b\0x", "b/1.jpg", "b/2.png", "b/3.jpg", "c.jpg"];
    let range = range_with(&all);
    for (rows_max, matches_max) in [(1, 9), (2, 9), (9, 1), (3, 2), (99, 99)] {
        let mut filter = Filter::default();
        filter.tags = vec![("own".to_owned(), pattern("b*?"))];
        let (mut query, mut found, mut examined) = (query("b", filter), Vec::new(), 0);
        (query.rows_max, query.matches_max) = (rows_max, matches_max);
        loop {
            let page = search(&range, &query);
            assert!(page.examined <= rows_max && page.matches.len() <= matches_max as usize);
            found.extend(page.matches.into_iter().map(|found| found.0));
            examined += page.examined;
            let Some(next) = page.next else { break };
            query.from = next;
        }
        assert_eq!((found, examined), (all[2..8].iter().map(|key| key.to_string()).collect(), 7));
    }
}

#[test]
fn a_search_ends_with_its_range_and_names_the_next_one() {
    let mut range = range_with(&["a", "m/1", "m/2", "z"]);
    let interval = Interval { start: descriptor().interval.start, end: Some(at("m/2")) };
    let narrow = DescriptorRow(RangeDescriptor { interval, ..descriptor() });
    range.rows.0.insert(key::state(RangeId(1), 0), encode(&narrow));
    let page = search(&range, &query("m/", Filter::default()));
    assert_eq!((keys(&page), page.next.as_deref()), (vec!["m/1"], Some(&b"m/2"[..])));
    assert_eq!(search(&range, &query("a", Filter::default())).next, None);
    let outside = RangeQuery::Search(Box::new(query("z", Filter::default())));
    assert_eq!(range.query(&outside), RangeAnswer::Refused(QueryRefusal::OutsideRange));
}

#[test]
fn the_description_of_an_object_with_a_customer_key_is_neither_matched_nor_returned() {
    let mut range = range_with(&["plain"]);
    let encryption = Box::new(Encryption { scheme: Scheme::Customer, sealed_key: vec![1] });
    let mut op = put("secret", 1, inline(""));
    op.description.metadata = vec![("note".to_owned(), "x".to_owned())];
    let attributes = Attributes::from_iter([Attribute::Encryption(encryption)]);
    op.content = inline(&"x".repeat(attributes.stored_length(1).try_into().unwrap()));
    let outcome = range.send(RangeOp::put(op, attributes));
    assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
    let page = search(&range, &query("", Filter::default()));
    let shown: Vec<_> = page.matches.iter().map(|found| found.2.description().is_some()).collect();
    assert_eq!(shown, [true, false]);
    let mut filter = Filter::default();
    filter.metadata = vec![("note".to_owned(), pattern("*"))];
    assert_eq!(keys(&search(&range, &query("", filter))), ["plain"]);
}

#[test]
fn large_descriptions_end_a_page_early() {
    let mut range = range_with(&[]);
    for number in 0..5 {
        store(&mut range, &number.to_string(), &"x".repeat(400_000), Vec::new());
    }
    let page = search(&range, &query("", Filter::default()));
    assert_eq!((keys(&page), page.next.is_some()), (vec!["0", "1", "2"], true));
    for (kinds, count) in [(vec![AttributeKind::Description], 3), (vec![AttributeKind::Tags], 5)] {
        for rows in [ListedRows::Objects, ListedRows::Versions(None)] {
            let SearchQuery { bucket, bucket_epoch, prefix, from: after, .. } =
                query("", Filter::default());
            let keys =
                ListObjects { bucket, bucket_epoch, prefix, delimiter: None, after, limit: 9 };
            let list = ListWith { keys, rows, kinds: kinds.clone() };
            let RangeAnswer::Listed(page) = range.query(&RangeQuery::ListWith(Box::new(list)))
            else {
                panic!("no page");
            };
            assert_eq!(page.entry_count(), count);
        }
    }
}

#[test]
fn stored_settings() {
    let mut logging = Logging::new(name("abc"), "p".to_owned());
    logging.key_format = Some(KeyFormat::ByDeliveryTime);
    is_kept(&BucketSetting::Logging(Box::new(logging)), "01120361626301700102");
    let mut inventory = Inventory::new(name("abc"));
    (inventory.is_enabled, inventory.is_parquet) = (true, true);
    (inventory.prefix, inventory.fields) = (Some("p".to_owned()), vec!["Size".to_owned()]);
    inventory.encryption = Some(DefaultEncryption::Named(Some("k".to_owned())));
    let setting = BucketSetting::Inventory([("i".to_owned(), inventory)].into());
    is_kept(&setting, "0113010169010001017000010453697a6503616263000001010101016b00");
    let (mut run, mut report) = (Run::default(), Report::default());
    (report.started_ms, report.rows, report.manifest, report.files) =
        (6, 7, "m".into(), "f".into());
    (run.requested, run.served, run.attempt, run.minute, run.ended_ms) = (2, 1, Some(3), 4, 5);
    (run.error, run.report) = (Some("e".to_owned()), Some(report));
    let setting = BucketSetting::InventoryRuns([("i".to_owned(), run)].into());
    is_kept(&setting, "0114010169020101030405010165010607016d016600");
    let setting = BucketSetting::Transforms([("n".to_owned(), "t".to_owned())].into());
    is_kept(&setting, "011501016e0174");
}
