//! A read of a span gives the same result from a paged manifest as from the whole part list.

use super::encryption::encrypted;
use super::format::is_kept;
use super::merge::split;
use super::support::*;
use crate::key::{self, family};
use crate::row::{ManifestIndexRow, PartStart};
use crate::{RangeReader, Writes};
use ashlar_types::encryption::{PAYLOAD_BYTES, Scheme, Segment, segments};
use ashlar_types::*;

const PAGED: u32 = PAGED_MANIFEST_VERSIONS.ranges;
/// Numbers and sizes.
const PARTS: [(u16, u64); 7] =
    [(2, 5), (3, PAYLOAD_BYTES + 1), (4, 0), (7, 3 * PAYLOAD_BYTES), (8, 1), (9, 70), (11, 0)];

fn uploaded(version: u32, attributes: &Attributes) -> Replicas {
    let mut range = Replicas::applying_by(version);
    let RangeOp::CreateUpload(create) = create_upload("k", 1) else { panic!("no upload") };
    range.send(RangeOp::create_upload(create, attributes.clone()));
    for (number, size) in PARTS {
        let id = u64::from(number);
        let content = extents(id..id + size.min(1), attributes.stored_length(size));
        range.send(put_part("k", 1, number, number.into(), content));
    }
    let parts = PARTS.map(|(number, size)| (number, size, number.into()));
    let outcome = range.send(RangeOp::CompleteUpload(Box::new(complete("k", 1, 99, &parts))));
    assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
    range
}

fn query(span: Span) -> RangeQuery {
    let (at, bucket_epoch) = (at("k"), EPOCH);
    RangeQuery::ObjectSpan { at, bucket_epoch, is_versioned: false, version: None, span }
}

/// Every part number, and every span between bytes that are next to a part boundary.
fn spans() -> Vec<Span> {
    let (mut offsets, mut end) = (vec![0], 0);
    for (_, size) in PARTS {
        end += size;
        offsets.extend([end - 1, end, end + 1]);
    }
    let mut spans = vec![Span::Nothing, Span::All];
    spans.extend((0..13).map(Span::Part));
    for &first in &offsets {
        spans.extend([Span::From(first), Span::Last(first)]);
        spans.extend(offsets.iter().map(|&last| Span::Between { first, last }));
    }
    spans
}

/// What decryption takes from the part list.
fn frames(ObjectAnswer { record, from, to, .. }: &ObjectAnswer) -> Vec<Segment> {
    let segments = segments(record.size, &record.parts, (*from, *to));
    segments.into_iter().map(|segment| Segment { stored_offset: 0, ..segment }).collect()
}

#[test]
fn a_span_reads_the_same_with_only_its_own_parts() {
    let (plain, encrypted) = (Attributes::default(), encrypted(Scheme::Managed));
    for (version, attributes, rows) in [(6, &plain, 1), (PAGED, &plain, 5), (PAGED, &encrypted, 5)]
    {
        let range = uploaded(version, attributes);
        assert_eq!(range.count(family::MANIFEST), rows);
        for span in spans() {
            let (short, full) = (range.query(&query(span)), range.object("k", span));
            let RangeAnswer::ObjectSpan { mut object, stored: (from, to) } = short else {
                assert!(matches!(short, RangeAnswer::Refused(_)) && short == full, "{span:?}");
                continue;
            };
            let full = full.into_object().unwrap();
            let ObjectRecord { size, parts, .. } = &*full.record;
            assert!(parts.iter().map(|part| (part.number, part.size)).eq(PARTS));
            let stored = attributes.stored_span(*size, parts, (full.from, full.to));
            assert!((from, to) == stored || (from == to && stored.0 == stored.1), "{span:?}");
            assert_eq!(frames(&object), frames(&full), "{span:?}");
            let sent = object.record.parts.iter().filter(|part| part.number > 0 && part.size > 0);
            assert_eq!(sent.count(), frames(&full).len(), "{span:?}");
            object.record.parts.clone_from(parts);
            assert_eq!(*object, full, "{span:?}");
            let more = RangeQuery::Pieces { at: at("k"), object: ObjectId(99), from, to };
            assert_eq!(range.query(&more), RangeAnswer::Pieces(full.pieces), "{span:?}");
        }
    }
}

#[test]
fn a_read_needs_no_page_outside_its_span() {
    let mut range = uploaded(PAGED, &Attributes::default());
    let mut writes = Writes::default();
    for last in [3, 7, 11] {
        writes.remove(key::manifest_page(&at("k"), ObjectId(99), last));
    }
    range.rows.write(&writes);
    for span in [Span::Nothing, Span::Last(71), Span::Part(8)] {
        assert!(range.query(&query(span)).into_object().is_some(), "{span:?}");
    }
    let reader = RangeReader::open(&range.rows, descriptor().id).unwrap().unwrap();
    assert!(reader.query(&query(Span::Last(72))).is_err());
}

#[test]
fn pages_follow_a_split_and_are_removed_with_the_object() {
    let mut range = uploaded(PAGED, &Attributes::default());
    let before = range.query(&query(Span::All));
    split(&mut range, RangeId(1), RangeId(2), "a");
    assert_eq!(range.query_of(range.range_at(&at("k")).id, &query(Span::All)), before);
    range.send(delete("k", WriteCondition::Always));
    assert_eq!(range.count(family::MANIFEST), 0);
}

#[test]
fn the_index_row_keeps_its_bytes() {
    let ends = vec![PartStart { after: 3, offset: 4, stored_offset: 5 }];
    is_kept(&ManifestIndexRow { ends }, "0201030405");
}
