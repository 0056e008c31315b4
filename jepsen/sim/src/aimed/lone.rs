//! `lone-disk`: all disks but one fail to sync shards while clients write (D1).
//!
//! No write may be acknowledged, because that needs k + 1 synced shards. An acknowledgement shows
//! that a refused or unsynced shard was counted, or that too few were required. All machines then
//! lose power, and must still have the earlier writes.

use super::cut_all;
use crate::client::{Client, Etags};
use crate::machines::Machine;
use crate::options::{Dice, Options};
use crate::record::Recorder;
use crate::world::World;
use ashlar_host::{Fault, FaultyDisk, Operation, Trouble};
use ashlar_types::DiskId;
use std::io;
use std::path::PathBuf;

/// The number of the client that writes.
const WRITER: u64 = 98;
/// Too large to be inline, and small enough to be stored as copies in small segments.
const OBJECT_BYTES: usize = 20_000;
/// Objects written first to open segments. Otherwise a disk would fail before it writes any shard.
const FIRST: usize = 8;

/// Runs the scenario. No other fault may overlap it, because a restart would repair a machine's
/// disks.
pub(crate) async fn spare_one_disk(
    world: &World,
    recorder: &Recorder,
    dice: &Dice,
    options: &Options,
) {
    let strike = recorder.strike("lone-disk", "all disks but one".to_owned());
    let (at, gateways) = (recorder.now_us(), usize::from(options.gateways));
    let mut writer = Client::new(WRITER, world, recorder, &Etags::default(), options.seed);
    for number in 0..FIRST {
        writer.put_of(number % gateways, &format!("early-{number}"), OBJECT_BYTES).await;
    }
    let mut disks = served(world);
    if disks.len() < options.disks * usize::from(options.nodes) {
        return recorder.missed(strike, "a disk is not served");
    }
    let (_, _, spared) = disks.swap_remove(dice.index(disks.len()));
    for (disk, dir, _) in &disks {
        let (failing, segments) =
            (Trouble::Error(io::ErrorKind::Other), format!("{}/seg/", dir.display()));
        disk.add(Fault::always(Operation::Sync, failing).on(&segments));
    }
    for gateway in 0..gateways {
        let key = format!("lone-{gateway}");
        if writer.put_of(gateway, &key, OBJECT_BYTES).await {
            let what = format!("{key} was acknowledged, and {spared} alone could sync shards");
            recorder.find("D1", what);
        }
    }
    let has_failed = disks.iter().any(|(disk, ..)| disk.struck() > 0);
    cut_all(world).await;
    match has_failed {
        true => recorder.healed(strike, at, "no other disk could sync shards"),
        false => recorder.missed(strike, "no shard came to another disk"),
    }
}

/// The data disks in service, each with its machine's fault injector and its directory.
fn served(world: &World) -> Vec<(FaultyDisk, PathBuf, DiskId)> {
    let of_machine = |machine: &Machine| {
        let faulty = machine.host.faulty()?;
        let disks = machine.served_disks().into_iter();
        Some(disks.map(|(dir, disk)| (faulty.clone(), dir, disk)).collect::<Vec<_>>())
    };
    let machines = 0..world.count();
    machines.filter_map(|index| world.look(index, of_machine).flatten()).flatten().collect()
}
