//! One pass of the audit, over all ranges and all disks. In this order, and the order is the proof (ADR 14):
//!
//! 1. Sessions that nobody uses are ended, and every range refuses all that are not open.
//! 2. A walk over all ranges sums up what they name; then the disks say what they hold, by the same sums. What is named
//!    when the walk meets it was acknowledged before the disks are asked.
//! 3. A second walk looks at each extent: what its homes have of it, what that survives, and whether it is one of those
//!    of which shards exist in the cells that differ.
//! 4. Extents of refused sessions that the second walk has not met are named by nobody and never will be: they go to a
//!    gc queue, unless the cluster goes on from a backup and an operator still spares them. Shards that are surely gone are recorded as missing, while the walk goes on.

use super::disks::{Disks, Standing, Sums, add_named};
use super::durability::{ObjectMargins, Places, RangeMargins, Shards};
use super::liveness::Liveness;
use super::report::{AuditReport, LostObjects, ObjectStanding, SilentDisk};
use super::reuse;
use super::walk::{Walk, WalkedPage, extents, names};
use anyhow::Result;
use ashlar_client::{Client, Failure, LivingSessions, LossAnswer};
use ashlar_host::Host;
use ashlar_types::{
    BucketId, ClusterMap, DiskId, Extent, ExtentId, ExtentOwner, HeldContent, InventoryEntry,
    KeyPoint, MarkLost, NodeId, ObjectId, Orphan, PgId, RangeDescriptor, RangeId, SessionId, bug,
};
use std::collections::{BTreeMap, BTreeSet};

/// A cell holds about so many extents of a session at most.
const CELL_EXTENTS: u64 = 1024;
/// Orphans that one entry queues.
const ORPHANS_AT_ONCE: usize = 500;
/// Objects that are named in a report although they are not lost.
const WORST_MAX: usize = 1000;

/// A pass that goes on.
pub(super) struct Pass<'a> {
    client: &'a Client,
    places: Places<'a>,
    living: LivingSessions,
    /// What sessions below it have written stays, although nothing names it.
    spared: SessionId,
    liveness: &'a Liveness<'a>,
    disks: Disks<'a>,
    ranges: BTreeMap<RangeId, RangeMargins>,
    /// Extents of which shards exist, as far as they were asked for one by one, and that were not met yet.
    unmet: BTreeMap<ExtentId, (Orphan, BucketId)>,
    /// The object whose parts come page after page.
    composite: Option<(KeyPoint, ObjectId, ObjectMargins)>,
    names: BTreeMap<BucketId, String>,
    worst: BTreeSet<ObjectStanding>,
    lost: LostObjects,
    report: AuditReport,
}

/// Runs one audit. Returns its report and the fingerprint of the cluster state that it describes.
pub(super) async fn run(host: &Host, client: &Client, by: NodeId) -> Result<(AuditReport, u64)> {
    let began = host.clock.now();
    crate::data::sessions::end_unused(client).await?;
    let living = client.living_sessions().await?;
    client.fence_sessions(&living).await?;
    let map = client.map_now().await?;
    let shift = shift(&map);
    let mut named = Sums::new();
    let mut walk = Walk::new(client);
    while let Some(page) = walk.next().await? {
        let extents = page.entries.iter().flat_map(names);
        extents.for_each(|extent| add_named(&map, shift, &mut named, extent));
    }
    // before the disks are queried, so that any later failure or return makes the report outdated
    let liveness = Liveness::observe(client, &map).await?;
    // sessions are opened every day
    let disks = Disks::compare(client, &map, shift, &named, living.floor.0).await;
    drop(named);
    let mut pass = Pass::new(client, &liveness, living, disks, by).await?;
    pass.judge_all().await?;
    pass.queue_orphans().await;
    let mut report = pass.end(&map);
    let took = (host.clock.now() - began).as_millis();
    report.took_ms = u64::try_from(took).unwrap_or(u64::MAX);
    let fingerprint = reuse::fingerprint(&report, &liveness);
    Ok((report, fingerprint))
}

/// Counters of a session are spread over all groups: the more there are, the wider its blocks may be.
fn shift(map: &ClusterMap) -> u8 {
    let block = CELL_EXTENTS * (map.groups.len().max(1) as u64);
    u8::try_from(block.ilog2()).unwrap_or(u8::MAX)
}

