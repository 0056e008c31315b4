//! Combines the settings and queues of a bucket when two of its ranges merge.

use super::rows::{self, Loss, PendingRow, ProgressRow, QueueName, QueueRow, ScanStart};
use crate::CatalogError;
use crate::key::{self, family};
use crate::split::bucket_of;
use crate::step::Step;
use ashlar_types::replication::{Lane, Link, LinkId};
use ashlar_types::{KeyPoint, RangeDescriptor, RangeId, Transfer, decode};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

impl Step<'_, '_> {
    /// Writes a row of a bucket that only the range `gone` had. This range then reports the bucket's lost deletes.
    pub(crate) fn move_link_row(
        &mut self,
        gone: RangeId,
        row: Vec<u8>,
        value: &[u8],
    ) -> Result<(), CatalogError> {
        if row == rows::config_key(self.range, bucket_of(&row)?) {
            self.txn.put_bytes(row, value.to_vec());
            return Ok(());
        }
        let mut progress: ProgressRow = decode(value)?;
        if let Some(loss) = progress.loss.as_mut().filter(|loss| loss.range == gone) {
            loss.range = self.range;
        }
        self.txn.put(row, &progress);
        Ok(())
    }

    /// `moved` has the ended range's rows of the shared bucket, under this range's id. `revision` is that of its setting.
    pub(crate) fn absorb_replication(
        &mut self,
        gone: &RangeDescriptor,
        revision: Option<u64>,
        moved: &BTreeMap<Vec<u8>, Vec<u8>>,
    ) -> Result<(), CatalogError> {
        let bucket = gone.interval.start.bucket;
        let setting = rows::config_key(self.range, bucket);
        for (row, value) in moved {
            if let Some(Ok(link)) = row.strip_prefix(&setting[..]).map(TryInto::try_into) {
                self.absorb_queues(gone, LinkId(u64::from_be_bytes(link)), &decode(value)?, moved)?;
            }
        }
        let own = self.known_bucket(bucket)?.and_then(|known| known.replication);
        if revision > own {
            match moved.get(&setting) {
                Some(value) => self.txn.put_bytes(setting, value.clone()),
                None => self.txn.remove(setting),
            }
        }
        // One side's versions have not been scanned under the later setting.
        if revision != own
            && let Some(config) = self.txn.config(self.range, bucket)?
        {
            for link in &config.links {
                let mut queues = self.queues(bucket, link.destination.id)?;
                queues.progress.scan = Some(ScanStart::default());
                queues.save();
            }
        }
        Ok(())
    }

    /// The ended range's leader may have had requests in flight, which can overwrite later ones at a mirror (C15).
    pub(crate) fn recheck_transferred_keys(
        &mut self,
        transfer: &Transfer,
    ) -> Result<(), CatalogError> {
        let mut is_mirror = BTreeMap::new();
        for (row, value) in transfer.rows.iter().filter(|(row, _)| row[0] == family::QUEUE) {
            let id = row.get(17..25).and_then(key::read_u64);
            let id = id.ok_or(CatalogError::Inconsistent("malformed key in a queue row"))?;
            let (bucket, link) = (bucket_of(row)?, LinkId(id));
            if let Entry::Vacant(unknown) = is_mirror.entry((bucket, link)) {
                unknown.insert(self.link(bucket, link)?.as_ref().is_some_and(Link::is_mirror));
            }
            let QueueRow { key, item } = decode(value)?;
            let place = rows::pending_key(&KeyPoint::new(bucket, key), item, link);
            if is_mirror[&(bucket, link)]
                && let Some(pending) = self.txn.get::<PendingRow>(&place)?
            {
                self.txn.put(place, &PendingRow { needs_recheck: true, ..pending });
            }
        }
        Ok(())
    }

    /// Appends the entries of one destination to this range's, in their order.
    fn absorb_queues(
        &mut self,
        gone: &RangeDescriptor,
        link: LinkId,
        other: &ProgressRow,
        moved: &BTreeMap<Vec<u8>, Vec<u8>>,
    ) -> Result<(), CatalogError> {
        let (range, bucket) = (self.range, gone.interval.start.bucket);
        let mut queues = self.queues(bucket, link)?;
        for lane in [Lane::Waiting, Lane::Retry, Lane::Recheck] {
            let name = QueueName { range, bucket, link, lane };
            for (_, value) in moved.range(name.key(0)..name.key(u64::MAX)) {
                let QueueRow { key, item } = decode(value)?;
                let at = KeyPoint::new(bucket, key);
                let pending = rows::pending_key(&at, item, link);
                if let Some(row) = queues.step.txn.get::<PendingRow>(&pending)? {
                    queues.put(&at, item, row, None);
                }
            }
        }
        let progress = &mut queues.progress;
        if other.scan.is_some() {
            progress.scan = Some(ScanStart::default());
        }
        if let Some(loss) = other.loss.filter(|loss| loss.range == gone.id) {
            let own = progress.loss.filter(|own| own.range == range);
            let deletes = own.map_or(0, |own| own.deletes).saturating_add(loss.deletes);
            let time_ms = own.map_or(0, |own| own.time_ms).max(loss.time_ms);
            progress.loss = Some(Loss { range, deletes, time_ms });
        }
        queues.save();
        Ok(())
    }
}
