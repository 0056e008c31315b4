//! Seeded sequences of accidents. A node may refuse to start while disks are missing, but never starts without an acknowledged
//! entry, and always starts once they are back.

use super::*;
use ashlar_host::{Random, SeededRandom};

#[tokio::test(start_paused = true)]
async fn c1_no_sequence_of_accidents_loses_an_acknowledged_entry() {
    for seed in 0..24 {
        run(seed).await;
    }
}

#[tokio::test(start_paused = true)]
async fn c1_the_disks_that_respond_start_alone_after_a_hang_and_the_others_return_harmlessly() {
    for seed in 0..12 {
        let (random, disks) = (SeededRandom::new(seed), 2 + seed % 5);
        let mut machine = Machine::new(disks, if disks < 4 { 2 } else { 3 }, seed);
        for _ in 0..3 {
            machine.run().await.unwrap();
            let node = machine.start().await.unwrap();
            machine.append(&node.wal, random.next_u64() % 4).await.unwrap();
            let mut dirs = node.copies.other_directories();
            assert!(node.copies.can_continue_in(&dirs), "seed {seed}");
            let responds = |disk: &u64| dirs.iter().any(|dir| dir.starts_with(mount(*disk)));
            let left: Vec<u64> = (1..=disks)
                .filter(responds)
                .filter(|_| !random.next_u64().is_multiple_of(4))
                .collect();
            dirs.retain(|dir| left.iter().any(|disk| dir.starts_with(mount(*disk))));
            let continues = node.copies.can_continue_in(&dirs);
            if continues {
                node.copies.abandon_primary(&dirs);
                assert!(machine.append(&node.wal, 1).await.is_err(), "seed {seed}");
            }
            drop(node);
            machine.cut(CutStyle::Torn { seed }).await;
            machine.mount_only(&left);
            assert_eq!(machine.run().await.is_ok(), continues, "seed {seed}");
            machine.mount_only(&machine.order);
        }
        machine.run().await.unwrap();
    }
}

mod deep {
    #[tokio::test(start_paused = true)]
    async fn c1_many_more_sequences() {
        for seed in 24..600 {
            super::run(seed).await;
        }
    }
}

async fn run(seed: u64) {
    println!("seed {seed}");
    let random = SeededRandom::new(seed);
    let below = |bound: u64| random.next_u64() % bound;
    let (disks, wanted) = [(2, 2), (3, 2), (4, 3), (6, 3)][usize::try_from(seed % 4).unwrap()];
    let mut machine = Machine::new(disks, wanted, seed);
    let mut copies = machine.run().await.unwrap();
    for _ in 0..4 {
        damage_one_disk(&mut machine, &copies, &below).await;
        for _ in 0..4 {
            machine.order.rotate_left(usize::try_from(below(2)).unwrap());
            machine.mount_only(&(1..=disks).filter(|_| below(4) > 0).collect::<Vec<_>>());
            let style = if below(3) == 0 {
                CutStyle::KeepAll
            } else {
                CutStyle::Torn { seed: random.next_u64() }
            };
            machine.disk().cut_after(below(150 * disks), style);
            let outcome = troubled_run(&mut machine, &below).await;
            println!("{:?}", outcome.map_err(|error| error.to_string()));
            machine.cut(style).await;
        }
        machine.mount_only(&machine.order);
        machine.draining.clear();
        copies = machine.run().await.unwrap();
        assert!(copies.len() >= wanted, "{copies:?}");
    }
}

async fn damage_one_disk(machine: &mut Machine, copies: &[PathBuf], below: &dyn Fn(u64) -> u64) {
    let pick =
        |paths: &[PathBuf]| paths[usize::try_from(below(paths.len() as u64)).unwrap()].clone();
    let disk = 1 + below(machine.order.len() as u64);
    let file = match below(5) {
        0 if machine.order.len() > 2 => None,
        1 => Some(mount(disk).join("disk").join(pick(&record::NAMES.map(PathBuf::from)))),
        2 => Some(copies[0].join("identity.json")),
        _ => Some(pick(&machine.logs(&pick(copies)))),
    };
    println!("damage to {file:?} or disk {disk}");
    file.map_or_else(|| machine.replace(disk), |file| machine.damage(&file, below(3), below(1500)));
    machine.run().await.unwrap();
}

async fn troubled_run(machine: &mut Machine, below: &dyn Fn(u64) -> u64) -> Result<()> {
    let node = machine.start().await?;
    for _ in 0..8 {
        let disk = 1 + below(machine.order.len() as u64);
        match below(8) {
            0 => machine.fail(disk, Fault::always(Operation::Write, Trouble::Device)),
            1 => machine.fail(disk, Fault::once(Operation::Write, Trouble::Short, below(3))),
            2 => machine.fail(disk, Fault::once(Operation::Name, Trouble::Device, below(9))),
            3 => machine.draining = BTreeSet::from([disk]),
            4 => node.dir.raise().map(drop)?,
            _ => {
                node.host.clock.sleep(Duration::from_secs(2)).await;
                node.copies.probe()?;
                node.copies.balance(&machine.demand())?;
            }
        }
        machine.append(&node.wal, below(3)).await?;
    }
    Ok(())
}
