//! Compares a bucket with one of its destinations, a page at a time. It reads listings only, and changes nothing.

use super::handle::Replicator;
use super::store::Store;
use crate::migration::remote::Remote;
use crate::migration::source::{ListQuery, Source as _};
use anyhow::{Context as _, Result, anyhow, bail};
use ashlar_api::replication::{Comparison, Difference};
use ashlar_outbound::Body;
use ashlar_s3::replica::{Fingerprint, Response, SITE_PARAMETER, SiteFingerprint};
use ashlar_types::encryption::Scheme;
use ashlar_types::identity::account_of_owner;
use ashlar_types::notification::TargetName;
use ashlar_types::replication::{Bookmark, Link, ReplicaVersion};
use ashlar_types::{AttributeKind, Bucket, Generation};
use http::Method;
use std::cmp::Reverse;
use std::collections::BTreeMap;

const MIRROR_PAGE_KEYS: u32 = 256;

/// Sorts as a listing does. A mirror has only the highest position of each key.
type Place = (Vec<u8>, Reverse<u64>);

/// A version in an ashlar cluster. Only an upgraded paired site sends the second part.
type PeerVersion = (Fingerprint, Option<SiteFingerprint>);

/// A page of one side, which is complete before `end`.
struct Side<T> {
    entries: BTreeMap<Place, T>,
    end: Option<Place>,
}

impl Replicator {
    /// Compares the next versions. `cursor` is [`Comparison::next`] of the previous page.
    pub async fn compare(
        &self,
        bucket: &Bucket,
        link: &Link,
        cursor: Option<&str>,
    ) -> Result<Comparison> {
        let from = cursor.map(parse_cursor).transpose()?.unwrap_or_default();
        let store = self
            .store(&TargetName::new(account_of_owner(&bucket.owner), &link.destination.target))
            .await?;
        let (page, next) = self.client().replica_versions(bucket.row.bucket, from.clone()).await?;
        if link.is_mirror() {
            let mut entries = BTreeMap::new();
            let end = next.map(|next| {
                if next.older_than.is_some() { after_key(&next.key) } else { start_of(&next) }
            });
            for (key, version) in page {
                entries.entry((key, Reverse(u64::MAX))).or_insert(version);
            }
            entries.retain(|_, newest| newest.object.is_some());
            let remote = mirror_page(&store, link, &from).await?;
            return Ok(differences(link, Side { entries, end }, remote, against_mirror, |_| None));
        }
        let entries = page
            .into_iter()
            .map(|(key, version)| ((key, Reverse(version.position.0)), version))
            .collect();
        let (local, remote) = (
            Side { entries, end: next.as_ref().map(start_of) },
            peer_page(&store, bucket, link, &from).await?,
        );
        Ok(differences(link, local, remote, against_peer, |(copy, _)| Some(copy.version.clone())))
    }
}

fn start_of(bookmark: &Bookmark) -> Place {
    (
        bookmark.key.clone(),
        Reverse(bookmark.older_than.map_or(u64::MAX, |position| position.0.saturating_sub(1))),
    )
}

fn after_key(key: &[u8]) -> Place {
    ([key, &[0]].concat(), Reverse(u64::MAX))
}

fn parse_cursor(text: &str) -> Result<Bookmark> {
    let parse = || {
        let (key, highest) = text.split_once('-')?;
        let older_than = highest.parse::<u64>().ok()?.checked_add(1).map(Generation);
        Some(Bookmark { key: hex::decode(key).ok()?, older_than })
    };
    parse().context("the cursor is not valid")
}

async fn peer_page(
    store: &Store,
    bucket: &Bucket,
    link: &Link,
    from: &Bookmark,
) -> Result<Side<PeerVersion>> {
    let (source, key) = (bucket.row.bucket.0.to_string(), hex::encode(&from.key));
    let older_than = from.older_than.map(|position| position.0.to_string());
    let mut query = vec![("source", &*source), ("from", &key)];
    query.extend(older_than.as_deref().map(|position| ("older-than", position)));
    query.extend(link.destination.is_site().then_some((SITE_PARAMETER, "")));
    let response =
        store.call_peer(Method::GET, &link.destination.bucket, &query, Body::default()).await?;
    let (page, next): (Vec<PeerVersion>, _) = match response {
        Some(Response::Versions(page, next)) => {
            (page.into_iter().map(|copy| (copy, None)).collect(), next)
        }
        Some(Response::SiteVersions(page, next)) => {
            (page.into_iter().map(|(copy, site)| (copy, Some(site))).collect(), next)
        }
        _ => bail!("the target did not answer as an ashlar cluster does"),
    };
    let entries = page
        .into_iter()
        .map(|(copy, site)| ((copy.key.clone(), Reverse(copy.position.0)), (copy, site)))
        .collect();
    advancing(Side { entries, end: next.as_ref().map(start_of) }, from)
}

async fn mirror_page(store: &Store, link: &Link, from: &Bookmark) -> Result<Side<(u64, String)>> {
    // S3 lists after a key. No key lies between that one and `from`, except in the gap before a range boundary.
    let mut after = String::from_utf8_lossy(&from.key).into_owned();
    after.pop();
    let remote = Remote::with_client(store.client.clone());
    loop {
        let query = ListQuery {
            bucket: &link.destination.bucket,
            after: &after,
            limit: MIRROR_PAGE_KEYS,
            ..ListQuery::default()
        };
        let page = remote.list_objects(query).await.map_err(|error| {
            anyhow!(
                "cannot list the destination: {}",
                error.to_string().replace("the source", "the target")
            )
        })?;
        let last =
            page.entries.last().filter(|_| page.next.is_some()).map(|entry| entry.key.clone());
        match last {
            Some(last) if last.as_bytes() < &from.key[..] && last > after => after = last,
            last => {
                let wanted =
                    page.entries.into_iter().filter(|entry| entry.key.as_bytes() >= &from.key[..]);
                let entries = wanted
                    .map(|it| ((it.key.into_bytes(), Reverse(u64::MAX)), (it.size, it.etag)))
                    .collect();
                return advancing(
                    Side { entries, end: last.map(|last| after_key(last.as_bytes())) },
                    from,
                );
            }
        }
    }
}

