//! What the disks hold, compared with what is named.
//!
//! First by the sums of cells: where they agree nothing more is asked. Of cells that differ the shards are asked for
//! one by one. A shard that is named and not among these may have come or gone since: before it is called lost, its
//! home is asked for exactly this shard.

use super::durability::Shards;
use ashlar_client::Client;
use ashlar_types::{
    CellSum, ClusterMap, DiskAnswer, DiskId, DiskQuery, Extent, ExtentId, HeldShard, NodeId, PgId,
    ShardCell, Slot, SlotSet,
};
use futures::StreamExt;
use std::collections::{BTreeMap, BTreeSet};

/// Disks that are asked at once.
const DISKS_AT_ONCE: usize = 8;
/// From so many shards of differing cells on no more cells are looked at in this pass: they are held in memory.
const COMPARED_SHARDS_MAX: usize = 1 << 20;

/// Sums by cell.
pub(super) type Sums = BTreeMap<ShardCell, CellSum>;

/// What is known of one shard that an extent should have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// It is there.
    Present(DiskId),
    /// Its record says that it is missing, its disk is dead, or its group was struck off.
    Missing,
    /// It is there, and damaged.
    Damaged,
    /// Its home has answered that it is not there, and its record says that it is.
    Lost,
    /// Nobody can say.
    Unknown,
    /// Only its home can say.
    AskHome(DiskId),
}

/// The disk that surely is the home of a slot: it is not moving, and the map knows it.
fn settled_home(map: &ClusterMap, pg: PgId, slot: Slot) -> Option<DiskId> {
    let group = map.groups.get(&pg)?;
    let moving = group.moving.is_some_and(|(moving, _)| moving == slot);
    group.homes.get(usize::from(slot.0)).copied().filter(|_| !moving)
}

/// Adds the shards of an extent.
pub(super) fn add_named(map: &ClusterMap, shift: u8, sums: &mut Sums, extent: &Extent) {
    for slot in extent.profile.slots().filter(|&slot| !extent.missing.contains(slot)) {
        if settled_home(map, extent.pg, slot).is_some() {
            let cell = ShardCell::of(extent.pg, slot, extent.id, shift);
            sums.entry(cell).or_default().add(extent.id);
        }
    }
}

/// All disks, as they have answered.
pub(super) struct Disks<'a> {
    map: &'a ClusterMap,
    shift: u8,
    answered: BTreeSet<DiskId>,
    /// Why the others have not, and of those that have why they do not answer any more: they are asked for nothing else.
    pub(super) silent: BTreeMap<DiskId, String>,
    /// Cells whose shards were asked for one by one.
    compared: BTreeSet<ShardCell>,
    /// Cells that differ and are not looked at in this pass.
    pub(super) left: BTreeSet<ShardCell>,
    /// The shards in the compared cells.
    held: BTreeMap<(ExtentId, Slot), HeldShard>,
    /// Shards on disks that are not their home.
    pub(super) strays: u64,
    /// What homes have said of single shards.
    said: BTreeMap<(ExtentId, Slot), Standing>,
}

impl<'a> Disks<'a> {
    /// Asks all disks, and compares their sums with these. `turn`: another number in each pass.
    pub(super) async fn compare(
        client: &Client,
        map: &'a ClusterMap,
        shift: u8,
        named: &Sums,
        turn: u64,
    ) -> Self {
        let mut disks = Self::unasked(map, shift);
        let found = disks.ask_sums(client).await;
        for (disk, cells) in in_turn(disks.differing(named, &found).into_iter().collect(), turn) {
            let room = COMPARED_SHARDS_MAX.saturating_sub(disks.held.len());
            let (cells, left) = fitting(in_turn(cells, turn), room, &found);
            disks.left.extend(left);
            disks.ask_shards(client, disk, cells).await;
        }
        disks
    }

    fn unasked(map: &'a ClusterMap, shift: u8) -> Self {
        Self {
            map,
            shift,
            answered: BTreeSet::new(),
            silent: BTreeMap::new(),
            compared: BTreeSet::new(),
            left: BTreeSet::new(),
            held: BTreeMap::new(),
            strays: 0,
            said: BTreeMap::new(),
        }
    }

    /// The sums of all cells at their homes.
    async fn ask_sums(&mut self, client: &Client) -> Sums {
        let (map, shift) = (self.map, self.shift);
        let disks = map.disks.values().filter(|disk| disk.state.is_read());
        let asked: Vec<_> =
            disks.map(|disk| ask_cells(client, map, disk.node, disk.id, shift)).collect();
        let mut answers = futures::stream::iter(asked).buffer_unordered(DISKS_AT_ONCE);
        let mut found = Sums::new();
        while let Some((disk, answer)) = answers.next().await {
            match answer {
                Ok(DiskAnswer::Cells(cells)) => {
                    self.answered.insert(disk);
                    self.sort_out(disk, cells, &mut found);
                }
                Ok(other) => {
                    self.silent.insert(disk, format!("unexpected response: {other:?}"));
                }
                Err(reason) => drop(self.silent.insert(disk, reason)),
            }
        }
        found
    }

