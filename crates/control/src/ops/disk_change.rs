//! Validates an operator's request to drain, undrain, remove or lose disks, and forecasts its
//! effect.
//!
//! A draining disk is still read and written while its slots move away, so draining does not itself
//! endanger data. A drain is refused if a slot would have no destination, a group would lose its
//! tolerance of a node or zone failure, or a destination lacks space. Two concurrent drains could
//! both pass these checks, so `carry_out` repeats them after starting a drain and cancels it if
//! they fail.

mod carry_out;

pub use carry_out::{OfNode, change_disks};

use crate::data::audit::AuditReport;
use crate::data::moves::{broken_groups, is_closed_without_parity};
use ashlar_client::ROOM_FOR_MOVES_PER_MILLE;
use ashlar_placement::{Devices, DrainForecast, Planner, SlotSizes, Survival};
use ashlar_types::{
    ClusterMap, DecodeError, Disk, DiskId, DiskState, PlacementGroup, Versioned, decode,
};
use ashlar_wire::proto::{DiskStatus, PingReply};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a disk must be offline before data that depends on it may be given up.
const GONE_AFTER: Duration = Duration::from_secs(300);

/// Ends the remark about a disk whose device also holds a disk that stays in use.
pub const KEEP_ATTACHED: &str = "keep the device attached";

/// The operation to perform on disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskStep {
    /// Move all their slots to other disks.
    Drain,
    /// Cancel their drain.
    Undrain,
    /// Remove them permanently. No group may reference them.
    Remove,
    /// Declare them dead. They must be offline.
    Lose,
    /// Like `Lose`, but accepts permanent data loss. Earlier releases do not support it.
    LoseAnyway,
}

/// An operator's request to change disks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeDisks {
    /// The disks.
    pub disks: Vec<DiskId>,
    /// The operation.
    pub step: DiskStep,
    /// Reports the effect without making the change.
    pub dry_run: bool,
}

/// The outcome or forecast of a change. For each disk it is applied, not applied or unknown (C7).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DisksChange {
    /// The reasons for refusing the change. Empty if it is allowed.
    pub refusals: Vec<String>,
    /// Further information for the operator.
    pub remarks: Vec<String>,
    /// Slots that leave the disks.
    pub slots: u64,
    /// The size of their shards, excluding disks on unreachable nodes.
    pub bytes: u64,
    /// The minimum duration at the destinations' rate limits, or 0 if they have none.
    pub seconds: u64,
    /// Whether the change was applied to all disks.
    pub done: bool,
    /// After a partial change, the ids of the changed disks.
    pub changed: Vec<String>,
    /// The ids of the disks whose outcome is unknown. The request should be repeated.
    pub unknown: Vec<String>,
}

impl Versioned for ChangeDisks {
    const NAME: &'static str = "change disks";
    const VERSION: u8 = 1;
}

impl Versioned for DisksChange {
    const NAME: &'static str = "disks change";
    const VERSION: u8 = 2;

    fn decode_old(version: u8, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        // Version 1 ends before `changed` and `unknown`.
        (version == 1).then(|| decode(&[&[Self::VERSION], body, &NO_IDS, &NO_IDS].concat()))
    }
}

/// A list without entries, as it is encoded.
const NO_IDS: [u8; 1] = [0];

/// The cluster state, apart from the map, against which a change is validated.
#[derive(Debug, Default)]
struct Observed {
    /// The replies of the data nodes that responded.
    answers: Vec<PingReply>,
    /// The last audit report, for `Lose` and `LoseAnyway`.
    report: Option<AuditReport>,
    /// The disks that were online within [`GONE_AFTER`], for `LoseAnyway`.
    lately: BTreeSet<DiskId>,
    /// The sizes of the slots, for a drain.
    sizes: SlotSizes,
    devices: Devices,
}

impl Observed {
    /// The number of extents that remain in a closed group, if known.
    fn left_in(&self, group: &PlacementGroup) -> Option<u64> {
        self.report.as_ref()?.left_in(group)
    }
}