impl<'a> Pass<'a> {
    async fn new(
        client: &'a Client,
        liveness: &'a Liveness<'a>,
        living: LivingSessions,
        disks: Disks<'a>,
        by: NodeId,
    ) -> Result<Self, Failure> {
        let map = liveness.map;
        let spared = client.spared().await.unwrap_or_else(|failure| {
            tracing::info!(%failure, "cannot read the backup retention state; this audit deletes no orphans");
            SessionId(u64::MAX)
        });
        let names = client.buckets().await?.into_iter();
        let names = names.map(|bucket| (bucket.row.bucket, bucket.name.to_string())).collect();
        let places = Places::new(map);
        let report = AuditReport {
            by,
            map_epoch: map.epoch,
            floor: living.floor,
            strays: disks.strays,
            answered: liveness.nodes.iter().copied().collect(),
            without_majority: liveness.needed_voters(),
            cells_left: disks.left.len() as u64,
            closed: closed(map),
            ..AuditReport::default()
        };
        let unmet = disks.held().map(|shard| {
            let orphan = Orphan { id: shard.extent, pg: shard.pg, profile: shard.profile };
            (shard.extent, (orphan, shard.bucket))
        });
        Ok(Self {
            unmet: unmet.collect(),
            places,
            ranges: BTreeMap::new(),
            composite: None,
            worst: BTreeSet::new(),
            lost: LostObjects::default(),
            client,
            living,
            spared,
            liveness,
            disks,
            names,
            report,
        })
    }

    /// The second walk.
    async fn judge_all(&mut self) -> Result<()> {
        let mut walk = Walk::new(self.client);
        while let Some(page) = walk.next().await? {
            self.page(&page).await;
        }
        self.report.ranges = walk.ranges;
        Ok(())
    }

    async fn page(&mut self, page: &WalkedPage) {
        for extent in page.entries.iter().flat_map(names) {
            self.unmet.remove(&extent.id);
        }
        let of_page: Vec<&Extent> = page.entries.iter().flat_map(extents).collect();
        self.disks.ask_homes(self.client, &of_page).await;
        for entry in &page.entries {
            match entry {
                InventoryEntry::Plain { size, content } => {
                    let margins = self.content(content).await;
                    self.object(&page.range, content.owner.at(), &margins, *size);
                }
                InventoryEntry::Composite { at, object, size, parts, last } => {
                    self.parts_of(&page.range, (at, *object), *size, parts, *last).await;
                }
                InventoryEntry::Part { size, content, open } => {
                    let margins = self.content(content).await;
                    self.part(&margins, *size, *open);
                }
                InventoryEntry::Garbage(_) => self.report.garbage += 1,
            }
        }
    }

    /// Looks at a content whose extents are named by it alone: counts its shards, and tells what is lost.
    async fn content(&mut self, content: &HeldContent) -> ObjectMargins {
        let mut margins = ObjectMargins::new();
        for extent in &content.extents {
            self.report.extents += 1;
            self.report.closed.entry(extent.pg).and_modify(|left| *left += 1);
            let shards = self.count_shards(extent);
            margins.add(&self.places, &shards);
            if !self.mark_lost(&content.owner, extent).await && shards.are_too_few() {
                self.report.shards.lost -= u64::from(self.disks.lost_of(extent).count());
                margins.end();
            }
        }
        margins
    }

    fn count_shards(&mut self, extent: &Extent) -> Shards {
        let counts = &mut self.report.shards;
        for slot in extent.profile.slots() {
            match self.disks.standing(extent, slot) {
                Standing::Present(_) => counts.found += 1,
                Standing::Missing => counts.missing += 1,
                Standing::Damaged => counts.damaged += 1,
                Standing::Unknown | Standing::AskHome(_) => counts.unknown += 1,
                Standing::Lost => counts.lost += 1,
            }
        }
        self.disks.shards_of(extent)
    }

