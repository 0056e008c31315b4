//! Lists the lost object versions, page by page. Each page comes from a new comparison of references and disks, so it
//! depends on no report and has no limit on the total.

use super::batch::{self, PAGE_ENTRIES, Unreadable};
use super::disk_states::DiskStates;
use super::durability::{Places, RangeMargins};
use super::pass::close_censuses;
use super::protocol::{AuditId, Peers, ScanRequest};
use super::remote_disk::RemoteDisk;
use super::walk::Cursor;
use ashlar_client::{Client, Failure};
use ashlar_types::{ExtentId, Interval, InventoryEntry, KeyPoint, ObjectId, Versioned};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

const BATCH_PAGES: usize = 16;
/// After this time a page ends with the current batch, even if it is empty.
const PAGE_TIME_MAX: Duration = Duration::from_secs(10);

/// The place at which a listing continues, on any node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LossPosition {
    /// All pages share one census of each disk.
    audit: AuditId,
    cursor: Cursor,
    /// The last version that was listed. The cursor may be before it.
    last: Option<(KeyPoint, ObjectId)>,
}

impl Versioned for LossPosition {
    const NAME: &'static str = "loss listing position";
    const VERSION: u8 = 1;
}

impl LossPosition {
    /// The keys of the whole listing.
    pub fn keys(&self) -> &Interval {
        &self.cursor.keys
    }
}

/// An object version that no returning disk can bring back, unless it is only unreadable.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Loss {
    /// The bucket and key.
    pub at: KeyPoint,
    /// The id of the content.
    pub object: ObjectId,
    /// The size of the version.
    pub bytes: u64,
    /// One of its lost extents. Accepting that loss accepts the loss of the version.
    pub extent: ExtentId,
    /// Whether it would be readable if the read errors of working disks ended.
    pub is_only_unreadable: bool,
    /// Whether an operator has accepted the loss.
    pub is_accepted: bool,
}

/// One page of a listing.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct LossPage {
    /// By bucket id and key, then newest first.
    pub losses: Vec<Loss>,
    /// The number of unreachable versions among those that this page covers.
    pub unreachable: u64,
    /// `None` on the last page.
    pub next: Option<LossPosition>,
}

pub(super) async fn list(
    peers: &Peers,
    keys: Interval,
    after: Option<LossPosition>,
    limit: usize,
) -> Result<LossPage, Failure> {
    let Peers { host, client, .. } = peers;
    let LossPosition { audit, cursor, mut last } = after.unwrap_or_else(|| LossPosition {
        audit: AuditId(host.random.next_u128()),
        cursor: Cursor::over(keys),
        last: None,
    });
    let map = client.confirmed_map().await?;
    let disks = DiskStates::new(&map, &client.ping_nodes(&map).await);
    let mut request = ScanRequest {
        audit,
        cursor,
        margins: RangeMargins::new(&Places::new(&map), []),
        silent: map.disks.keys().copied().filter(|&disk| !disks.responds(disk)).collect(),
        closed: BTreeSet::new(),
        worst_bound: None,
        failed: disks.failed,
    };
    let (mut page, began) = (LossPage::default(), host.clock.now());
    loop {
        let Pages { entries, starts, next } = read(client, request.cursor.clone()).await?;
        let (reply, found) = Box::pin(batch::check(peers, &request, &entries)).await?;
        request.silent.extend(reply.failed.into_keys());
        for one in not_listed(found, last.as_ref()) {
            let Unreadable { at, object, bytes, is_accepted, .. } = one;
            let Some(&extent) = one.margins.lost_extents.first() else {
                page.unreachable += u64::from(!is_accepted);
                continue;
            };
            last = Some((at.clone(), object));
            let is_only_unreadable = !one.margins.is_lost();
            page.losses.push(Loss { at, object, bytes, extent, is_only_unreadable, is_accepted });
            if page.losses.len() >= limit {
                page.next = Some(LossPosition { audit, cursor: starts[one.page].clone(), last });
                return Ok(page);
            }
        }
        let Some(cursor) = next else { break };
        if host.clock.now() - began >= PAGE_TIME_MAX {
            page.next = Some(LossPosition { audit, cursor, last });
            return Ok(page);
        }
        request.cursor = cursor;
    }
    let asked = map.disks.keys().filter(|disk| !request.silent.contains(disk));
    let asked = asked.map(|&disk| RemoteDisk { peers, map: &map, audit, disk }).collect();
    close_censuses(peers, asked).await;
    Ok(page)
}

/// Drops the versions up to `last`. If that was deleted meanwhile, the newer versions of its key are listed again.
fn not_listed(mut found: Vec<Unreadable>, last: Option<&(KeyPoint, ObjectId)>) -> Vec<Unreadable> {
    // The inventory can return the current version of a key twice.
    let mut seen = BTreeSet::new();
    found.retain(|one| seen.insert((one.at.clone(), one.object)));
    let Some((at, object)) = last else { return found };
    let listed =
        found.iter().rposition(|one| one.at < *at || (one.at == *at && one.object == *object));
    found.split_off(listed.map_or(0, |index| index + 1))
}

#[derive(Default)]
struct Pages {
    entries: Vec<Vec<InventoryEntry>>,
    /// For each page, a cursor that is before all parts of its first object.
    starts: Vec<Cursor>,
    next: Option<Cursor>,
}

async fn read(client: &Client, mut cursor: Cursor) -> Result<Pages, Failure> {
    let (mut pages, mut start) = (Pages::default(), cursor.clone());
    loop {
        let page = cursor.read(client, PAGE_ENTRIES).await?;
        let is_inside_object = page.ends_inside_object();
        pages.entries.push(page.entries);
        pages.starts.push(start.clone());
        match page.next.filter(Cursor::is_at_objects) {
            Some(next) if is_inside_object => cursor = next,
            Some(next) if pages.entries.len() < BATCH_PAGES => {
                (start, cursor) = (next.clone(), next);
            }
            next => return Ok(Pages { next, ..pages }),
        }
    }
}