/// Forecasts the drain of one disk from a map and the replies of its nodes.
pub fn foresee_drain(map: &ClusterMap, answers: Vec<PingReply>, disk: DiskId) -> DisksChange {
    let change = ChangeDisks { disks: vec![disk], step: DiskStep::Drain, dry_run: true };
    let devices = Devices::for_replacement(map, disk);
    validate(map, &Observed { answers, devices, ..Observed::default() }, &change)
}

/// Validates a change and forecasts its effect, without applying it.
fn validate(map: &ClusterMap, said: &Observed, change: &ChangeDisks) -> DisksChange {
    let disks: BTreeSet<DiskId> = change.disks.iter().copied().collect();
    let mut verdict = DisksChange::default();
    for &disk in &disks {
        let state = map.disks.get(&disk).map(|disk| disk.state);
        verdict.refusals.extend(refusal(map, disk, state, change.step));
    }
    let statuses = Statuses::of(&said.answers);
    match change.step {
        DiskStep::Drain if verdict.refusals.is_empty() => {
            forecast(map, said, &statuses, &disks, &mut verdict);
        }
        DiskStep::Lose => {
            verdict.refusals.extend(served(&statuses, &disks));
            verdict.refusals.extend(needed(map, said, &disks));
        }
        DiskStep::LoseAnyway => {
            verdict.refusals.extend(served(&statuses, &disks));
            verdict.refusals.extend(expected(&statuses, said, &disks));
            verdict.remarks.extend(given_up(map, said, &disks));
        }
        DiskStep::Drain | DiskStep::Undrain | DiskStep::Remove => {}
    }
    if change.step == DiskStep::Drain && !verdict.refusals.is_empty() {
        verdict.remarks.extend(
            disks.iter().filter(|disk| drains(map, **disk)).map(|disk| {
                format!("disk {disk} is already draining and continues to drain (cancel with `ashlar disk undrain`)")
            }),
        );
    }
    verdict
}

fn shared_device(map: &ClusterMap, devices: &Devices, leaving: &[DiskId]) -> Option<String> {
    let mut staying =
        map.disks.keys().filter(|disk| map.is_read(**disk) && !leaving.contains(disk));
    staying.find_map(|&other| {
        let disk = leaving.iter().find(|&&disk| devices.of(disk) == devices.of(other))?;
        Some(format!("disk {disk} shares its device with disk {other}: {KEEP_ATTACHED}"))
    })
}

fn drains(map: &ClusterMap, disk: DiskId) -> bool {
    map.disks.get(&disk).is_some_and(|disk| disk.state == DiskState::Draining)
}

/// Refusals for the disks that are still online.
fn served(statuses: &Statuses, disks: &BTreeSet<DiskId>) -> Vec<String> {
    let served = disks.iter().filter(|disk| statuses.is_online(**disk));
    served.map(|disk| format!("disk {disk} is still online: drain it instead")).collect()
}

/// Refusals for the disks that may return soon. Accepting data loss is irreversible, so it needs
/// more caution than declaring a disk dead, which only costs a rebuild.
fn expected(statuses: &Statuses, said: &Observed, disks: &BTreeSet<DiskId>) -> Vec<String> {
    let mut expected = Vec::new();
    for disk in disks {
        if statuses.0.get(disk).is_some_and(|status| status.opening) {
            expected.push(format!(
                "disk {disk} is still being opened by its node: wait for that to finish, or detach the disk"
            ));
        } else if said.lately.contains(disk) && !statuses.is_online(*disk) {
            let minutes = GONE_AFTER.as_secs() / 60;
            expected.push(format!(
                "disk {disk} was online less than {minutes} minutes ago and may come back: retry when it has been offline for {minutes} minutes"
            ));
        }
    }
    expected
}

/// A refusal if some group is unreadable without these disks.
fn needed(map: &ClusterMap, said: &Observed, disks: &BTreeSet<DiskId>) -> Option<String> {
    let left = |group: &PlacementGroup| said.left_in(group);
    let group = broken_groups(map, disks, &left).next()?;
    let why = match (is_closed_without_parity(group), left(group)) {
        (false, _) => format!(
            "some {} placement groups are unreadable without these disks: bring one of them back first",
            group.profile
        ),
        (true, None) => format!(
            "{} is closed and has no parity, and no audit has counted its remaining data: run `ashlar cluster audit`, then retry",
            group.id
        ),
        (true, Some(extents)) => format!(
            "{extents} extents are stored only in {}, which has no parity: bring the disk back and wait until they are re-encoded (ashlar_recode_waiting_extents), or delete their objects; run `ashlar cluster audit`, then retry",
            group.id
        ),
    };
    Some(format!(
        "{why}; if that is impossible, accept the data loss with `ashlar disk lose --accept`"
    ))
}