    fn sort_out(&mut self, disk: DiskId, cells: Vec<(ShardCell, CellSum)>, found: &mut Sums) {
        for (cell, sum) in cells {
            let group = self.map.groups.get(&cell.pg);
            if settled_home(self.map, cell.pg, cell.slot) == Some(disk) {
                found.insert(cell, sum);
            } else if group.is_none_or(|group| group.moving.is_none()) {
                self.strays += sum.shards;
            }
        }
    }

    /// Cells of disks that have answered, whose sums are not what they should be.
    fn differing(&self, named: &Sums, found: &Sums) -> BTreeMap<DiskId, Vec<ShardCell>> {
        let mut differing: BTreeMap<DiskId, Vec<ShardCell>> = BTreeMap::new();
        let cells: BTreeSet<&ShardCell> = named.keys().chain(found.keys()).collect();
        for cell in cells {
            let home = settled_home(self.map, cell.pg, cell.slot);
            let home = home.filter(|home| self.answered.contains(home));
            if let Some(home) = home.filter(|_| named.get(cell) != found.get(cell)) {
                differing.entry(home).or_default().push(*cell);
            }
        }
        differing
    }

    async fn ask_shards(&mut self, client: &Client, disk: DiskId, cells: Vec<ShardCell>) {
        let node = self.map.disks.get(&disk).map(|disk| disk.node);
        let Some(node) = node.filter(|_| !cells.is_empty()) else { return };
        let query = DiskQuery::Shards { disk, shift: self.shift, cells: cells.clone() };
        match client.ask_disk(self.map, node, &query).await {
            Ok(DiskAnswer::Shards(shards)) => {
                self.compared.extend(cells);
                let named = |shard: HeldShard| ((shard.extent, shard.slot), shard);
                self.held.extend(shards.into_iter().map(named));
            }
            Ok(_) => self.left.extend(cells),
            Err(reason) => {
                self.left.extend(cells);
                self.silent.insert(disk, reason);
            }
        }
    }

    /// The shards in the cells that differ.
    pub(super) fn held(&self) -> impl Iterator<Item = &HeldShard> {
        self.held.values()
    }

    /// Asks the homes of shards that should be there and were not seen. What they say holds for this page alone.
    pub(super) async fn ask_homes(&mut self, client: &Client, extents: &[&Extent]) {
        let map = self.map;
        let ask = |node: NodeId, query: DiskQuery| async move {
            client.ask_disk(map, node, &query).await
        };
        self.ask_homes_by(ask, extents).await;
    }

    async fn ask_homes_by<F>(&mut self, ask: impl Fn(NodeId, DiskQuery) -> F, extents: &[&Extent])
    where
        F: Future<Output = Result<DiskAnswer, String>>,
    {
        self.said.clear();
        let mut asked: BTreeMap<(DiskId, PgId), BTreeSet<(ExtentId, Slot)>> = BTreeMap::new();
        for extent in extents {
            for slot in extent.profile.slots() {
                if let Standing::AskHome(disk) = self.standing(extent, slot) {
                    asked.entry((disk, extent.pg)).or_default().insert((extent.id, slot));
                }
            }
        }
        for ((disk, pg), shards) in asked {
            let shards: Vec<(ExtentId, Slot)> = shards.into_iter().collect();
            let answers = self.ask_home(&ask, disk, pg, &shards).await;
            self.said.extend(shards.into_iter().zip(answers));
        }
    }

    /// One that does not answer is waited for once in an audit, and not for each of its groups on each page.
    async fn ask_home<F>(
        &mut self,
        ask: &impl Fn(NodeId, DiskQuery) -> F,
        disk: DiskId,
        pg: PgId,
        shards: &[(ExtentId, Slot)],
    ) -> Vec<Standing>
    where
        F: Future<Output = Result<DiskAnswer, String>>,
    {
        let unknown = vec![Standing::Unknown; shards.len()];
        let (Some(home), Some(group)) = (self.map.disks.get(&disk), self.map.groups.get(&pg))
        else {
            return unknown;
        };
        if self.silent.contains_key(&disk) {
            return unknown;
        }
        let query = DiskQuery::Holds { disk, pg, pg_epoch: group.epoch, shards: shards.to_vec() };
        match ask(home.node, query).await {
            Ok(DiskAnswer::Holds(holds)) if holds.len() == shards.len() => {
                let standing = |there| if there { Standing::Present(disk) } else { Standing::Lost };
                holds.into_iter().map(standing).collect()
            }
            Ok(_) => unknown,
            Err(reason) => {
                self.silent.insert(disk, reason);
                unknown
            }
        }
    }

