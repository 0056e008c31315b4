//! The reads of a range. Each is answered from one view that has applied the read index (R11).

use crate::content::Pieces;
use crate::history::{Budget, Entries, Entry, HistoryReader};
use crate::key::{self, family};
use crate::list::{Listed, OBJECTS, Row, UPLOADS, VERSIONS, Walk, version_page};
use crate::manifest::{PartWindow, Wanted};
use crate::object::{is_own_success, written};
use crate::range::{HEAD_FIELD, SPLIT_FIELD};
use crate::row::{
    Completed, ExtentRow, HeadRow, KnownBucket, MarkerRow, MissingRow, ObjectContent, ObjectRow,
    PartRow, ResultRow, SplitRow, UploadRow, UploadStateRow, UsageRow, VersionRow,
};
use crate::txn::{Source, Txn};
use crate::{CatalogError, KeySpan, View, attributes, descriptor_in, references};
use ashlar_types::history::{HistoryAnswer, HistoryQuery, Past};
use ashlar_types::migration::{MigrationAnswer, MigrationQuery, Phase};
use ashlar_types::search::{SearchPage, SearchQuery};
use ashlar_types::{
    Applied, AttributeKind, Attributes, BucketId, BucketShare, BucketState, COLLECT_SHARDS_MAX,
    ChangeAttribute, Command, CommandReply, Epoch, ExtentId, Generation, KeyPoint, ListEntry,
    ListObjects, ListVersions, ListWith, ListedPage, ListedRows, MissingExtent, ObjectAnswer,
    ObjectId, ObjectRecord, Outcome, PAGE_ENTRIES_MAX, PIECES_MAX, PageWith, PartRecord, Piece,
    PutPart, QueryRefusal, RangeAnswer, RangeDescriptor, RangeId, RangeOp, RangeQuery, Span,
    SplitState, UploadEntry, UploadId, UploadRecord, VersionEntry, VersionName, Versioning, bug,
    decode,
};
use std::ops::ControlFlow;

/// The highest fault tolerance to try when looking up a repair row. No profile has more parity.
const MARGIN_MAX: u8 = 32;

/// Why a read has no answer.
enum Stop {
    Refused(QueryRefusal),
    Unsettled,
    Failed(CatalogError),
}

impl From<QueryRefusal> for Stop {
    fn from(refusal: QueryRefusal) -> Self {
        Self::Refused(refusal)
    }
}

impl<E: Into<CatalogError>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// Reads a range from one view. The epoch and interval are also checked against that view (R11),
/// because the range's in-memory head may be newer.
pub struct RangeReader<'a> {
    descriptor: RangeDescriptor,
    view: Source<'a>,
    txn: Txn<'a>,
}

impl<'a> RangeReader<'a> {
    /// The range in `view`; `None`: it has no rows there.
    pub fn open(view: &'a dyn View, id: RangeId) -> Result<Option<Self>, CatalogError> {
        let descriptor = descriptor_in(view, id)?;
        Ok(descriptor
            .map(|descriptor| Self::over(descriptor, Source { view, point: None, budget: None })))
    }

    fn over(descriptor: RangeDescriptor, view: Source<'a>) -> Self {
        Self { descriptor, view, txn: Txn::over(view) }
    }

    /// Its epoch and interval in the view.
    pub fn descriptor(&self) -> &RangeDescriptor {
        &self.descriptor
    }

