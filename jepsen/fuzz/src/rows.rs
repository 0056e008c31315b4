//! Rows of the metadata map that were damaged where the engine's checksums did not notice. Whoever reads them gets a value or
//! an error, and whoever visits every row sees that they are not those that were written (R4).

use crate::metadata::{BUCKET, RANGE, Rows, UPLOADS, all, at, map_of};
use ashlar_catalog::{
    OrderedMap, Range, RangeReader, Recount, Restoration, Root, View, recount, recount_root,
    restore_range, restore_root, weigh,
};
use ashlar_catalog_bench::{BUCKET_EPOCH, Sender};
use ashlar_types::{
    Batch, Epoch, ListObjects, ListVersions, NodeId, RangeAnswer, RangeQuery, RootQuery, Span,
};

/// Bytes of the input that make one damage.
const STEP: usize = 5;
/// The greatest number, as rows have it: of a length, a size, a generation, or an id.
const GREATEST: [u8; 10] = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1];
const RESTORATION: Restoration = Restoration { holder: NodeId(1), root_index: 100, lost: 100 };

pub(crate) fn run(input: &[u8]) {
    let whole = all();
    let mut rows = whole.clone();
    for &step in input.as_chunks().0.iter().take(32) {
        strike(&mut rows, step);
    }
    let map = map_of(&rows);
    let view = &*map.view();
    let is_right = |counted: Option<Recount>| counted.is_some_and(|counted| counted.is_right());
    let is_seen =
        !recount(view, RANGE).is_ok_and(is_right) || !recount_root(view).is_ok_and(is_right);
    assert_eq!(is_seen, rows != whole, "R4: whether the rows were changed");
    read_range(view);
    read_root(view);
    apply(view);
}

fn strike(rows: &mut Rows, step: [u8; STEP]) {
    let [low, high, how, place, value] = step;
    let which = |number: usize| number % rows.len().max(1);
    let row = |number: usize| rows.iter().nth(which(number));
    let Some((key, bytes)) = row(usize::from(u16::from_le_bytes([low, high]))) else { return };
    let (mut key, mut bytes) = (key.clone(), bytes.clone());
    let other = row(usize::from(value)).map(|(_, other)| other.clone()).unwrap_or_default();
    let within = |length: usize| usize::from(place) * length / 256;
    let at = within(bytes.len());
    match how % 5 {
        0 if at < bytes.len() => bytes[at] ^= value.max(1),
        1 => bytes.truncate(at),
        2 if at < bytes.len() => bytes.splice(at..=at, GREATEST).for_each(drop),
        3 => bytes = other,
        _ => {
            rows.remove(&key);
            let at = within(key.len());
            key[at] ^= value.max(1);
        }
    }
    rows.insert(key, bytes);
}

fn read_range(view: &dyn View) {
    drop(weigh(view, RANGE, 100));
    drop(restore_range(view, RANGE, RESTORATION));
    let Ok(Some(reader)) = RangeReader::open(view, RANGE) else { return };
    for question in questions() {
        drop(reader.query(&question));
    }
    let mut after = None;
    for _ in 0..30 {
        match reader.query(&RangeQuery::Inventory { after, limit: 3 }) {
            Ok(RangeAnswer::Inventory { next: Some(next), .. }) => after = Some(next),
            _ => return,
        }
    }
}

fn questions() -> Vec<RangeQuery> {
    let (bucket, bucket_epoch, limit) = (BUCKET, BUCKET_EPOCH, 100);
    let (prefix, delimiter, after) = (Vec::new(), Some(b"/".to_vec()), Vec::new());
    let objects = ["a", "long", "parts"].into_iter().flat_map(|key| {
        let spans = [Span::All, Span::Last(3), Span::Part(2)];
        spans.map(|span| RangeQuery::Object { at: at(key), bucket_epoch, span })
    });
    let versions = ["a", "b"].map(|key| {
        let (at, span) = (at(key), Span::All);
        RangeQuery::Version { at, bucket_epoch, version: None, span }
    });
    let uploads =
        UPLOADS.map(|upload| RangeQuery::Upload { at: at("parts"), upload, after: 0, limit });
    let lists = [
        RangeQuery::List(ListObjects {
            bucket,
            bucket_epoch,
            prefix: prefix.clone(),
            delimiter: delimiter.clone(),
            after: after.clone(),
            limit,
        }),
        RangeQuery::ListVersions(ListVersions {
            bucket,
            bucket_epoch,
            prefix: prefix.clone(),
            delimiter: delimiter.clone(),
            after: after.clone(),
            after_version: None,
            limit,
        }),
        RangeQuery::ListUploads {
            bucket,
            bucket_epoch,
            prefix,
            delimiter,
            after_key: after,
            after_upload: None,
            limit,
        },
        RangeQuery::Collectable { after: None, limit },
        RangeQuery::Missing { after: None, limit },
        RangeQuery::Usage { bucket },
        RangeQuery::Share { bucket },
        RangeQuery::SplitState,
        RangeQuery::MergeState,
        RangeQuery::Middle,
    ];
    objects.chain(versions).chain(uploads).chain(lists).collect()
}

fn read_root(view: &dyn View) {
    drop(restore_root(view, RESTORATION, None));
    let Ok(Some(root)) = Root::load(view) else { return };
    drop(restore_root(view, RESTORATION, Some(root.map())));
    for question in [
        RootQuery::WholeMap { newer_than: None },
        RootQuery::Ranges,
        RootQuery::Buckets { after: None, limit: 100 },
        RootQuery::LivingSessions,
        RootQuery::Replicas,
        RootQuery::Quota(BUCKET),
        RootQuery::Pauses,
        RootQuery::Holds,
        RootQuery::SettingChanges(BUCKET),
    ] {
        drop(root.query(&question));
    }
}

/// An entry that overwrites, deletes and creates, at a time at which all has expired that may.
fn apply(view: &dyn View) {
    let Ok(Some(mut range)) = Range::load(view, RANGE) else { return };
    let mut sender = Sender::new(5);
    let commands = vec![sender.put(at("long")), sender.delete(at("parts")), sender.put(at("new"))];
    drop(range.apply(
        view,
        1_000,
        false,
        &Batch { epoch: Epoch(1), proposed_ms: 1 << 50, commands },
    ));
}

/// One damage of each kind, and none.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    (0..5).map(|how| vec![9, 0, how, 100, 1, 120, 0, how, 200, 7]).chain([Vec::new()]).collect()
}
