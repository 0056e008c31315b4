//! Checks reads, listings and comparisons of the past (C17).

use super::*;
use crate::tests::history::differences;

/// A listed key or common prefix; for a key also the version, whether it is the latest, its time and its size.
type Listed = (Vec<u8>, Option<(VersionName, bool, u64, Option<u64>)>);

impl Model {
    pub(super) fn check_point(&mut self, point: Point) {
        self.covered.insert(match point {
            Point::Snapshot(_) => "snapshot",
            Point::Time(_) => "time",
            Point::Pinned { .. } => "pinned",
        });
        let context = format!("seed {}, {point:?} at {}", self.seed, self.range.now_ms);
        self.check_reads(point, &context);

        let (prefix, delimiter) =
            self.pick(&[("", ""), ("", "/"), ("d/", "/"), ("a", "")]).unwrap();
        let limit = self.pick(&[1, 2, 1000]).unwrap();
        for has_versions in [false, true] {
            let list = ListVersions {
                bucket: BUCKET,
                bucket_epoch: self.row.epoch,
                prefix: prefix.into(),
                delimiter: Some(delimiter.into()),
                after: Vec::new(),
                after_version: None,
                limit,
            };
            let expected = expected_list(self.state_at(point), &list, has_versions);
            assert_eq!(self.list(point, list, has_versions), expected, "{context}");
        }

        let other = self.pick(&self.points()).unwrap();
        let other = self.pick(&[Side::Empty, Side::Present, Side::Past(self.past(other))]).unwrap();
        let selection = self.selection();
        self.check_comparison([other, Side::Past(self.past(point))], &selection, &context);
    }

    pub(super) fn read(
        &self,
        key: &str,
        version: Option<VersionName>,
        past: Option<Past>,
    ) -> RangeAnswer {
        let (at, bucket_epoch) = (at(key), self.row.epoch);
        let id = self.range.range_at(&at).id;
        let query = RangeQuery::Version { at, bucket_epoch, version, span: Span::All };
        self.range.query_of(id, &query.at(BUCKET, past))
    }

    /// Reads each key's newest version, and by name each version that it had then or has now.
    fn check_reads(&self, point: Point, context: &str) {
        let garbage = self.range.garbage();
        for key in KEYS {
            let then = self.state_at(point).get(key).map_or(&[][..], Vec::as_slice);
            let now = self.present.get(key).into_iter().flatten().filter(|it| !then.contains(it));
            for name in then.iter().chain(now).map(|version| Some(version.name)).chain([None]) {
                let expected = then.iter().find(|it| name.is_none_or(|name| it.name == name));
                let answer = self.read(key, name, Some(self.past(point)));
                self.check_continuation(key, answer.clone());
                let found = version_in(answer, &garbage);
                assert_eq!(found.as_ref(), expected, "{context}: {key:?} {name:?}");
            }
        }
    }

    /// A long read asks for further pieces without its point.
    fn check_continuation(&self, key: &str, answer: RangeAnswer) {
        let Some(ObjectAnswer { record, pieces, from, to, .. }) = answer.into_object() else {
            return;
        };
        let version = VersionName::Id(VersionId::of_object(record.generation, record.object));
        let query =
            RangeQuery::VersionPieces { at: at(key), version, object: record.object, from, to };
        let found = self.range.query_of(self.range.range_at(&at(key)).id, &query);
        assert_eq!(found, RangeAnswer::Pieces(pieces), "seed {}", self.seed);
    }

    fn list(&self, point: Point, mut list: ListVersions, has_versions: bool) -> Vec<Listed> {
        let (mut listed, mut from) = (Vec::new(), at(""));
        while from.bucket == BUCKET {
            let ListVersions { bucket, bucket_epoch, prefix, delimiter, after, limit, .. } =
                list.clone();
            let objects = ListObjects { bucket, bucket_epoch, prefix, delimiter, after, limit };
            let query = match has_versions {
                true => RangeQuery::ListVersions(list.clone()),
                false => RangeQuery::List(objects),
            };
            let (answer, end) = self.list_from(&from, self.past(point), query);
            let has_more = match answer {
                RangeAnswer::Page(page) => {
                    listed.extend(page.entries.into_iter().map(listed_object));
                    page.more
                }
                RangeAnswer::Versions(page) => {
                    listed.extend(page.entries.into_iter().map(listed_version));
                    page.more
                }
                other => panic!("{other:?}"),
            };
            assert!(listed.len() < 1000 && end > from, "the listing does not end");
            if let Some((key, version)) = listed.last() {
                (list.after, list.after_version) = (key.clone(), version.map(|it| it.0));
            }
            from = if has_more { KeyPoint::new(BUCKET, &list.after[..]) } else { end };
        }
        listed
    }