fn advancing<T>(side: Side<T>, from: &Bookmark) -> Result<Side<T>> {
    if side.end.as_ref().is_some_and(|end| *end <= start_of(from)) {
        bail!("the listing of the destination does not advance");
    }
    Ok(side)
}

/// Compares the part that both pages cover.
fn differences<T>(
    link: &Link,
    local: Side<ReplicaVersion>,
    mut remote: Side<T>,
    differs: impl Fn(&Link, &ReplicaVersion, &T) -> Option<&'static str>,
    id_of: impl Fn(&T) -> Option<String>,
) -> Comparison {
    let end = local.end.into_iter().chain(remote.end).min();
    let is_covered = |place: &Place| end.as_ref().is_none_or(|end| place < end);
    let (mut comparison, mut found) = (Comparison::default(), BTreeMap::new());
    for (place, version) in local.entries.into_iter().filter(|(place, _)| is_covered(place)) {
        let (copy, key) = (remote.entries.remove(&place), &place.0);
        let is_selected = match version.object {
            Some(_) => link.sends_object(key, &version.attributes),
            None => link.sends_marker(key, version.name()),
        };
        if !is_selected {
            continue;
        }
        comparison.compared += 1;
        if let Some(kind) = copy.map_or(Some("missing"), |copy| differs(link, &version, &copy)) {
            let id = (!link.is_mirror()).then(|| Fingerprint::of(Vec::new(), &version).version);
            found.insert(place, (kind, id));
        }
    }
    for (place, copy) in remote.entries {
        if is_covered(&place) && link.rules.iter().any(|rule| rule.covers(&place.0)) {
            found.insert(place, ("extra", id_of(&copy)));
        }
    }
    let difference = |((key, _), (kind, id)): (Place, _)| {
        Difference::new(String::from_utf8_lossy(&key).into_owned(), id, kind)
    };
    comparison.differences = found.into_iter().map(difference).collect();
    // The version `null` is missing at one position and extra at another.
    comparison.differences.dedup_by(|next, first| {
        let is_same = (&next.key, &next.version) == (&first.key, &first.version);
        if is_same {
            "content".clone_into(&mut first.kind);
        }
        is_same
    });
    comparison.next = end.map(|(key, Reverse(highest))| format!("{}-{highest}", hex::encode(key)));
    comparison
}

fn against_peer(
    link: &Link,
    version: &ReplicaVersion,
    (copy, site): &PeerVersion,
) -> Option<&'static str> {
    let (own, own_site) = (Fingerprint::of(Vec::new(), version), SiteFingerprint::of(version));
    // A one-way destination may add its own retention to a version that never had one.
    let may_add_retention = !link.is_two_way
        && own.retention.is_none()
        && version.attributes.stamps().get(AttributeKind::Retention) == Generation(0);
    let has_other_lock =
        own.is_held != copy.is_held || (own.retention != copy.retention && !may_add_retention);
    let has_unsent_acl = link.destination.is_site() && version.has_site_attributes();
    let checks = [
        ("content", (&own.version, own.content) != (&copy.version, copy.content)),
        ("tags", own.tags != copy.tags),
        ("lock", has_other_lock),
        ("acl", site.map_or(has_unsent_acl, |it| it.acl != own_site.acl)),
        ("class", site.is_some_and(|it| it.class != own_site.class)),
    ];
    checks.into_iter().find(|(_, differs)| *differs).map(|(kind, _)| kind)
}

fn against_mirror(
    _: &Link,
    version: &ReplicaVersion,
    (size, etag): &(u64, String),
) -> Option<&'static str> {
    let object = version.object.as_ref()?;
    // Only then is the ETag a digest of the plaintext.
    let has_digest = version
        .attributes
        .encryption()
        .is_none_or(|it| it.scheme == Scheme::Managed && !object.has_parts);
    (object.size != *size || (has_digest && object.etag.to_string() != *etag)).then_some("content")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::Attribute;
    use ashlar_types::access::Acl;
    use ashlar_types::lock::{LockMode, Retention};
    use ashlar_types::replication::Destination;

    #[test]
    fn both_sites_report_an_attribute_that_only_one_has() {
        let link = Link { destination: Destination::default(), rules: vec![], is_two_way: true };
        let version = |attribute: Option<Attribute>| ReplicaVersion {
            position: Generation(1),
            tag: None,
            modified_ms: 1,
            object: None,
            attributes: attribute.into_iter().collect(),
        };
        let compare = |own: &ReplicaVersion, other: &ReplicaVersion| {
            let copy = (Fingerprint::of(Vec::new(), other), Some(SiteFingerprint::of(other)));
            against_peer(&link, own, &copy)
        };
        for (kind, attribute) in [
            ("lock", Attribute::Retention(Retention { mode: LockMode::Governance, until_ms: 9 })),
            ("lock", Attribute::LegalHold(true)),
            ("acl", Attribute::Acl(Acl::private("1"))),
            ("class", Attribute::StorageClass("GLACIER".to_owned())),
        ] {
            let (with, without) = (version(Some(attribute)), version(None));
            assert_eq!([compare(&with, &without), compare(&without, &with)], [Some(kind); 2]);
            assert_eq!(compare(&with, &with), None);
        }
    }
}