    /// Tells the range of an extent which of its shards are gone, if any are. `false`: it has ended or changed since its page was
    /// read, so that they may have been deleted with it.
    async fn mark_lost(&self, owner: &ExtentOwner, extent: &Extent) -> bool {
        let slots = self.disks.lost_of(extent);
        if slots.is_empty() {
            return true;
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

    /// The parts count by themselves, and tell what is lost. Here only what becomes of the object is asked.
    async fn parts_of(
        &mut self,
        range: &RangeDescriptor,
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
                if shards.are_too_few() && !self.mark_lost(&part.owner, extent).await {
                    margins.end();
                }
            }
        }
        if last {
            self.object(range, at, &margins, size);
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

    fn object(
        &mut self,
        range: &RangeDescriptor,
        at: &KeyPoint,
        margins: &ObjectMargins,
        bytes: u64,
    ) {
        let of_range =
            self.ranges.entry(range.id).or_insert_with(|| self.liveness.metadata(&range.interval));
        let counted = self.report.durability.count(of_range, margins, bytes);
        let Some((now, lost)) = counted else { return };
        let is_worse = self.worst.last().is_none_or(|last| now <= last.margins);
        let full = self.worst.len() >= WORST_MAX;
        if !lost && full && !is_worse {
            return;
        }
        let bucket = self.names.get(&at.bucket).cloned();
        let standing = ObjectStanding {
            margins: now,
            bucket: bucket.unwrap_or_else(|| at.bucket.to_string()),
            key: String::from_utf8_lossy(&at.key).into_owned(),
            bytes,
        };
        if lost {
            self.lost.add(&standing);
        }
        self.worst.insert(standing);
        if self.worst.len() > WORST_MAX {
            self.worst.pop_last();
        }
    }

    /// Whether no range takes anything from this session any more, since before the walks, and an operator does not spare
    /// what it has written.
    fn may_collect(&self, session: SessionId) -> bool {
        let living = &self.living.sessions;
        let is_refused =
            session < self.living.floor && living.iter().all(|open| open.id != session);
        is_refused && session >= self.spared
    }

    async fn queue_orphans(&mut self) {
        let mut by_bucket: BTreeMap<BucketId, Vec<Orphan>> = BTreeMap::new();
        for (orphan, bucket) in std::mem::take(&mut self.unmet).into_values() {
            if self.may_collect(orphan.id.session) {
                by_bucket.entry(bucket).or_default().push(orphan);
            } else {
                // mostly a write that goes on
                tracing::debug!(extent = %orphan.id, pg = %orphan.pg, "keeping an unreferenced extent of an open session");
                self.report.unnamed += 1;
            }
        }
        for (bucket, orphans) in by_bucket {
            // any range can take them: its log decides that they go, and data nodes ask it. That of their bucket's first
            // key takes also what is abandoned before it was sent.
            let at = KeyPoint::new(bucket, []);
            for some in orphans.chunks(ORPHANS_AT_ONCE) {
                match self.client.queue_orphans(&at, some.to_vec()).await {
                    Ok(()) => {
                        let count = some.len() as u64;
                        self.report.orphans += count;
                        metrics::counter!("ashlar_audit_orphans_total").increment(count);
                        tracing::info!(%bucket, extents = count, "queued orphaned extents for deletion");
                    }
                    Err(failure) => {
                        tracing::warn!(%bucket, %failure, "cannot queue orphaned extents; the next audit will retry");
                    }
                }
            }
        }
    }

    fn end(self, map: &ClusterMap) -> AuditReport {
        let (worst, silent) = (self.worst.into_iter().collect(), silent(map, &self.disks));
        AuditReport { worst, silent, lost: self.lost.named(), ..self.report }
    }
}

fn silent(map: &ClusterMap, disks: &Disks<'_>) -> Vec<SilentDisk> {
    let node_of = |disk: DiskId| map.disks.get(&disk).map(|disk| disk.node).unwrap_or_default();
    let silent = disks.silent.iter();
    silent
        .map(|(&disk, reason)| SilentDisk {
            disk: disk.to_string(),
            node: node_of(disk),
            reason: reason.clone(),
        })
        .collect()
}

/// The groups that take nothing new, before anything was counted in them.
fn closed(map: &ClusterMap) -> BTreeMap<PgId, u64> {
    let closed = map.groups.values().filter(|group| !group.open);
    closed.map(|group| (group.id, 0)).collect()
}