    /// A page, and the end of the keys that it covers.
    fn list_from(&self, from: &KeyPoint, past: Past, query: RangeQuery) -> (RangeAnswer, KeyPoint) {
        let query = match self.shares_content() {
            true => RangeQuery::History(HistoryQuery::List(from.clone(), past, Box::new(query))),
            false => query.at(BUCKET, Some(past)),
        };
        let of = self.range.range_at(from);
        match self.range.query_of(of.id, &query) {
            RangeAnswer::History(HistoryAnswer::Listed(answer, end)) => (*answer, end.unwrap()),
            answer => (answer, of.interval.end.unwrap()),
        }
    }

    fn check_comparison(&self, sides: [Side; 2], selection: &Selection, context: &str) {
        let found = differences(&self.range, sides, selection).into_iter();
        let found =
            found.map(|it| (it.key, [it.old, it.new].map(|state| Some(state?.modified_ms))));
        let mut expected = Vec::new();
        for key in KEYS.into_iter().filter(|key| selection.contains(key.as_bytes())) {
            let [old, new] = sides.map(|side| match side {
                Side::Empty => None,
                Side::Present => current(&self.present, key),
                Side::Past(past) => current(self.state_at(past.point), key),
            });
            if old.map(Version::state) != new.map(Version::state) {
                expected.push((Vec::from(key), [old, new].map(|it| Some(it?.modified_ms))));
            }
        }
        assert_eq!(Vec::from_iter(found), expected, "{context}: {sides:?} {selection:?}");
    }
}

/// The version that a read returns. Its content must not have been freed.
fn version_in(answer: RangeAnswer, garbage: &[u64]) -> Option<Version> {
    let ObjectAnswer { record, version, pieces, revision, attributes, .. } = match answer {
        RangeAnswer::Refused(QueryRefusal::NoSuchKey | QueryRefusal::NoSuchVersion) => return None,
        RangeAnswer::Refused(QueryRefusal::DeleteMarker { version, modified_ms }) => {
            return Some(Version::new(version, modified_ms, None));
        }
        RangeAnswer::Refused(other) => panic!("{other:?}"),
        answer => answer.into_object().unwrap(),
    };
    let (id, mut checksums) = (u64::try_from(record.object.0).unwrap(), Vec::new());
    for piece in pieces {
        match piece {
            Piece::Extent { extent, .. } => {
                assert!(!garbage.contains(&extent.id.counter), "{extent:?}");
                checksums.push(extent.crc64);
            }
            Piece::Inline { bytes, .. } => assert_eq!(bytes[..], id.to_le_bytes()),
        }
    }
    let object = Some(Object { id, size: record.size, checksums });
    let ObjectRecord { modified_ms, description, .. } = *record;
    Some(Version { name: version.unwrap(), modified_ms, object, revision, description, attributes })
}

fn listed_object(entry: ListEntry) -> Listed {
    match entry {
        ListEntry::Key { key, summary } => {
            (key, Some((VersionName::Null, true, summary.modified_ms, Some(summary.size))))
        }
        ListEntry::CommonPrefix(prefix) => (prefix, None),
    }
}

fn listed_version(entry: VersionEntry) -> Listed {
    match entry {
        VersionEntry::Object { key, version, latest, summary } => {
            (key, Some((version, latest, summary.modified_ms, Some(summary.size))))
        }
        VersionEntry::Marker { key, version, latest, modified_ms } => {
            (key, Some((version, latest, modified_ms, None)))
        }
        VersionEntry::CommonPrefix(prefix) => (prefix, None),
    }
}

fn expected_list(state: &State, list: &ListVersions, has_versions: bool) -> Vec<Listed> {
    let mut listed = Vec::new();
    for (key, versions) in state.iter().filter(|(key, _)| key.as_bytes().starts_with(&list.prefix))
    {
        for (index, Version { name, modified_ms, object, .. }) in versions.iter().enumerate() {
            let (is_latest, size) = (index == 0, object.as_ref().map(|object| object.size));
            if has_versions || (is_latest && size.is_some()) {
                let name = if has_versions { *name } else { VersionName::Null };
                let prefix = common_prefix(key.as_bytes(), &list.prefix, list.delimiter.as_deref());
                listed.push(match prefix {
                    Some(prefix) => (prefix.to_vec(), None),
                    None => (Vec::from(*key), Some((name, is_latest, *modified_ms, size))),
                });
            }
        }
    }
    listed.dedup();
    listed
}
