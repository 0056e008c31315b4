//! One batch of an audit: reads references, marks their shards on the disks, records losses and counts fault tolerance.

use super::disks::{Disks, Standing};
use super::durability::{ObjectMargins, Places, Shards};
use super::protocol::{Peers, ScanReply, ScanRequest};
use super::report::{AuditReport, LostObjects, ObjectStanding, WORST_MAX};
use super::walk::{Cursor, extents};
use ashlar_client::{Client, Failure, LossAnswer};
use ashlar_types::{
    Extent, ExtentOwner, HeldContent, InventoryEntry, KeyPoint, MarkLost, ObjectId, bug,
};
use std::collections::BTreeSet;
use std::time::Duration;

/// Objects plus extents in one page.
pub(super) const PAGE_ENTRIES: u32 = 500;
/// A batch sends one request to every disk that it refers to, so it should be large.
const BATCH_PAGES: usize = 256;
const READ_TIME_MAX: Duration = Duration::from_secs(10);

/// An object version that is lost or unreachable.
pub(super) struct Unreadable {
    pub(super) at: KeyPoint,
    pub(super) object: ObjectId,
    pub(super) bytes: u64,
    pub(super) margins: ObjectMargins,
    pub(super) is_accepted: bool,
    /// The index of the page on which it ends.
    pub(super) page: usize,
}

struct Batch<'a> {
    client: &'a Client,
    request: &'a ScanRequest,
    places: Places<'a>,
    disks: Disks<'a>,
    /// The object whose parts continue on the next page.
    composite: Option<(KeyPoint, ObjectId, ObjectMargins)>,
    worst: BTreeSet<ObjectStanding>,
    lost: LostObjects,
    /// These are counted last, when it is known which losses were accepted.
    unreadable: Vec<Unreadable>,
    pages_done: usize,
    report: AuditReport,
}

/// Safe to repeat or cancel.
pub(super) async fn run(peers: &Peers, request: &ScanRequest) -> Result<ScanReply, Failure> {
    let mut ranges = 0;
    let (pages, next) = read(peers, request.cursor.clone(), &mut ranges).await?;
    let (mut reply, _) = check(peers, request, &pages).await?;
    (reply.next, reply.counts.ranges) = (next, ranges);
    Ok(reply)
}

/// Compares pages of references with the disks. The unreadable versions are in the order of the pages.
pub(super) async fn check(
    peers: &Peers,
    request: &ScanRequest,
    pages: &[Vec<InventoryEntry>],
) -> Result<(ScanReply, Vec<Unreadable>), Failure> {
    let client = &peers.client;
    // Confirmed, so that it has the groups of all these extents and is no older than the audit.
    let map =
        if pages.iter().all(Vec::is_empty) { client.map() } else { client.confirmed_map().await? };
    let referenced: Vec<&Extent> = pages.iter().flatten().flat_map(extents).collect();
    let disks = Disks::check(peers, &map, request, &referenced).await;
    let mut batch = Batch {
        client,
        request,
        places: Places::new(&map).on(client.devices()),
        disks,
        composite: None,
        worst: BTreeSet::new(),
        lost: LostObjects::default(),
        unreadable: Vec::new(),
        pages_done: 0,
        report: AuditReport::default(),
    };
    for page in pages {
        batch.page(page).await;
        batch.pages_done += 1;
        tokio::task::yield_now().await;
    }
    let unreadable = batch.count_unreadable().await?;
    let (worst, lost) = (batch.worst.into_iter().collect(), batch.lost.named());
    let counts = AuditReport { worst, lost, ..batch.report };
    let Disks { marked, failed, .. } = batch.disks;
    Ok((ScanReply { next: None, counts, marked, failed }, unreadable))
}

