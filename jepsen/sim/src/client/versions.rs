//! The versioning workload: writes, lists, reads and deletes versions by id (C9).
//!
//! It uses its own keys, because a key whose versions are deleted by id no longer acts as a
//! register.

use super::{Client, End, Reply, bucket, place};
use crate::content::content_of;
use crate::options::Options;
use ashlar_check::{Action, Kind, Version};
use ashlar_s3::{Deleted, Failure, Found, List, ListVersions, Written};
use ashlar_types::{Etag, Page, Span, VersionEntry, VersionName, WriteCondition};
use bytes::Bytes;
use futures::StreamExt as _;
use md5::{Digest as _, Md5};

/// The number of keys that the workload uses.
const KEYS: u64 = 2;
/// A longer listing is not checked, because several pages are not one consistent snapshot.
const PAGE_VERSIONS: u32 = 1_000;

/// The key and id of a version that this client has seen.
type Known = (String, VersionName);

impl Client {
    pub(super) async fn keep_versions(self, options: Options) {
        let mut known: Vec<Known> = Vec::new();
        while !self.world.is_safety_over() {
            let key = format!("version-{}", self.dice.below(KEYS));
            let gateway = self.dice.index(options.gateways.into());
            let named = known.get(self.dice.index(known.len().max(1))).cloned();
            match (self.dice.below(100), named) {
                (0..40, _) => known.extend(self.put_version(gateway, &key).await),
                (40..50, _) => known.extend(self.put_marker(gateway, &key).await),
                (70..90, Some((key, version))) => self.get_version(gateway, &key, version).await,
                (90.., Some((key, version))) => self.delete_version(gateway, &key, version).await,
                _ => known.extend(self.versions(gateway, &key).await.unwrap_or_default()),
            }
            tokio::time::sleep(self.dice.millis(0, 2 * options.think_ms_max)).await;
        }
    }

    /// Lists the versions of each key, and returns whether all listings succeeded.
    pub(super) async fn audit_versions(&self, gateway: usize) -> bool {
        for key in 0..KEYS {
            if self.versions(gateway, &format!("version-{key}")).await.is_none() {
                return false;
            }
        }
        true
    }