    /// Answers a read.
    pub fn query(&self, query: &RangeQuery) -> Result<RangeAnswer, CatalogError> {
        match self.answer(query) {
            Ok(answer) => Ok(answer),
            Err(Stop::Refused(refusal)) => Ok(RangeAnswer::Refused(refusal)),
            Err(Stop::Unsettled) => Ok(RangeAnswer::Migration(MigrationAnswer::Unsettled)),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    /// The result of a write that was already applied (C7); `None` if it may be new. The write is
    /// recognised by its seq, or by its client request under another seq. In the second case the
    /// content of this command was never processed, and the reply's index is 0.
    pub fn recall(&self, command: &Command) -> Result<Option<CommandReply>, CatalogError> {
        if let Some(caller) = &command.caller {
            let row = key::result(self.id(), caller.session, caller.seq);
            if let Some(ResultRow { index, outcome, .. }) = self.txn.get(&row)? {
                return Ok(Some(CommandReply { index, outcome }));
            }
        }
        let (at, token, etag) = match command.op.unattributed() {
            RangeOp::Put(op) | RangeOp::PutWith(op, _) => (&op.at, op.token, Some(op.etag)),
            RangeOp::Redescribe(op) | RangeOp::RedescribeWith(op, _) => (&op.at, op.token, None),
            RangeOp::PutPart(op) => return self.recall_part(op),
            RangeOp::ChangeAttribute(op) | RangeOp::ChangeRetention(op, _) => {
                return self.recall_attribute(op);
            }
            // No other write carries a request token.
            _ => return Ok(None),
        };
        let is_own = |row: &ObjectRow| {
            self.inside(at).is_ok() && is_own_success(Some(row), token, etag.unwrap_or(row.etag))
        };
        let Some(row) = self.txn.current(at)?.filter(is_own) else { return Ok(None) };
        self.recalled(at, |versioning| written(&row, versioning))
    }

    /// Whether a delete, or the removal of an attribute, would only add rows.
    pub fn removal_adds_rows(&self, op: &RangeOp) -> Result<bool, CatalogError> {
        let is_inside = op.key().is_some_and(|at| self.inside(at).is_ok());
        Ok(is_inside && crate::growth::removal_adds_rows(&self.txn, self.id(), op)?)
    }

    /// An attribute change that is already in effect needs no log entry.
    fn recall_attribute(&self, op: &ChangeAttribute) -> Result<Option<CommandReply>, CatalogError> {
        if self.inside(&op.at).is_err() {
            return Ok(None);
        }
        match attributes::target(op, self.txn.version(&op.at, op.version)?) {
            Ok(row) if attributes::is_in_effect(op, &row) => {
                self.recalled(&op.at, |versioning| attributes::changed(&row, versioning))
            }
            Ok(_) | Err(_) => Ok(None),
        }
    }

    fn recalled(
        &self,
        at: &KeyPoint,
        applied: impl FnOnce(Versioning) -> Applied,
    ) -> Result<Option<CommandReply>, CatalogError> {
        let known: Option<KnownBucket> = self.txn.get(&key::bucket(self.id(), at.bucket))?;
        if self.txn.write_refusal(at, known.as_ref().and_then(|known| known.mode))?.is_some() {
            return Ok(None);
        }
        Ok(known.map(|known| {
            let outcome = Outcome::Applied(applied(known.row.versioning));
            CommandReply { index: 0, outcome }
        }))
    }

    /// Parts carry no request token, but the command has no effect if the open upload has the same
    /// bytes under this part number. The result has the upload's generation, because parts have
    /// none.
    fn recall_part(&self, op: &PutPart) -> Result<Option<CommandReply>, CatalogError> {
        if self.inside(&op.at).is_err() {
            return Ok(None);
        }
        // The parts of an ended upload are only waiting to be freed.
        let state: Option<UploadStateRow> = self.txn.get(&key::upload_state(&op.at, op.upload))?;
        let Some((generation, _)) = state.and_then(|state| state.open()) else { return Ok(None) };
        let row: Option<PartRow> = self.txn.get(&key::part(&op.at, op.upload, op.number))?;
        let size =
            self.txn.upload_row(&op.at, generation)?.attributes.plain_size(op.content.length());
        let wanted = (size, op.etag, &op.checksums);
        let is_same = |part: &PartRecord| (Some(part.size), part.etag, &part.checksums) == wanted;
        Ok(row.map(|row| row.record).filter(is_same).map(|part| {
            let PartRecord { etag, modified_ms, checksums, .. } = part;
            let written = Applied::Written { generation, etag, modified_ms, checksums };
            CommandReply { index: 0, outcome: Outcome::Applied(written) }
        }))
    }

    fn answer(&self, query: &RangeQuery) -> Result<RangeAnswer, Stop> {
        match query {
            RangeQuery::Object { at, bucket_epoch, span } => {
                let row = self.readable(at, *bucket_epoch, || self.current(at))?;
                Ok(self.object(at, row, None, *span, Wanted::All)?.0.into())
            }
            RangeQuery::ObjectSpan { at, bucket_epoch, is_versioned, version, span } => {
                let row = self.readable(at, *bucket_epoch, || match is_versioned {
                    true => self.version_row(at, *version),
                    false => self.current(at),
                })?;
                self.object_span(at, row, *is_versioned, *span)
            }
            RangeQuery::Pieces { at, object, from, to } => {
                self.more_pieces(at, *object, *from, *to)
            }
            RangeQuery::List(list) => {
                Ok(RangeAnswer::Page(self.list(list, &[])?.without_attributes()))
            }
            RangeQuery::ListWith(list) => self.list_with(list).map(RangeAnswer::Listed),
            RangeQuery::ListUploads {
                bucket,
                bucket_epoch,
                prefix,
                delimiter,
                after_key,
                after_upload,
                limit,
            } => {
                let walk = self.walk(UPLOADS, *bucket, prefix, delimiter.as_deref(), *limit);
                let page = self.uploads(&walk, *bucket_epoch, after_key, *after_upload, &[])?;
                Ok(RangeAnswer::Uploads(page.without_attributes()))
            }
            RangeQuery::Upload { at, upload, after, limit } => {
                self.inside(at)?;
                self.upload(at, *upload, *after, *limit)
            }
            RangeQuery::Collectable { after, limit } => {
                let behind = after.map(|extent| key::garbage(self.id(), extent));
                self.garbage(behind, *limit)
            }
            RangeQuery::AreCollectable { extents } => {
                let mut queued = Vec::with_capacity(extents.len().min(COLLECT_SHARDS_MAX));
                for &extent in extents.iter().take(COLLECT_SHARDS_MAX) {
                    let row = self.txn.get_bytes(&key::garbage(self.id(), extent))?;
                    queued.push(row.is_some());
                }
                Ok(RangeAnswer::AreCollectable(queued))
            }
            RangeQuery::Missing { after, limit } => {
                let behind = match after {
                    Some(extent) => self.repair_row(*extent)?,
                    None => None,
                };
                self.missing(behind, *limit)
            }
            RangeQuery::Usage { bucket } => {
                self.overlapping(*bucket)?;
                let row: Option<UsageRow> = self.txn.get(&key::usage(self.id(), *bucket))?;
                let UsageRow { objects, bytes, .. } = row.unwrap_or_default();
                Ok(RangeAnswer::Usage { objects, bytes })
            }
            RangeQuery::SavedBytes(bucket) => {
                self.overlapping(*bucket)?;
                let row: Option<UsageRow> = self.txn.get(&key::usage(self.id(), *bucket))?;
                Ok(RangeAnswer::SavedBytes(row.unwrap_or_default().saved))
            }
            RangeQuery::Share { bucket } => {
                self.overlapping(*bucket)?;
                Ok(RangeAnswer::Share(self.share(*bucket)?))
            }
            RangeQuery::Inventory { after, limit } => {
                let version = self.head()?.apply_version;
                let asked = (after.as_ref(), *limit);
                Ok(references::page(&self.txn, &self.descriptor, version, asked)?)
            }
            RangeQuery::StorageClasses(owners) => {
                owners.first().map_or(Ok(()), |first| self.inside(first.at()))?;
                let inside = owners.iter().take_while(|owner| self.inside(owner.at()).is_ok());
                let page = inside.take(PAGE_ENTRIES_MAX as usize);
                Ok(RangeAnswer::StorageClasses(crate::storage_class::of_owners(&self.txn, page)?))
            }
            RangeQuery::SplitState => Ok(RangeAnswer::SplitState(self.split_state()?)),
            RangeQuery::Middle => Ok(RangeAnswer::Middle(self.middle()?)),
            RangeQuery::Version { at, bucket_epoch, version, span } => {
                let row = self.readable(at, *bucket_epoch, || self.version_row(at, *version))?;
                let version = Some(row.name());
                Ok(self.object(at, row, version, *span, Wanted::All)?.0.into())
            }
            RangeQuery::VersionPieces { at, version, object, from, to } => {
                self.inside(at)?;
                let row = match self.version_row(at, Some(*version)) {
                    Ok(row) if row.object == *object => row,
                    Err(Stop::Failed(error)) => return Err(Stop::Failed(error)),
                    _ => {
                        self.recorded(at, *object, *version)?.ok_or(QueryRefusal::NoSuchVersion)?
                    }
                };
                let parts = self.txn.part_window(at, &row, Wanted::StoredBytes(*from, *to))?;
                Ok(RangeAnswer::Pieces(self.pieces(at, &row, &parts, *from, *to)?))
            }
            RangeQuery::ListVersions(list) => {
                Ok(RangeAnswer::Versions(self.list_versions(list, &[])?.without_attributes()))
            }
            RangeQuery::Summary(query) => {
                Ok(crate::summary::answer(&self.txn, &self.descriptor, query)?)
            }
            RangeQuery::Cursor(id) => Ok(RangeAnswer::Cursor(self.txn.cursor(self.id(), *id)?)),
            RangeQuery::Migration(query) => self.migration(query).map(RangeAnswer::Migration),
            RangeQuery::Feed(query) => {
                let head = self.head()?.generation;
                Ok(crate::feed::answer(&self.txn, &self.descriptor, head, query)?)
            }
            RangeQuery::Replication(query) => {
                Ok(crate::replication::answer(&self.txn, &self.descriptor, query)?)
            }
            RangeQuery::History(query) => self.history(query),
            RangeQuery::Search(query) => self.search(query).map(RangeAnswer::Search),
            RangeQuery::Transfer => {
                let state = crate::transfer::state(&self.txn, &self.descriptor)?;
                Ok(RangeAnswer::Transfer(Box::new(state)))
            }
            RangeQuery::MergeState => {
                let state = crate::merge::state(&self.txn, &self.descriptor)?;
                Ok(RangeAnswer::MergeState(Box::new(state)))
            }
        }
    }

    fn history(&self, query: &HistoryQuery) -> Result<RangeAnswer, Stop> {
        let reader = HistoryReader {
            txn: &self.txn,
            range: &self.descriptor,
            apply_version: self.head()?.apply_version,
        };
        Ok(RangeAnswer::History(match query {
            HistoryQuery::Read(bucket, past, query) => {
                self.overlapping(*bucket)?;
                reader.check(*bucket, *past)??;
                if let RangeQuery::Search(search) = &**query {
                    return Ok(self
                        .list_past(*past, query, &KeyPoint::new(*bucket, &search.from[..]))?
                        .0);
                }
                let view = Source { point: Some(past.point), ..self.view };
                return Self::over(self.descriptor.clone(), view).answer(query);
            }
            HistoryQuery::List(from, past, query) => {
                self.inside(from)?;
                reader.check(from.bucket, *past)??;
                let (answer, end) = self.list_past(*past, query, from)?;
                HistoryAnswer::Listed(Box::new(answer), end)
            }
            HistoryQuery::Log(log) => {
                self.inside(&KeyPoint::new(log.bucket, &log.from.key[..]))?;
                HistoryAnswer::Log(reader.log(log)?)
            }
            HistoryQuery::Erasable(bucket, erasure, from) => {
                self.inside(&KeyPoint::new(*bucket, &from.key[..]))?;
                HistoryAnswer::Prunable(reader.erasable(*bucket, erasure, from)?)
            }
            HistoryQuery::Compare(compare) => {
                self.inside(&KeyPoint::new(compare.bucket, &compare.from[..]))?;
                HistoryAnswer::Differences(reader.compare(compare)??)
            }
            HistoryQuery::Prunable { bucket, retention, from, is_one_key } => {
                self.inside(&KeyPoint::new(*bucket, &from.key[..]))?;
                HistoryAnswer::Prunable(reader.prunable(
                    *bucket,
                    retention.as_ref(),
                    from,
                    *is_one_key,
                )?)
            }
            HistoryQuery::Buckets(only) => {
                only.map_or(Ok(()), |bucket| self.overlapping(bucket))?;
                HistoryAnswer::Buckets(reader.buckets(*only)?)
            }
        }))
    }

    /// Lists a past state as if the range started at `from`, and ended at the key that is returned.
    fn list_past(
        &self,
        past: Past,
        query: &RangeQuery,
        from: &KeyPoint,
    ) -> Result<(RangeAnswer, Option<KeyPoint>), Stop> {
        self.inside(from)?;
        let (mut part, budget) = (self.descriptor.clone(), Budget::default());
        part.interval.start = from.clone();
        let view = Source { point: Some(past.point), ..self.view };
        let mut answer =
            RangeReader::over(part.clone(), Source { budget: Some(&budget), ..view }).answer(query);
        if let Some(end) = budget.end.get() {
            part.interval.end = Some(end.clone());
            answer = RangeReader::over(part.clone(), view).answer(query);
        }
        Ok((answer?, part.interval.end))
    }

    fn migration(&self, query: &MigrationQuery) -> Result<MigrationAnswer, Stop> {
        match query {
            MigrationQuery::Keys { from, older_than, to } => {
                self.inside(from)?;
                let known: Option<KnownBucket> =
                    self.txn.get(&key::bucket(self.id(), from.bucket))?;
                let (range, mode) = (&self.descriptor.interval, known.and_then(|known| known.mode));
                let start = (from, *older_than);
                Ok(crate::migration_keys::page(&self.txn, range, mode, start, to.as_deref())?)
            }
            MigrationQuery::ForeignId(at, id) => {
                self.inside(at)?;
                Ok(MigrationAnswer::ForeignId(self.txn.foreign_id(at, *id)?.map(|row| row.id)))
            }
        }
    }

    fn id(&self) -> RangeId {
        self.descriptor.id
    }

    /// The head row in the view. A reader has no in-memory head.
    fn head(&self) -> Result<HeadRow, CatalogError> {
        let head: Option<HeadRow> = self.txn.get(&key::state(self.id(), HEAD_FIELD))?;
        head.ok_or(CatalogError::Inconsistent("a range state row is missing"))
    }

    fn inside(&self, at: &KeyPoint) -> Result<(), QueryRefusal> {
        let inside = self.descriptor.interval.contains(at) || bug!("read-behind-the-split");
        if inside { Ok(()) } else { Err(QueryRefusal::OutsideRange) }
    }

    fn overlapping(&self, bucket: BucketId) -> Result<(), QueryRefusal> {
        let overlaps = self.descriptor.interval.overlaps_bucket(bucket);
        if overlaps { Ok(()) } else { Err(QueryRefusal::OutsideRange) }
    }

    /// Admits a read of the key, and returns the row that `find` selects with its replication status.
    fn readable(
        &self,
        at: &KeyPoint,
        epoch: Epoch,
        find: impl FnOnce() -> Result<ObjectRow, Stop>,
    ) -> Result<ObjectRow, Stop> {
        self.inside(at)?;
        let known = self.admit(at.bucket, epoch)?;
        if self.txn.is_unsettled(at, known.mode)? {
            return Err(Stop::Unsettled);
        }
        let mut row = find()?;
        if known.replication.is_some() {
            self.txn.add_replication_status(self.id(), at, &mut row)?;
        }
        Ok(row)
    }

    fn admit(&self, bucket: BucketId, epoch: Epoch) -> Result<KnownBucket, Stop> {
        let known: Option<KnownBucket> = self.txn.get(&key::bucket(self.id(), bucket))?;
        match known {
            None => Err(QueryRefusal::BucketEpoch { known: None }.into()),
            Some(KnownBucket { row, .. })
                if row.state == BucketState::Fenced && epoch <= row.epoch =>
            {
                Err(QueryRefusal::BucketFenced.into())
            }
            Some(KnownBucket { row, .. }) if row.epoch != epoch => {
                Err(QueryRefusal::BucketEpoch { known: Some(row.epoch) }.into())
            }
            Some(known) => Ok(known),
        }
    }

    fn object_span(
        &self,
        at: &KeyPoint,
        row: ObjectRow,
        is_versioned: bool,
        span: Span,
    ) -> Result<RangeAnswer, Stop> {
        let version = is_versioned.then(|| row.name());
        if matches!(row.content, ObjectContent::Plain(_)) {
            return Ok(self.object(at, row, version, span, Wanted::All)?.0.into());
        }
        let wanted = if let Span::Part(number) = span {
            Wanted::Number(number)
        } else {
            let (from, to) = resolve(span, &row, &PartWindow::default())?;
            Wanted::Bytes(from, to)
        };
        let (object, stored) = self.object(at, row, version, span, wanted)?;
        Ok(RangeAnswer::ObjectSpan { object: Box::new(object), stored })
    }

    /// The object with its `wanted` parts, and the stored bytes of the span.
    fn object(
        &self,
        at: &KeyPoint,
        mut row: ObjectRow,
        version: Option<VersionName>,
        span: Span,
        wanted: Wanted,
    ) -> Result<(ObjectAnswer, (u64, u64)), Stop> {
        let parts = self.txn.part_window(at, &row, wanted)?;
        let (from, to) = resolve(span, &row, &parts)?;
        let stored = parts.stored_span(&row, (from, to));
        let pieces = self.pieces(at, &row, &parts, stored.0, stored.1)?;
        let (revision, attributes) = (row.revision, std::mem::take(&mut row.attributes));
        let record = Box::new(row.into_record(parts.into_parts()));
        Ok((ObjectAnswer { record, version, from, to, pieces, revision, attributes }, stored))
    }

    /// The object of a version, or of the newest one if `version` is `None`.
    fn version_row(&self, at: &KeyPoint, version: Option<VersionName>) -> Result<ObjectRow, Stop> {
        match self.txn.version(at, version)? {
            Some(VersionRow::Object(row)) => Ok(row),
            Some(VersionRow::Marker(MarkerRow { version, modified_ms, .. })) => {
                Err(QueryRefusal::DeleteMarker { version, modified_ms }.into())
            }
            None if version.is_some() => Err(QueryRefusal::NoSuchVersion.into()),
            None => Err(QueryRefusal::NoSuchKey.into()),
        }
    }

    fn more_pieces(
        &self,
        at: &KeyPoint,
        object: ObjectId,
        from: u64,
        to: u64,
    ) -> Result<RangeAnswer, Stop> {
        self.inside(at)?;
        let row = match self.txn.current(at)? {
            Some(row) if row.object == object => row,
            _ => self.recorded(at, object, VersionName::Null)?.ok_or(QueryRefusal::NoSuchKey)?,
        };
        let parts = self.txn.part_window(at, &row, Wanted::StoredBytes(from, to))?;
        Ok(RangeAnswer::Pieces(self.pieces(at, &row, &parts, from, to)?))
    }

    /// Finds a content in a bucket with history, for a read that continues.
    fn recorded(
        &self,
        at: &KeyPoint,
        object: ObjectId,
        version: VersionName,
    ) -> Result<Option<ObjectRow>, CatalogError> {
        if let VersionName::Id(id) = version
            && let Some(row) = self.txn.object_at(at, id.generation, object)?
        {
            return Ok(Some(row));
        }
        let known: Option<KnownBucket> = self.txn.get(&key::bucket(self.id(), at.bucket))?;
        match known.and_then(|known| known.history) {
            Some(_) => self.txn.content_owner(at, object, None),
            None => Ok(None),
        }
    }

    fn current(&self, at: &KeyPoint) -> Result<ObjectRow, Stop> {
        let row: Option<ObjectRow> = self.txn.get(&key::current(at))?;
        row.ok_or_else(|| QueryRefusal::NoSuchKey.into())
    }

    fn pieces(
        &self,
        at: &KeyPoint,
        row: &ObjectRow,
        window: &PartWindow,
        from: u64,
        to: u64,
    ) -> Result<Vec<Piece>, CatalogError> {
        let mut pieces = Pieces::new(from, to, PIECES_MAX);
        match &*self.txn.content_of(at, row)? {
            ObjectContent::Plain(content) => {
                pieces.content(
                    &self.txn,
                    at,
                    row.object,
                    content,
                    0,
                    row.attributes.stored_length(row.size),
                )?;
            }
            ObjectContent::Parts(upload) => {
                let mut base = window.start.stored_offset;
                for part in &window.parts {
                    let length = row.attributes.stored_length(part.size);
                    if pieces.wants(base, length) && !pieces.full() {
                        let row: PartRow = self
                            .txn
                            .get(&key::part(at, *upload, part.number))?
                            .ok_or(CatalogError::Inconsistent("an object's part is missing"))?;
                        let object = row.record.object;
                        pieces.content(&self.txn, at, object, &row.content, base, length)?;
                    }
                    base = base.saturating_add(length);
                }
            }
        }
        Ok(pieces.found)
    }

    fn list_with(&self, ListWith { keys, rows, kinds }: &ListWith) -> Result<ListedPage, Stop> {
        let ListObjects { bucket, bucket_epoch, prefix, delimiter, after, limit } = keys.clone();
        match *rows {
            ListedRows::Objects => self.list(keys, kinds).map(ListedPage::Objects),
            ListedRows::Versions(after_version) => {
                let list = ListVersions {
                    bucket,
                    bucket_epoch,
                    prefix,
                    delimiter,
                    after,
                    after_version,
                    limit,
                };
                self.list_versions(&list, kinds).map(ListedPage::Versions)
            }
            ListedRows::Uploads(upload) => {
                let walk = self.walk(UPLOADS, bucket, &prefix, delimiter.as_deref(), limit);
                self.uploads(&walk, bucket_epoch, &after, upload, kinds).map(ListedPage::Uploads)
            }
        }
    }

    fn list(
        &self,
        list: &ListObjects,
        kinds: &[AttributeKind],
    ) -> Result<PageWith<ListEntry>, Stop> {
        let listed = self.listed(list.bucket, list.bucket_epoch, kinds)?;
        let delimiter = list.delimiter.as_deref();
        let walk = self.walk(OBJECTS, list.bucket, &list.prefix, delimiter, list.limit);
        let start = walk.start_behind(&list.after);
        Ok(walk.page(start, |row| listed.object_entry(row), ListEntry::CommonPrefix)?)
    }

    fn list_versions(
        &self,
        list: &ListVersions,
        kinds: &[AttributeKind],
    ) -> Result<PageWith<VersionEntry>, Stop> {
        let listed = self.listed(list.bucket, list.bucket_epoch, kinds)?;
        let delimiter = list.delimiter.as_deref();
        let walk = |family| self.walk(family, list.bucket, &list.prefix, delimiter, list.limit);
        let (currents, olders) = (walk(OBJECTS), walk(VERSIONS));
        Ok(version_page(&listed, &currents, &olders, list)?)
    }

    /// Admits a listing.
    fn listed<'l>(
        &'l self,
        bucket: BucketId,
        epoch: Epoch,
        kinds: &'l [AttributeKind],
    ) -> Result<Listed<'l>, Stop> {
        self.overlapping(bucket)?;
        let has_status = self.admit(bucket, epoch)?.replication.is_some()
            && kinds.contains(&AttributeKind::ReplicationStatus);
        Ok(Listed { txn: &self.txn, bucket, kinds, status_in: has_status.then(|| self.id()) })
    }