async fn read(
    peers: &Peers,
    mut cursor: Cursor,
    ranges: &mut u64,
) -> Result<(Vec<Vec<InventoryEntry>>, Option<Cursor>), Failure> {
    let clock = &peers.host.clock;
    let is_short = peers.host.random.rarely("audit-short-batch");
    let (pages_max, limit) = if is_short { (1, 1) } else { (BATCH_PAGES, PAGE_ENTRIES) };
    let (mut pages, began) = (Vec::new(), clock.now());
    loop {
        let page = cursor.read(&peers.client, limit).await?;
        *ranges += u64::from(page.ends_range);
        let is_inside_object = page.ends_inside_object();
        pages.push(page.entries);
        let is_full = pages.len() >= pages_max || clock.now() - began >= READ_TIME_MAX;
        match page.next {
            Some(next) if is_inside_object || !is_full => cursor = next,
            next => return Ok((pages, next)),
        }
    }
}

impl Batch<'_> {
    async fn page(&mut self, entries: &[InventoryEntry]) {
        for entry in entries {
            match entry {
                InventoryEntry::Plain { size, content } => {
                    let margins = self.content(content).await;
                    self.object(content.owner.at(), content.owner.object(), margins, *size);
                }
                InventoryEntry::Composite { at, object, size, parts, last } => {
                    self.parts_of((at, *object), *size, parts, *last).await;
                }
                InventoryEntry::Part { size, content, open } => {
                    let margins = self.content(content).await;
                    self.part(&margins, *size, *open);
                }
                InventoryEntry::Garbage(_) => self.report.garbage += 1,
            }
        }
    }

    /// Counts the shards of a content and records the lost ones. No other content owns its extents.
    async fn content(&mut self, content: &HeldContent) -> ObjectMargins {
        let mut margins = ObjectMargins::new();
        for extent in &content.extents {
            self.report.extents += 1;
            if self.request.closed.contains(&extent.pg) {
                *self.report.closed.entry(extent.pg).or_default() += 1;
            }
            let shards = self.count_shards(extent);
            margins.add(&self.places, &shards);
            margins.note_loss(extent.id, &shards);
            if !self.mark_lost(&content.owner, extent).await {
                self.report.shards.lost -= u64::from(self.disks.lost_of(extent).count());
                // An extent that only changed still limits the fault tolerance.
                if shards.are_too_few() {
                    margins.end();
                }
            }
        }
        margins
    }

    fn count_shards(&mut self, extent: &Extent) -> Shards {
        let counts = &mut self.report.shards;
        for slot in extent.profile.slots() {
            match self.disks.standing(extent, slot) {
                Standing::Present(_) | Standing::OnFailedDisk => counts.found += 1,
                Standing::Missing | Standing::OnDeadDisk => counts.missing += 1,
                Standing::Corrupt | Standing::Unreadable => counts.damaged += 1,
                Standing::Unknown => counts.unknown += 1,
                Standing::Lost => counts.lost += 1,
            }
        }
        self.disks.shards_of(extent)
    }

    /// Reports an extent's lost shards, if any, to its range. Returns `false` if the extent was
    /// deleted or changed after its page was read, which may explain the absent shards.
    async fn mark_lost(&self, owner: &ExtentOwner, extent: &Extent) -> bool {
        let mut slots = self.disks.lost_of(extent);
        if slots.is_empty() {
            return true;
        }
        let shards = self.disks.shards_of(extent);
        if shards.skipped > 0 && shards.present.len() < shards.needed {
            // Repair cannot rebuild them now, and readers would ignore a salvaged shard that is recorded as missing.
            if !shards.are_too_few() {
                return true;
            }
            // The range refuses to record all slots, and its refusal shows whether the extent has changed.
            slots = extent.profile.slots().filter(|&slot| !extent.missing.contains(slot)).collect();
        }
        if matches!(owner, ExtentOwner::Version { .. }) && bug!("loss-of-a-version-not-told") {
            return true;
        }
        if extent.profile.data == 1 && bug!("loss-of-a-copy-not-told") {
            return true;
        }
        let lost = MarkLost { owner: owner.clone(), extent: extent.clone(), slots };
        match self.client.mark_lost(lost).await {
            Ok(LossAnswer::Missing) => {
                metrics::counter!("ashlar_audit_lost_shards_total")
                    .increment(u64::from(slots.count()));
                tracing::warn!(extent = %extent.id, pg = %extent.pg, shards = slots.count(),
                    "shards are missing from their disks and will be rebuilt");
            }
            Ok(LossAnswer::TooFewLeft) => {
                tracing::debug!(extent = %extent.id, "an extent has too few shards left");
            }
            Ok(LossAnswer::Changed) => {
                tracing::debug!(extent = %extent.id, "extent was deleted or changed during the audit");
                return false;
            }
            Err(failure) => {
                tracing::warn!(extent = %extent.id, %failure, "cannot record missing shards; the next audit will retry");
            }
        }
        true
    }

    /// Computes the fault tolerance of a multipart object. Its shards are not counted here, because
    /// each part also appears as an entry of its own.
    async fn parts_of(
        &mut self,
        (at, object): (&KeyPoint, ObjectId),
        size: u64,
        parts: &[HeldContent],
        last: bool,
    ) {
        let begun = self.composite.take().filter(|(key, id, _)| key == at && *id == object);
        let mut margins = begun.map_or_else(ObjectMargins::new, |(.., margins)| margins);
        for part in parts {
            for extent in &part.extents {
                let shards = self.disks.shards_of(extent);
                margins.add(&self.places, &shards);
                margins.note_loss(extent.id, &shards);
                if shards.are_too_few() && !self.mark_lost(&part.owner, extent).await {
                    margins.end();
                }
            }
        }
        if last {
            self.object(at, object, margins, size);
        } else {
            self.composite = Some((at.clone(), object, margins));
        }
    }

    fn part(&mut self, margins: &ObjectMargins, size: u64, open: bool) {
        if !open || margins.has_ended() {
            return;
        }
        self.report.open_parts.add(size);
        if margins.is_lost() {
            self.report.lost_parts.add(size);
        }
    }

    fn object(&mut self, at: &KeyPoint, object: ObjectId, margins: ObjectMargins, bytes: u64) {
        if margins.is_readable() {
            self.count(at, &margins, bytes);
        } else if !margins.has_ended() {
            let (at, page) = (at.clone(), self.pages_done);
            self.unreadable.push(Unreadable {
                at,
                object,
                bytes,
                margins,
                is_accepted: false,
                page,
            });
        }
    }

    async fn count_unreadable(&mut self) -> Result<Vec<Unreadable>, Failure> {
        let mut all = std::mem::take(&mut self.unreadable);
        let lost: Vec<_> =
            all.iter().flat_map(|one| &one.margins.unreadable_extents).copied().collect();
        let accepted = Box::pin(self.client.accepted_losses(&lost)).await?;
        for one in &mut all {
            one.is_accepted = one.margins.unreadable_extents.iter().any(|id| accepted.contains(id));
            if !one.is_accepted {
                self.count(&one.at, &one.margins, one.bytes);
            }
        }
        Ok(all)
    }

    fn count(&mut self, at: &KeyPoint, margins: &ObjectMargins, bytes: u64) {
        let counted = self.report.durability.count(&self.request.margins, margins, bytes);
        let Some((margins, is_lost)) = counted else { return };
        let key = String::from_utf8_lossy(&at.key).into_owned();
        let standing = ObjectStanding { margins, bucket: at.bucket.to_string(), key, bytes };
        if is_lost {
            self.lost.add(&standing);
        }
        if self.request.worst_bound.as_ref().is_none_or(|bound| standing < *bound) {
            self.worst.insert(standing);
        }
        if self.worst.len() > WORST_MAX {
            self.worst.pop_last();
        }
    }
}
