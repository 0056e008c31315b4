//! Sets the migration mode of a bucket, and reads the state of its keys.

use super::fan_out::keys_of;
use crate::{Client, Failure};
use ashlar_types::migration::{
    KeyPage, KeyState, MigrationAnswer, MigrationQuery, Mode, Phase, SetMode,
};
use ashlar_types::{
    Bucket, Generation, KeyPoint, MIGRATION_VERSIONS, RangeAnswer, RangeOp, RangeQuery, Refusal,
};

impl Client {
    /// Advances every range of a bucket to `mode`. Ranges in a later phase keep it. After a failure, some ranges may
    /// have changed: repeat the call.
    ///
    /// [`Phase::Copy`] requires an empty bucket. [`Phase::Ended`] can follow any phase, and removes the marks.
    pub async fn set_migration_mode(&self, bucket: &Bucket, mode: Mode) -> Result<(), Failure> {
        // The command installs the row, and a fence would bypass the deletion's check that the bucket is empty (C11).
        if !bucket.is_open() {
            return Err(Failure::Refused(Refusal::BucketFenced));
        }
        self.0.await_versions(MIGRATION_VERSIONS).await?;
        let keys = keys_of(bucket.row.bucket);
        let set = |phase| {
            RangeOp::SetMode(SetMode { bucket: bucket.row.clone(), mode: Mode { phase, ..mode } })
        };
        if mode.phase == Phase::Copy {
            return self.0.execute_in_empty_bucket(bucket.row.bucket, &set(Phase::Copy)).await;
        }
        if mode.phase == Phase::Ended {
            self.0.execute_everywhere(&keys, |_| set(Phase::Closing)).await?;
        }
        self.0.execute_everywhere(&keys, |_| set(mode.phase)).await
    }

    /// The state of one key, and the mode of its bucket.
    pub async fn migration_key(&self, at: &KeyPoint) -> Result<(Option<Mode>, KeyState), Failure> {
        let mut page = self.migration_keys(at, Some(&successor(&at.key))).await?;
        let absent = || KeyState { key: at.key.clone(), ..KeyState::default() };
        Ok((page.mode, page.keys.pop().unwrap_or_else(absent)))
    }

    /// A page of the keys that have a mark or a version, starting at `from` and ending before `to`.
    ///
    /// A key with many versions takes several reads. Its mark comes from the first, so an import that relies on an
    /// inconsistent list is refused.
    pub async fn migration_keys(
        &self,
        from: &KeyPoint,
        to: Option<&[u8]>,
    ) -> Result<KeyPage, Failure> {
        self.0.await_versions(MIGRATION_VERSIONS).await?;
        let (mut page, mut older_than) = self.key_page(from, None, to.map(Vec::from)).await?;
        while let (Some(_), Some(last)) = (older_than, page.keys.last_mut()) {
            let at = KeyPoint::new(from.bucket, &last.key[..]);
            let (rest, next) = self.key_page(&at, older_than, Some(successor(&at.key))).await?;
            last.versions.extend(rest.keys.into_iter().flat_map(|key| key.versions));
            older_than = next;
        }
        Ok(page)
    }

    async fn key_page(
        &self,
        from: &KeyPoint,
        older_than: Option<Generation>,
        to: Option<Vec<u8>>,
    ) -> Result<(KeyPage, Option<Generation>), Failure> {
        let query = MigrationQuery::Keys { from: from.clone(), older_than, to };
        match self.query(from, RangeQuery::Migration(query)).await? {
            RangeAnswer::Migration(MigrationAnswer::Keys(page, rest)) => Ok((page, rest)),
            _ => Err(Failure::other_answer("a migration query")),
        }
    }
}

fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