/// Describes the data loss that the operator accepts.
fn given_up(map: &ClusterMap, said: &Observed, disks: &BTreeSet<DiskId>) -> Option<String> {
    let lost = broken_groups(map, disks, &|group| said.left_in(group)).count();
    (lost > 0).then(|| {
        format!(
            "{lost} placement groups are unreadable without these disks: their data is lost permanently unless they return before they are removed; `ashlar cluster lost` lists the lost objects once the disks are removed"
        )
    })
}

/// A refusal if the disk's own state or slots rule out the operation.
fn refusal(
    map: &ClusterMap,
    disk: DiskId,
    state: Option<DiskState>,
    step: DiskStep,
) -> Option<String> {
    use DiskState::{Dead, Draining, Healthy, Removed, Suspect};
    let slots = slots_on(map, disk);
    match (step, state) {
        (_, None) => Some(format!("there is no disk {disk}: see `ashlar disk ls`")),
        (DiskStep::Drain, Some(Healthy | Suspect | Draining)) => None,
        (DiskStep::Drain, Some(Dead)) => Some(format!(
            "disk {disk} is dead: its shards are rebuilt automatically ({slots} slots are left)"
        )),
        (DiskStep::Undrain, Some(Draining | Healthy)) => None,
        (DiskStep::Undrain, Some(Suspect | Dead)) => {
            Some(format!("disk {disk} is not draining: it has failed"))
        }
        (
            DiskStep::Drain | DiskStep::Undrain | DiskStep::Lose | DiskStep::LoseAnyway,
            Some(Removed),
        ) => Some(format!("disk {disk} has been removed")),
        (DiskStep::Remove, Some(Dead)) if slots > 0 => Some(format!(
            "disk {disk} is dead and {slots} of its slots are not rebuilt yet: wait for the rebuild (see `ashlar disk ls`)"
        )),
        (DiskStep::Remove, Some(_)) if slots > 0 => {
            Some(format!("disk {disk} still has {slots} slots: drain it first"))
        }
        (DiskStep::Remove, Some(Healthy)) => {
            Some(format!("disk {disk} is in use and can receive data: drain it first"))
        }
        (DiskStep::Remove, Some(Suspect | Draining | Dead | Removed))
        | (DiskStep::Lose | DiskStep::LoseAnyway, Some(Healthy | Suspect | Draining | Dead)) => {
            None
        }
    }
}

/// The number of slots that are assigned to a disk or are moving to it.
pub fn slots_on(map: &ClusterMap, disk: DiskId) -> usize {
    let named = |group: &PlacementGroup| {
        let arriving = group.moving.filter(|(_, to)| *to == disk).map(|_| disk);
        group.homes.iter().copied().chain(arriving).filter(|home| *home == disk).count()
    };
    map.groups.values().map(named).sum()
}

/// The status of each disk, as its node reports it.
struct Statuses(BTreeMap<DiskId, DiskStatus>);

impl Statuses {
    fn of(answers: &[PingReply]) -> Self {
        let all = answers.iter().flat_map(|answer| &answer.disks);
        let by_id = all.filter_map(|status| {
            let id: [u8; 16] = status.disk[..].try_into().ok()?;
            // A hung disk counts as out of service.
            let out = status.out || status.silent;
            Some((DiskId(u128::from_be_bytes(id)), DiskStatus { out, ..status.clone() }))
        });
        Self(by_id.collect())
    }

    fn is_online(&self, disk: DiskId) -> bool {
        self.0.get(&disk).is_some_and(|status| !status.out)
    }

    /// Whether slots may move to a disk.
    fn takes(&self, disk: DiskId) -> bool {
        self.0.get(&disk).is_some_and(|status| status.writable && move_budget(status) > 0)
    }