    fn search(&self, query: &SearchQuery) -> Result<SearchPage, Stop> {
        self.inside(&KeyPoint::new(query.bucket, &query.from[..]))?;
        let mode = self.admit(query.bucket, query.bucket_epoch)?.mode;
        // Some of the bucket's objects may exist only in the source of its migration.
        if mode.is_some_and(|mode| mode.phase == Phase::Switched) {
            return Err(Stop::Unsettled);
        }
        let walk = self.walk(OBJECTS, query.bucket, &query.prefix, None, query.matches_max);
        Ok(crate::search::page(&walk, query)?)
    }

    /// Lists uploads. If the marker's upload has ended, its position is unknown. The listing then
    /// restarts at the key's first upload, because repeating is better than skipping.
    fn uploads(
        &self,
        walk: &Walk<'_>,
        bucket_epoch: Epoch,
        after_key: &[u8],
        after_upload: Option<UploadId>,
        kinds: &[AttributeKind],
    ) -> Result<PageWith<UploadEntry>, Stop> {
        self.overlapping(walk.bucket)?;
        self.admit(walk.bucket, bucket_epoch)?;
        let start = match after_upload {
            None => walk.start_behind(after_key),
            Some(upload) => {
                let at = KeyPoint::new(walk.bucket, after_key);
                let behind = match self.upload_generation(&at, upload)? {
                    Some(Generation(generation)) => {
                        key::upload(&at, Generation(generation.saturating_add(1)))
                    }
                    None => key::of_key(family::UPLOAD, &at),
                };
                walk.start_inside(after_key, behind)
            }
        };
        let entry = |found: Row<'_>| {
            let row: UploadRow = decode(found.value)?;
            let entry =
                UploadEntry::Upload { key: found.key, upload: row.upload, record: row.record };
            Ok((entry, row.attributes.select(kinds)))
        };
        Ok(walk.page(start, entry, UploadEntry::CommonPrefix)?)
    }

    fn upload_generation(
        &self,
        at: &KeyPoint,
        upload: UploadId,
    ) -> Result<Option<Generation>, CatalogError> {
        let state: Option<UploadStateRow> = self.txn.get(&key::upload_state(at, upload))?;
        Ok(state.map(|state| match state {
            UploadStateRow::Open(generation) | UploadStateRow::Counted { generation, .. } => {
                generation
            }
            UploadStateRow::Completed(done) | UploadStateRow::CompletedVersion(done) => {
                done.upload.generation
            }
        }))
    }

    fn upload(
        &self,
        at: &KeyPoint,
        upload: UploadId,
        after: u16,
        limit: u32,
    ) -> Result<RangeAnswer, Stop> {
        let generation = match self.txn.get(&key::upload_state(at, upload))? {
            None => return Err(QueryRefusal::NoSuchUpload.into()),
            Some(UploadStateRow::Completed(done)) => return self.completed(at, *done, false),
            Some(UploadStateRow::CompletedVersion(done)) => return self.completed(at, *done, true),
            Some(UploadStateRow::Open(generation) | UploadStateRow::Counted { generation, .. }) => {
                generation
            }
        };
        let UploadRow { record, attributes, .. } = self.txn.upload_row(at, generation)?;
        let limit = limit.min(PAGE_ENTRIES_MAX) as usize;
        let all = key::parts(at, upload);
        let from = after.checked_add(1).map(|number| key::part(at, upload, number));
        let mut rows = match from {
            Some(from) => self.txn.rows(&from, key::successor(&all).as_deref(), limit + 1)?,
            None => Vec::new(),
        };
        let more = rows.len() > limit;
        rows.truncate(limit);
        let part = |(_, value): &(Vec<u8>, Vec<u8>)| decode(value).map(|row: PartRow| row.record);
        let parts = rows.iter().map(part).collect::<Result<_, _>>()?;
        Ok(upload_answer(record, (parts, more), None, attributes))
    }

    fn completed(&self, at: &KeyPoint, done: Completed, has_id: bool) -> Result<RangeAnswer, Stop> {
        let attributes = match self.txn.version(at, Some(done.name(has_id)))? {
            Some(VersionRow::Object(row)) if row.object == done.object.object => row.attributes,
            _ => Attributes::default(),
        };
        Ok(upload_answer(done.upload, (Vec::new(), false), Some(Box::new(done.object)), attributes))
    }

    fn share(&self, bucket: BucketId) -> Result<BucketShare, CatalogError> {
        let usage: Option<UsageRow> = self.txn.get(&key::usage(self.id(), bucket))?;
        let known: Option<KnownBucket> = self.txn.get(&key::bucket(self.id(), bucket))?;
        let UsageRow { objects, bytes, uploading, .. } = usage.unwrap_or_default();
        let slice = known.and_then(|known| known.slice).and_then(|slice| slice.bytes);
        Ok(BucketShare { objects, bytes, uploading, slice })
    }

    fn garbage(&self, behind: Option<Vec<u8>>, limit: u32) -> Result<RangeAnswer, Stop> {
        let limit = limit.min(PAGE_ENTRIES_MAX) as usize;
        let (from, to) = self.span_behind(family::GARBAGE, behind);
        let mut rows = self.txn.rows(&from, to.as_deref(), limit + 1)?;
        let more = rows.len() > limit;
        rows.truncate(limit);
        let mut extents = Vec::with_capacity(rows.len());
        for (_, value) in rows {
            let row: ExtentRow = decode(&value)?;
            extents.push((row.extent, row.generation));
        }
        Ok(RangeAnswer::Garbage { extents, generation: self.head()?.generation, more })
    }

    /// Lists the repair index. Untrimmed rows of the other side of a split are skipped and do not
    /// count towards the limit, so a truncated page always has a last entry to continue from.
    fn missing(&self, behind: Option<Vec<u8>>, limit: u32) -> Result<RangeAnswer, Stop> {
        let limit = limit.clamp(1, PAGE_ENTRIES_MAX) as usize;
        let (from, to) = self.span_behind(family::REPAIR, behind);
        let (mut entries, mut more) = (Vec::new(), false);
        let mut unread = Ok(());
        self.view.scan(&from, to.as_deref(), &mut |_, value| {
            match decode(value) {
                Err(error) => unread = Err(error),
                Ok(MissingRow { owner, .. }) if !self.descriptor.interval.contains(owner.at()) => {
                    return ControlFlow::Continue(());
                }
                Ok(_) if entries.len() == limit => more = true,
                Ok(MissingRow { extent, owner }) => {
                    entries.push(MissingExtent { extent, owner });
                    return ControlFlow::Continue(());
                }
            }
            ControlFlow::Break(())
        })?;
        unread?;
        Ok(RangeAnswer::Missing { entries, more })
    }

    fn split_state(&self) -> Result<SplitState, CatalogError> {
        let row: Option<SplitRow> = self.txn.get(&key::state(self.id(), SPLIT_FIELD))?;
        let splits = row.unwrap_or_default();
        Ok(SplitState {
            more_steps: splits.has_more_steps(),
            prepared: splits.prepared.map(|prepared| prepared.split),
            untold: splits.untold,
            objects: self.count_objects()?,
            apply_version: self.head()?.apply_version,
        })
    }

    /// The range's object count, from its usage rows. It is requested often and there may be many
    /// buckets, so the rows are not collected.
    fn count_objects(&self) -> Result<u64, CatalogError> {
        let (from, to) = key::range_interval(family::USAGE, self.id());
        let (mut objects, mut unread) = (0_u64, Ok(()));
        self.view.scan(&from, to.as_deref(), &mut |row, value| {
            match self.objects_of(row, value) {
                Ok(some) => objects = objects.saturating_add(some),
                Err(error) => unread = Err(error),
            }
            if unread.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        unread.map(|()| objects)
    }

    /// The usage of each bucket that has any in this range. Quota slices are left out.
    pub fn bucket_shares(&self) -> Result<Vec<(BucketId, BucketShare)>, CatalogError> {
        let (from, to) = key::range_interval(family::USAGE, self.id());
        let mut shares = Vec::new();
        for (row, value) in self.txn.rows(&from, to.as_deref(), usize::MAX)? {
            let bucket = row.get(9..).and_then(key::read_u64).map(BucketId);
            let bucket =
                bucket.ok_or(CatalogError::Inconsistent("malformed key in a usage row"))?;
            if self.descriptor.interval.overlaps_bucket(bucket) {
                let UsageRow { objects, bytes, uploading, .. } = decode(&value)?;
                shares.push((bucket, BucketShare { objects, bytes, uploading, slice: None }));
            }
        }
        Ok(shares)
    }

    /// The object count in a usage row; 0 if a split gave the bucket to the other side.
    fn objects_of(&self, row: &[u8], value: &[u8]) -> Result<u64, CatalogError> {
        let bucket = row.get(9..).and_then(key::read_u64).map(BucketId);
        let bucket = bucket.ok_or(CatalogError::Inconsistent("malformed key in a usage row"))?;
        let is_here = self.descriptor.interval.overlaps_bucket(bucket);
        if is_here { Ok(decode::<UsageRow>(value)?.objects) } else { Ok(0) }
    }

    /// Finds a split point by visiting half of all versions. A key is never divided, so the first
    /// key cannot be the split point.
    fn middle(&self) -> Result<Option<KeyPoint>, CatalogError> {
        let half = self.count_objects()? / 2;
        let span = |family| key::object_interval(family, &self.descriptor.interval);
        let mut versions = Entries::within(&self.txn, span);
        let Some(Entry { at: first, .. }) = versions.next()? else { return Ok(None) };
        let behind = |family| {
            let from = key::successor(&key::of_key(family, &first));
            (from.unwrap_or_default(), span(family).1)
        };
        // Avoids repeating a long scan of a range that has only one key.
        let mut others = Entries::within(&self.txn, behind);
        if others.next()?.is_none() {
            return Ok(None);
        }
        let mut visited = 1;
        while let Some(Entry { at, .. }) = versions.next()? {
            if visited >= half && at != first {
                return Ok(Some(at));
            }
            visited += 1;
        }
        Ok(None)
    }

    /// The span of a range family's rows after `behind`.
    fn span_behind(&self, family: u8, behind: Option<Vec<u8>>) -> KeySpan {
        let (start, end) = key::range_interval(family, self.id());
        let from = behind.map_or(start, |mut row| {
            row.push(0);
            row
        });
        (from, end)
    }

    /// The repair row of an extent. If the row is gone, the scan restarts.
    fn repair_row(&self, extent: ExtentId) -> Result<Option<Vec<u8>>, CatalogError> {
        for margin in 0..=MARGIN_MAX {
            let row = key::repair(self.id(), margin, extent);
            if self.txn.get_bytes(&row)?.is_some() {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    fn walk<'w>(
        &'w self,
        family: u8,
        bucket: BucketId,
        prefix: &'w [u8],
        delimiter: Option<&'w [u8]>,
        limit: u32,
    ) -> Walk<'w> {
        let interval = &self.descriptor.interval;
        Walk { view: self.view, interval, family, bucket, prefix, delimiter, limit }
    }
}

/// Chooses the oldest variant that can hold the answer.
fn upload_answer(
    record: UploadRecord,
    (parts, more): (Vec<PartRecord>, bool),
    completed: Option<Box<ObjectRecord>>,
    attributes: Attributes,
) -> RangeAnswer {
    if attributes.is_empty() {
        return RangeAnswer::Upload { record, parts, more, completed };
    }
    RangeAnswer::UploadWith { record: Box::new(record), parts, more, completed, attributes }
}

/// Resolves a span to its start offset and exclusive end offset.
fn resolve(span: Span, row: &ObjectRow, parts: &PartWindow) -> Result<(u64, u64), QueryRefusal> {
    let size = row.size;
    let outside = QueryRefusal::SpanOutside { size };
    match span {
        Span::Nothing => Ok((0, 0)),
        Span::All => Ok((0, size)),
        Span::Between { first, last } if first < size && first <= last => {
            Ok((first, last.saturating_add(1).min(size)))
        }
        Span::From(first) if first < size => Ok((first, size)),
        Span::Last(count) if count > 0 && size > 0 => Ok((size.saturating_sub(count), size)),
        Span::Between { .. } | Span::From(_) | Span::Last(_) => Err(outside),
        Span::Part(1) if matches!(row.content, ObjectContent::Plain(_)) => Ok((0, size)),
        Span::Part(number) => parts.span_of(number).ok_or(QueryRefusal::NoSuchPart),
    }
}