    /// What an extent has left.
    pub(super) fn shards_of(&self, extent: &Extent) -> Shards {
        let mut shards = Shards { needed: usize::from(extent.profile.data), ..Shards::default() };
        for slot in extent.profile.slots() {
            match self.standing(extent, slot) {
                Standing::Present(disk) => shards.present.push(disk),
                Standing::Unknown | Standing::AskHome(_) => shards.unknown += 1,
                Standing::Missing | Standing::Damaged | Standing::Lost => {}
            }
        }
        shards
    }

    /// The slots of an extent whose homes have said that they have nothing. None of them moves.
    pub(super) fn lost_of(&self, extent: &Extent) -> SlotSet {
        let is_lost = |slot: &Slot| self.standing(extent, *slot) == Standing::Lost;
        extent.profile.slots().filter(is_lost).collect()
    }

    /// What is known of the shard of an extent in a slot.
    pub(super) fn standing(&self, extent: &Extent, slot: Slot) -> Standing {
        if extent.missing.contains(slot) || self.map.is_struck_off(extent.pg) {
            // no disk that counts had anything of such a group, and no write to it has been accepted since
            return Standing::Missing;
        }
        let Some(group) = self.map.groups.get(&extent.pg) else { return Standing::Unknown };
        let home = group.homes.get(usize::from(slot.0)).copied();
        let Some(home) = home else { return Standing::Unknown };
        if !self.map.is_read(home) {
            // what was computed anew by now, or written since it moves, is at its next home alone
            let is_coming = group.target(slot).is_some_and(|to| self.map.is_read(to));
            return if is_coming { Standing::Unknown } else { Standing::Missing };
        }
        if !self.answered.contains(&home) {
            return Standing::Unknown;
        }
        if settled_home(self.map, extent.pg, slot).is_none() {
            // whoever moves it keeps it where it was until it is where it goes
            return Standing::Present(home);
        }
        let cell = ShardCell::of(extent.pg, slot, extent.id, self.shift);
        if self.left.contains(&cell) {
            return Standing::Unknown;
        }
        match self.held.get(&(extent.id, slot)) {
            Some(shard) if shard.damaged => Standing::Damaged,
            Some(_) => Standing::Present(home),
            None if !self.compared.contains(&cell) => Standing::Present(home),
            None => {
                let said = self.said.get(&(extent.id, slot)).copied();
                said.unwrap_or(Standing::AskHome(home))
            }
        }
    }
}

/// Each pass begins with others: where more differs than one can look at, all have their turn.
fn in_turn<T>(mut all: Vec<T>, turn: u64) -> Vec<T> {
    let first = turn % all.len().max(1) as u64;
    all.rotate_left(usize::try_from(first).unwrap_or_default());
    all
}

/// Those of the cells for whose shards there is room, and the others. A node puts all that it is asked for into one answer.
fn fitting(cells: Vec<ShardCell>, room: usize, found: &Sums) -> (Vec<ShardCell>, Vec<ShardCell>) {
    let mut shards = 0;
    cells.into_iter().partition(|cell| {
        let is_room = shards < room as u64;
        shards += found.get(cell).map_or(0, |sum| sum.shards);
        is_room
    })
}