    /// The time that a disk needs to receive `bytes` at its rate limit for moves.
    fn seconds(&self, disk: DiskId, bytes: u64) -> u64 {
        let rate = self.0.get(&disk).map_or(0, |status| status.move_bytes_per_second);
        if rate == 0 { 0 } else { bytes.div_ceil(rate) }
    }

    fn shard_bytes(&self, disk: DiskId) -> u64 {
        self.0.get(&disk).map_or(0, |status| status.shard_bytes)
    }
}

fn forecast(
    map: &ClusterMap,
    said: &Observed,
    statuses: &Statuses,
    disks: &BTreeSet<DiskId>,
    verdict: &mut DisksChange,
) {
    // Include the disks that are already draining.
    let draining = map.disks.values().filter(|disk| disk.state == DiskState::Draining);
    let together: BTreeSet<DiskId> =
        draining.map(|disk| disk.id).chain(disks.iter().copied()).collect();
    let takes = |disk| statuses.takes(disk);
    let found =
        Planner::new(map, &said.devices).with_sizes(&said.sizes).drain_forecast(&together, &takes);
    verdict.slots = disks.iter().map(|&disk| slots_on(map, disk) as u64).sum();
    verdict.bytes = disks.iter().map(|&disk| statuses.shard_bytes(disk)).sum();
    let is_used = |disk: &&Disk| disk.state == DiskState::Healthy && !together.contains(&disk.id);
    let staying: Vec<&Disk> = map.disks.values().filter(is_used).collect();
    let mut groups = map.groups.values().filter(|it| together.iter().any(|&disk| it.names(disk)));
    let advice = match staying.iter().filter(|disk| !statuses.is_online(disk.id)).count() {
        0 => match groups.find_map(|group| group.id.device()) {
            Some(class) => format!(
                "add {class} disks first, or remove the rules for that class and wait until its data has moved"
            ),
            None => "add disks first".to_owned(),
        },
        1 => "bring the unavailable disk back, or add disks first".to_owned(),
        count => format!("bring the {count} unavailable disks back, or add disks first"),
    };
    verdict.refusals.extend(dangers(&found, &advice));
    let taken = taken(statuses, &said.sizes, &together, &found);
    verdict.refusals.extend(space_refusals(map, statuses, &taken, &advice));
    verdict.seconds =
        taken.iter().map(|(to, bytes)| statuses.seconds(*to, *bytes)).max().unwrap_or(0);
    for disk in staying.iter().filter(|disk| !takes(disk.id)) {
        verdict.remarks.push(format!(
            "disk {} of {} will receive no data: it is unreachable, read-only or nearly full",
            disk.id, disk.node
        ));
    }
    verdict.remarks.extend(margins("node", &found.nodes));
    verdict.remarks.extend(margins("zone", &found.zones));
    for disk in disks.iter().filter(|disk| !statuses.0.contains_key(disk)) {
        verdict.remarks.push(format!(
            "the node of disk {disk} is unreachable: the estimate excludes this disk, and its slots move when the node returns"
        ));
    }
}

fn dangers(found: &DrainForecast, advice: &str) -> Vec<String> {
    let mut dangers = Vec::new();
    if !found.stuck.is_empty() {
        dangers.push(format!(
            "{} slots have no destination disk outside their placement group: {advice}",
            found.stuck.len()
        ));
    }
    for (risks, domain) in [(found.node_risks, "node"), (found.zone_risks, "zone")] {
        if risks > 0 {
            dangers.push(format!(
                "{risks} placement groups would no longer survive the loss of any {domain}: {advice}"
            ));
        }
    }
    dangers
}

/// The bytes that a disk can receive before it is too full for moves ([`Client::takes_moves`]).
fn move_budget(status: &DiskStatus) -> u64 {
    let kept = status.capacity_bytes / 1000 * u64::from(ROOM_FOR_MOVES_PER_MILLE);
    status.free_bytes.saturating_sub(kept)
}