    async fn put_version(&self, gateway: usize, key: &str) -> Option<Known> {
        let length = usize::try_from(self.dice.between(8, 12_000)).unwrap_or(8);
        let value = self.recorder.new_value(length);
        // Listings identify values by ETag, even for writes that got no reply.
        let md5 = Md5::digest(content_of(value, length)).into();
        self.etags.learn(value, Etag { md5, parts: 0 });
        let action = |version| {
            let bytes = Some(length as u64);
            Action::Put { key: key.to_owned(), value, bytes, version }
        };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &action(None));
        let reply = self.send(gateway, key, value, WriteCondition::Always).await;
        let version = match &reply {
            Reply::Answer(Ok(Written { version, .. })) => *version,
            Reply::Answer(Err(_)) | Reply::Nothing | Reply::NoGateway => None,
        };
        let end = self.end_of_write(&reply);
        let told = version.map(|version| version.to_string());
        self.recorder.end(operation, self.number, number, action(told), end);
        Some((key.to_owned(), version?))
    }

    async fn put_marker(&self, gateway: usize, key: &str) -> Option<Known> {
        let action = |version| Action::Delete { key: key.to_owned(), version };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &action(None));
        let place = place(key);
        let reply = self
            .ask(gateway, move |backend| async move {
                backend.delete(&place, WriteCondition::Always, None).await
            })
            .await;
        let version = match &reply {
            Reply::Answer(Ok(Deleted { version, .. })) => *version,
            Reply::Answer(Err(_)) | Reply::Nothing | Reply::NoGateway => None,
        };
        let end = self.end_of_write(&reply);
        let told = version.map(|version| version.to_string());
        self.recorder.end(operation, self.number, number, action(told), end);
        Some((key.to_owned(), version?))
    }

    async fn delete_version(&self, gateway: usize, key: &str, version: VersionName) {
        let action = Action::DeleteVersion { key: key.to_owned(), version: version.to_string() };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &action);
        let place = place(key);
        let reply =
            self.ask(gateway, move |backend| async move {
                backend.delete_version(&place, version).await
            })
            .await;
        let end = self.end_of_write(&reply);
        self.recorder.end(operation, self.number, number, action, end);
    }

    async fn get_version(&self, gateway: usize, key: &str, version: VersionName) {
        let action = |value| {
            let version = version.to_string();
            Action::GetVersion { key: key.to_owned(), version, value }
        };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &action(None));
        let place = place(key);
        let reply = self
            .ask(gateway, move |backend| async move {
                let Found { mut content, .. } =
                    backend.get(&place, Some(version), Span::All).await?;
                let mut bytes = Vec::new();
                while let Some(piece) = content.next().await {
                    bytes.extend_from_slice(&piece?);
                }
                Ok(Bytes::from(bytes))
            })
            .await;
        let (value, end) = match reply {
            Reply::Answer(Ok(bytes)) => match self.value_of(&bytes) {
                Some(value) => (Some(value), End::OK),
                None => {
                    let what = format!("{key}: version {version} has bytes of no write");
                    self.recorder.find("C5", what);
                    (None, End::UNKNOWN)
                }
            },
            Reply::Answer(Err(
                Failure::NoSuchVersion | Failure::NoSuchKey | Failure::DeleteMarker { .. },
            )) => (None, End::OK),
            other => (None, self.end_of_look(&other)),
        };
        self.recorder.end(operation, self.number, number, action(value), end);
    }

    /// Lists the versions of a key. `None` if that fails or needs more than one page.
    async fn versions(&self, gateway: usize, key: &str) -> Option<Vec<Known>> {
        let action = |versions| Action::Versions { key: key.to_owned(), versions };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &action(Vec::new()));
        let list = List {
            bucket: bucket(),
            prefix: key.to_owned(),
            delimiter: None,
            after: Vec::new(),
            limit: PAGE_VERSIONS,
        };
        let list = ListVersions { list, after_version: None };
        let reply = self
            .ask(gateway, move |backend| async move { backend.list_versions(list).await })
            .await;
        let (entries, end) = match reply {
            Reply::Answer(Ok(Page { entries, more: false })) => (entries, End::OK),
            Reply::Answer(Ok(Page { more: true, .. })) => (Vec::new(), End::UNKNOWN),
            other => (Vec::new(), self.end_of_look(&other)),
        };
        let listed: Vec<(VersionName, Version)> =
            entries.iter().filter_map(|entry| self.version(key, entry)).collect();
        let told = listed.iter().map(|(_, version)| version.clone()).collect();
        self.recorder.end(operation, self.number, number, action(told), end);
        let known = listed.into_iter().map(|(name, _)| (key.to_owned(), name));
        (end.kind == Kind::Ok).then(|| known.collect())
    }

    fn version(&self, key: &str, entry: &VersionEntry) -> Option<(VersionName, Version)> {
        let (version, latest, value) = match entry {
            VersionEntry::Object { version, latest, summary, .. } => {
                let value = self.etags.value_of(&summary.etag);
                if value.is_none() {
                    let what = format!("{key}: version {version} has the tag of no write");
                    self.recorder.find("C9", what);
                }
                (*version, *latest, value)
            }
            VersionEntry::Marker { version, latest, .. } => (*version, *latest, None),
            VersionEntry::CommonPrefix(_) => return None,
        };
        Some((version, Version { id: version.to_string(), value, latest }))
    }

    /// Classifies a read that returned no data.
    fn end_of_look<T>(&self, reply: &Reply<T>) -> End {
        match reply {
            Reply::Answer(Err(failure)) => self.end_of_read(failure),
            other => self.end_of_write(other),
        }
    }
}
