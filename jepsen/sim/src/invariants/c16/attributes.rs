//! Changes the locks, ACLs, tags and classes of versions at both sites, and deletes some with a governance bypass.
//!
//! Every key has one version. Both sites change the shared keys. Any other key is changed and deleted only by the site that
//! wrote it, so its last acknowledged change must prevail.

use super::order::put;
use crate::invariants::c14::eventually;
use crate::invariants::c15::state::Side;
use crate::options::Dice;
use crate::world::World;
use ashlar_types::access::{Acl, Grantee, Permission};
use ashlar_types::identity::FIRST_ACCOUNT;
use ashlar_types::lock::{LockMode, Retention};
use ashlar_types::{Attribute, AttributeChange, AttributeKind, Attributes};
use std::collections::BTreeMap;

pub(super) const BUCKET: &str = "attributes";
const SHARED: &str = "shared";
/// Only the newest versions are changed, so that changes meet.
const CANDIDATES: usize = 4;
/// The year 2100. No retention ends during a run.
const UNTIL_MS_MIN: u64 = 4_102_444_800_000;
const VISIBLE: [AttributeKind; 5] = {
    use AttributeKind as Kind;
    [Kind::Tags, Kind::Acl, Kind::StorageClass, Kind::Retention, Kind::LegalHold]
};

pub(super) struct Request {
    key: String,
    /// `None` deletes the version.
    change: Option<AttributeChange>,
    is_acknowledged: bool,
}

/// Runs until the faults of its site are over.
pub(super) async fn write(site: World, number: u64, dice: Dice) -> Vec<Request> {
    let (side, own, mut requests) = (Side::new(&site, BUCKET), format!("site{number}"), Vec::new());
    while !site.is_safety_over() {
        tokio::time::sleep(dice.millis(0, 300)).await;
        let Some(mut versions) = side.replicas().await else { continue };
        versions.retain(|(key, _)| key.starts_with(SHARED) || key.starts_with(&own));
        versions.sort_by_key(|(_, version)| version.position);
        let chosen = versions.into_iter().nth_back(dice.index(CANDIDATES));
        let Some((key, version)) = chosen.filter(|_| dice.percent(92)) else {
            let key = format!("{}/{:x}", dice.pick(&[SHARED, own.as_str()]), dice.u64());
            put(&side, &key).await;
            continue;
        };
        let change = (key.starts_with(SHARED) || dice.percent(90)).then(|| any_change(&dice));
        let (place, name, bypass) = (side.place(&key), version.name(), dice.percent(70));
        let sent = change.clone();
        let answer = side.ask(0, move |it| async move {
            match sent {
                Some(change) if change.kind() == AttributeKind::Retention => {
                    it.change_retention(&place, Some(name), change, None, bypass).await.map(drop)
                }
                Some(change) => it.change_attribute(&place, Some(name), change).await.map(drop),
                None => it.delete_lockable_version(&place, name, bypass).await.map(drop),
            }
        });
        let is_acknowledged = answer.await.is_some();
        requests.push(Request { key, change, is_acknowledged });
    }
    requests
}

fn any_change(dice: &Dice) -> AttributeChange {
    let until_ms = UNTIL_MS_MIN + dice.below(1 << 32);
    AttributeChange::Put(match dice.below(12) {
        0..=3 => Attribute::Retention(Retention { mode: LockMode::Governance, until_ms }),
        4 => Attribute::Retention(Retention { mode: LockMode::Compliance, until_ms }),
        5 => Attribute::LegalHold(dice.percent(40)),
        6 => Attribute::Tags([("n".to_owned(), dice.u64().to_string())].into()),
        7 => Attribute::StorageClass(dice.pick(&["STANDARD_IA", "ONEZONE_IA"]).to_owned()),
        8 | 9 => {
            let mut acl = Acl::private(FIRST_ACCOUNT);
            acl.grants
                .push((Grantee::AllUsers, dice.pick(&[Permission::Read, Permission::ReadAcp])));
            Attribute::Acl(acl)
        }
        10 => return AttributeChange::Delete(AttributeKind::Acl),
        _ => return AttributeChange::Delete(AttributeKind::Retention),
    })
}

/// Call it as soon as the sites report that they are in sync. It does not wait for them to converge.
pub(super) async fn check(sites: &[World; 2], requests: &[Request]) -> Result<(), String> {
    let [own, other] = [visible(&sites[0]).await?, visible(&sites[1]).await?];
    if let Some(key) = own.keys().chain(other.keys()).find(|key| own.get(*key) != other.get(*key)) {
        let both = [own.get(key), other.get(key)];
        return Err(format!("the sites are in sync, but {key} has {both:?}"));
    }
    let mut by_key = BTreeMap::<&str, Vec<&Request>>::new();
    for request in requests {
        by_key.entry(&request.key).or_default().push(request);
    }
    for (key, requests) in by_key {
        let found = own.get(key);
        if let Some(problem) = problem(&requests, found, key.starts_with(SHARED)) {
            return Err(format!("{key} {problem}: {found:?}"));
        }
    }
    Ok(())
}

async fn visible(site: &World) -> Result<BTreeMap<String, Attributes>, String> {
    let side = Side::new(site, BUCKET);
    let versions = eventually(|| side.replicas()).await.ok_or("the attributes cannot be read")?;
    Ok(versions.into_iter().map(|(key, it)| (key, it.attributes.select(&VISIBLE))).collect())
}

fn problem(
    requests: &[&Request],
    found: Option<&Attributes>,
    is_shared: bool,
) -> Option<&'static str> {
    let acknowledged = || requests.iter().filter(|it| it.is_acknowledged);
    let promised = acknowledged().filter_map(|it| compliance_ms(it.change.as_ref()?.value())).max();
    if compliance_ms(found.and_then(|it| it.get(AttributeKind::Retention))) < promised {
        return Some("has lost a compliance retention");
    }
    let Some(found) = found else {
        return requests.iter().all(|it| it.change.is_some()).then_some("is lost");
    };
    if acknowledged().any(|it| it.change.is_none()) {
        return Some("has returned");
    }
    let is_explained = |kind: AttributeKind| {
        // A request without an answer may have been applied at any time.
        let mut is_replaced = false;
        for request in requests.iter().rev() {
            let Some(change) = request.change.as_ref().filter(|it| it.kind() == kind) else {
                continue;
            };
            let is_outdated = is_replaced && request.is_acknowledged && !is_shared;
            if change.value() == found.get(kind) && !is_outdated {
                return true;
            }
            is_replaced |= request.is_acknowledged;
        }
        !is_replaced && found.get(kind).is_none()
    };
    (!VISIBLE.into_iter().all(is_explained))
        .then_some("has a value that is outdated or was never set")
}

fn compliance_ms(attribute: Option<&Attribute>) -> Option<u64> {
    match attribute? {
        Attribute::Retention(Retention { mode: LockMode::Compliance, until_ms }) => Some(*until_ms),
        _ => None,
    }
}