/// The bytes that each disk would get. If their sizes are unknown, the slots that leave count as equal.
fn taken(
    statuses: &Statuses,
    sizes: &SlotSizes,
    leaving: &BTreeSet<DiskId>,
    found: &DrainForecast,
) -> BTreeMap<DiskId, u64> {
    let bytes: u64 = leaving.iter().map(|&disk| statuses.shard_bytes(disk)).sum();
    let a_slot = bytes / found.leaving.len().max(1) as u64;
    let mut taken: BTreeMap<DiskId, u64> = BTreeMap::new();
    for (group, _, to) in &found.leaving {
        *taken.entry(*to).or_default() +=
            if sizes.is_unknown() { a_slot } else { sizes.of(*group) };
    }
    taken
}

/// Refusals for the destinations that lack free space.
fn space_refusals(
    map: &ClusterMap,
    statuses: &Statuses,
    taken: &BTreeMap<DiskId, u64>,
    advice: &str,
) -> Vec<String> {
    let is_narrow = |(&to, &needed): (&DiskId, &u64)| {
        let node = map.disks.get(&to)?.node;
        let free = move_budget(statuses.0.get(&to)?);
        (needed > free).then(|| {
            format!(
                "disk {to} of {node} would receive {needed} bytes but has only {free} bytes free: {advice}"
            )
        })
    };
    taken.iter().filter_map(is_narrow).collect()
}