async fn ask_cells(
    client: &Client,
    map: &ClusterMap,
    node: NodeId,
    disk: DiskId,
    shift: u8,
) -> (DiskId, Result<DiskAnswer, String>) {
    (disk, client.ask_disk(map, node, &DiskQuery::Cells { disk, shift }).await)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::audit::durability::{ObjectMargins, Places};
    use crate::fixture::{set, two_disk_nodes};
    use ashlar_types::{DiskState, Epoch, Ownership, PlacementGroup, Profile, SessionId};

    fn extent(pg: PgId, profile: Profile) -> Extent {
        Extent {
            id: ExtentId { session: SessionId(1), counter: 2 },
            pg,
            profile,
            cell_bytes: 64,
            length: 64,
            missing: SlotSet::EMPTY,
            ownership: Ownership::Owned,
            crc64: 0,
        }
    }

    /// Whether an object of this extent is gone for good, where all disks have answered and none has surprised anybody.
    fn is_lost(map: &ClusterMap, extent: &Extent) -> bool {
        let mut disks = Disks::unasked(map, 0);
        disks.answered = map.disks.keys().copied().collect();
        let mut object = ObjectMargins::new();
        object.add(&Places::new(map), &disks.shards_of(extent));
        object.is_lost()
    }

    /// A PUT that ends behind the audit by which its group was found empty.
    #[test]
    fn what_is_named_in_a_group_that_was_struck_off_is_lost_and_not_unknown() {
        let map = ClusterMap { group_floor: PgId(5), ..two_disk_nodes(&["a", "b"]) };
        assert!(is_lost(&map, &extent(PgId(4), Profile::RS_1_0)));
        assert!(
            !is_lost(&map, &extent(PgId(5), Profile::RS_1_0)),
            "its group is newer than the map"
        );
    }

    /// D3: it was always the disks with the least ids. What nothing names on the others was never collected, and no loss there found.
    #[test]
    fn d3_where_more_differs_than_a_pass_looks_at_all_have_their_turn() {
        let first = |turn| in_turn(vec!['a', 'b', 'c'], turn)[0];
        assert_eq!([0, 1, 2, 3].map(first), ['a', 'b', 'c', 'a']);
        assert!(in_turn(Vec::<char>::new(), 7).is_empty());
    }

    /// S5: all that differed on a disk was asked for at once, however many shards that were.
    #[test]
    fn s5_a_disk_is_asked_for_no_more_shards_than_there_is_room_for() {
        let cell = |block| ShardCell { pg: PgId(1), slot: Slot(0), session: SessionId(1), block };
        let sum = CellSum { shards: 10, ..CellSum::default() };
        let found: Sums = [1, 2, 3].map(|block| (cell(block), sum)).into();
        // of the first one nothing is there
        let cells = || [0, 1, 2, 3].map(cell).to_vec();
        let (asked, left) = fitting(cells(), 15, &found);
        assert_eq!((asked, left), ([0, 1, 2].map(cell).to_vec(), vec![cell(3)]));
        assert_eq!(fitting(cells(), 0, &found), (Vec::new(), cells()));
    }

    /// Each question would be waited for, as long as a node may take for one.
    #[tokio::test]
    async fn l1_a_disk_that_does_not_answer_is_waited_for_once_in_an_audit() {
        let (mut map, profile) = (two_disk_nodes(&["a", "b"]), Profile::RS_1_0);
        let extents = [1_u32, 2, 3].map(|pg| {
            let id = ExtentId { session: SessionId(1), counter: pg.into() };
            Extent { id, ..extent(PgId(pg), profile) }
        });
        for (Extent { pg: id, .. }, home) in extents.iter().zip([10, 10, 20]) {
            let (id, epoch, homes) = (*id, Epoch(1), vec![DiskId(home)]);
            let group = PlacementGroup { id, profile, epoch, homes, moving: None, open: true };
            map.groups.insert(id, group);
        }
        let mut disks = Disks::unasked(&map, 0);
        disks.answered = map.disks.keys().copied().collect();
        let cell = |extent: &Extent| ShardCell::of(extent.pg, Slot(0), extent.id, 0);
        disks.compared = extents.iter().map(cell).collect();
        let asked = std::cell::RefCell::new(Vec::new());
        let ask = |node: NodeId, _: DiskQuery| {
            asked.borrow_mut().push(node);
            std::future::ready(match node {
                NodeId(2) => Ok(DiskAnswer::Holds(vec![false])),
                _ => Err("no answer came in time".to_owned()),
            })
        };
        for _ in 0..2 {
            disks.ask_homes_by(&ask, &extents.each_ref()).await;
            let found = extents.each_ref().map(|extent| disks.standing(extent, Slot(0)));
            assert_eq!(found, [Standing::Unknown, Standing::Unknown, Standing::Lost]);
        }
        assert_eq!(*asked.borrow(), [1, 2, 2].map(NodeId));
        assert_eq!(disks.silent.keys().copied().collect::<Vec<_>>(), [DiskId(10)]);
    }

    /// A disk is lost, and while its slot is computed elsewhere another one.
    #[test]
    fn what_may_be_rebuilt_by_now_is_not_called_lost() {
        let mut map = two_disk_nodes(&["a", "b", "c", "d"]);
        let (id, profile, epoch) = (PgId(1), Profile::RS_2_1, Epoch(2));
        let (homes, moving) = ([10, 20, 30].map(DiskId).to_vec(), Some((Slot(0), DiskId(40))));
        map.groups.insert(id, PlacementGroup { id, profile, epoch, homes, moving, open: true });
        set(&mut map, 10, DiskState::Dead);
        set(&mut map, 20, DiskState::Dead);
        assert!(!is_lost(&map, &extent(id, profile)), "one shard is there, and one may be");
        set(&mut map, 40, DiskState::Dead);
        assert!(is_lost(&map, &extent(id, profile)));
    }
}