/// Describes the change in fault tolerance, if any.
fn margins(domain: &str, [before, after]: &[Survival; 2]) -> Option<String> {
    let said = |survival: &Survival| {
        let parts = survival
            .iter()
            .rev()
            .map(|(lost, groups)| format!("{groups} groups survive {lost} {domain}s"));
        parts.collect::<Vec<_>>().join(", ")
    };
    (before != after).then(|| format!("shard placement: now {}; afterwards {} (metadata may tolerate fewer failures: see `ashlar cluster durability`)", said(before), said(after)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{set, two_disk_nodes};
    use ashlar_placement::{Settings, extend};
    use ashlar_types::{Epoch, PgId, Profile};

    /// Nodes of two disks each, and groups over them.
    pub(super) fn cluster(zones: &[&str]) -> ClusterMap {
        let mut map = two_disk_nodes(zones);
        let diff = extend(&map, &Settings::default()).expect("there are disks");
        map.wide = diff.wide;
        map.groups = diff.added.into_iter().map(|group| (group.id, group)).collect();
        map
    }

    fn asked(
        map: &ClusterMap,
        answers: &[PingReply],
        disks: &[u128],
        step: DiskStep,
    ) -> Vec<String> {
        let disks = disks.iter().map(|&id| DiskId(id)).collect();
        let said = Observed { answers: answers.to_vec(), ..Observed::default() };
        validate(map, &said, &ChangeDisks { disks, step, dry_run: true }).refusals
    }

    /// Node replies in which every disk has these sizes.
    pub(super) fn answers(map: &ClusterMap, shard_bytes: u64, free_bytes: u64) -> Vec<PingReply> {
        let status = |disk: &Disk| DiskStatus {
            disk: disk.id.0.to_be_bytes().to_vec().into(),
            writable: true,
            shard_bytes,
            free_bytes,
            capacity_bytes: 1 << 40,
            ..DiskStatus::default()
        };
        vec![PingReply { disks: map.disks.values().map(status).collect(), ..PingReply::default() }]
    }

    #[test]
    fn changes_of_format_1_stay_readable() {
        let bytes = [1, 1, 1, b'r', 1, 1, b'm', 2, 3, 4, 1];
        let change = DisksChange {
            refusals: vec!["r".to_owned()],
            remarks: vec!["m".to_owned()],
            slots: 2,
            bytes: 3,
            seconds: 4,
            done: true,
            ..DisksChange::default()
        };
        assert_eq!(decode::<DisksChange>(&bytes), Ok(change));
    }

    #[test]
    fn a_disk_or_a_node_of_six_may_be_drained() {
        let map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let all_well = answers(&map, 0, 1 << 40);
        for disks in [vec![10], vec![10, 11]] {
            assert_eq!(asked(&map, &all_well, &disks, DiskStep::Drain), Vec::<String>::new());
        }
    }

    #[test]
    fn what_would_break_a_promise_is_refused() {
        let map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let zone = asked(&map, &answers(&map, 0, 1 << 40), &[10, 11, 20, 21], DiskStep::Drain);
        assert!(zone.iter().any(|why| why.contains("any zone")), "{zone:?}");
        let small = cluster(&["a", "b", "c"]);
        let all_well = answers(&small, 0, 1 << 40);
        let node = asked(&small, &all_well, &[10, 11], DiskStep::Drain);
        assert!(node.iter().any(|why| why.contains("any node")), "{node:?}");
        let most = asked(&small, &all_well, &[10, 11, 20, 21], DiskStep::Drain);
        assert!(most.iter().any(|why| why.contains("no destination disk")), "{most:?}");
    }

    #[test]
    fn disks_that_drain_already_count() {
        let mut map = cluster(&["a", "a", "b", "b", "c", "c"]);
        for disk in [10, 11] {
            set(&mut map, disk, DiskState::Draining);
        }
        let rest = asked(&map, &answers(&map, 0, 1 << 40), &[20, 21], DiskStep::Drain);
        assert!(rest.iter().any(|why| why.contains("any zone")), "{rest:?}");
    }

    #[test]
    fn there_must_be_room() {
        let map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let wide = answers(&map, 1 << 30, 1 << 39);
        assert_eq!(asked(&map, &wide, &[10], DiskStep::Drain), Vec::<String>::new());
        let refusals = asked(&map, &answers(&map, 1 << 39, 1 << 36), &[10], DiskStep::Drain);
        assert!(refusals.iter().all(|why| why.contains("bytes free")), "{refusals:?}");
        assert!(!refusals.is_empty());
    }

    #[test]
    fn what_is_away_or_full_gets_nothing_and_is_said() {
        let map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let mut some = answers(&map, 1 << 30, 1 << 40);
        some[0].disks.pop();
        let last = some[0].disks.last_mut().expect("there are disks");
        last.free_bytes = last.capacity_bytes / 100;
        for status in &mut some[0].disks {
            status.move_bytes_per_second = 1 << 20;
        }
        let change = ChangeDisks { disks: vec![DiskId(10)], step: DiskStep::Drain, dry_run: true };
        let verdict = validate(&map, &Observed { answers: some, ..Observed::default() }, &change);
        // 1 GiB over the nine disks that take slots, of which one gets more than the others
        assert!((1024 / 9..1024).contains(&verdict.seconds), "{}", verdict.seconds);
        assert_eq!(verdict.refusals, Vec::<String>::new(), "the others have room");
        let said =
            verdict.remarks.iter().filter(|remark| remark.contains("will receive no data")).count();
        assert_eq!(said, 2, "{:?}", verdict.remarks);
    }

    #[test]
    fn only_what_is_away_and_not_needed_is_declared_dead() {
        let map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let mut some = answers(&map, 0, 1 << 40);
        let served = asked(&map, &some, &[10, 30], DiskStep::Lose);
        assert_eq!(served.len(), 2);
        assert!(served.iter().all(|why| why.contains("drain it instead")), "{served:?}");
        let is_away = |status: &DiskStatus| {
            [10_u128, 30].map(|id| id.to_be_bytes().to_vec()).contains(&status.disk.to_vec())
        };
        some[0].disks.retain(|status| !is_away(status));
        assert_eq!(
            asked(&map, &some, &[10, 30], DiskStep::Lose),
            Vec::<String>::new(),
            "two zones"
        );
        let most = asked(&map, &[], &[10, 11, 20, 21, 30, 31], DiskStep::Lose);
        assert!(most.len() == 1 && most[0].contains("bring one of them back"), "{most:?}");
    }

    /// L1: a hung disk cannot be drained, although its node is online.
    #[test]
    fn l1_a_disk_that_does_not_answer_its_node_may_be_declared_dead() {
        let map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let mut some = answers(&map, 0, 1 << 40);
        some[0].disks[0].silent = true;
        assert_eq!(asked(&map, &some, &[10], DiskStep::Lose), Vec::<String>::new());
        assert_eq!(asked(&map, &some, &[11], DiskStep::Lose).len(), 1, "this one does");
    }

    #[test]
    fn l1_an_operator_may_give_up_what_only_lost_disks_could_bring_back() {
        let map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let answers = answers(&map, 0, 1 << 40);
        let verdict = |answers: &[PingReply], disks: &[u128]| {
            let disks = disks.iter().map(|&id| DiskId(id)).collect();
            let said = Observed { answers: answers.to_vec(), ..Observed::default() };
            validate(&map, &said, &ChangeDisks { disks, step: DiskStep::LoseAnyway, dry_run: true })
        };
        let half = [10, 11, 20, 21, 30, 31];
        let lost = verdict(&[], &half);
        assert_eq!(lost.refusals, Vec::<String>::new());
        assert!(lost.remarks[0].contains("is lost permanently"), "{lost:?}");
        assert_eq!(verdict(&[], &[10]), DisksChange::default(), "nothing is lost");
        let served = verdict(&answers, &half).refusals;
        assert_eq!(served.len(), 6, "whatever is accepted: {served:?}");
    }

    /// The disk's node may be briefly busy, or restarting after a cluster-wide power loss.
    #[test]
    fn d2_nothing_is_given_up_that_a_disk_may_soon_bring_back() {
        let map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let half = [10, 11, 20, 21, 30, 31].map(DiskId);
        let change = |step| ChangeDisks { disks: half.to_vec(), step, dry_run: true };
        let refusals =
            |said: &Observed| validate(&map, said, &change(DiskStep::LoseAnyway)).refusals;
        let mut said = Observed { lately: [DiskId(10)].into(), ..Observed::default() };
        let slow = refusals(&said);
        assert!(slow.len() == 1 && slow[0].contains("5 minutes ago"), "{slow:?}");
        let disk = DiskId(20).0.to_be_bytes().to_vec().into();
        let status = DiskStatus { disk, out: true, opening: true, ..DiskStatus::default() };
        said = Observed::default();
        said.answers.push(PingReply { disks: vec![status], ..PingReply::default() });
        let opening = refusals(&said);
        assert!(opening.len() == 1 && opening[0].contains("still being opened"), "{opening:?}");
        said.answers[0].disks[0].opening = false;
        assert_eq!(refusals(&said), Vec::<String>::new(), "it is out for good");
    }

    #[test]
    fn d2_what_is_left_in_a_group_without_parity_is_not_declared_dead() {
        let mut map = cluster(&["a", "a", "b", "b", "c", "c"]);
        let (id, epoch, profile) = (PgId(9999), Epoch(1), Profile::RS_1_0);
        let homes = vec![DiskId(10)];
        let remains = PlacementGroup { id, profile, epoch, homes, moving: None, open: false };
        map.groups.insert(id, remains);
        let disks = vec![DiskId(10)];
        let change = ChangeDisks { disks, step: DiskStep::Lose, dry_run: true };
        let refusals =
            |report| validate(&map, &Observed { report, ..Observed::default() }, &change).refusals;
        let counted = |closed: &[(PgId, u64)]| {
            Some(AuditReport { closed: closed.iter().copied().collect(), ..AuditReport::default() })
        };
        for unknown in [None, counted(&[])] {
            let why = refusals(unknown);
            assert!(why.len() == 1 && why[0].contains("no audit has counted"), "{why:?}");
        }
        let why = refusals(counted(&[(id, 3)]));
        assert!(why.len() == 1 && why[0].starts_with("3 extents are stored only in"), "{why:?}");
        assert_eq!(refusals(counted(&[(id, 0)])), Vec::<String>::new());
    }

    #[test]
    fn only_an_empty_disk_is_removed() {
        let mut map = cluster(&["a", "a", "b", "b", "c", "c"]);
        assert!(asked(&map, &[], &[10], DiskStep::Remove)[0].contains("drain it first"));
        map.groups.clear();
        assert!(asked(&map, &[], &[10], DiskStep::Remove)[0].contains("in use"));
        set(&mut map, 10, DiskState::Draining);
        assert_eq!(asked(&map, &[], &[10], DiskStep::Remove), Vec::<String>::new());
        assert_eq!(asked(&map, &[], &[99], DiskStep::Remove).len(), 1, "there is none");
    }
}
