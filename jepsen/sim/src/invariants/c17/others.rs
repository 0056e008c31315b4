//! Takes a snapshot of another workload's bucket during the faults. Its deletes and lifecycle rules must not change it.

use super::ID;
use super::reader::sample;
use crate::invariants::c14::{call, eventually};
use crate::options::{Dice, Options};
use crate::record::Recorder;
use crate::world::World;
use ashlar_api::history::{CREATE_SNAPSHOT, SelectSnapshot};
use ashlar_flow::source::Entry;

/// A snapshot, and the result of its first read.
pub(super) struct Taken {
    address: String,
    versions: Vec<(Entry, Option<[u8; 16]>)>,
}

pub(super) async fn take(world: World, bucket: &str, options: Options) -> Result<Taken, String> {
    let dice = Dice::named(options.seed, &format!("snapshot of {bucket}"));
    tokio::time::sleep(dice.millis(1_000, options.safety.as_secs() * 700)).await;
    let create = || {
        let mut request = SelectSnapshot::default();
        (request.bucket, request.name) = (bucket.to_owned(), format!("s{}", dice.u64()));
        call(&world, |api| async move {
            api.call(&CREATE_SNAPSHOT, &request).await.map(|_| request.name)
        })
    };
    let name =
        eventually(create).await.ok_or_else(|| format!("no snapshot of {bucket} can be taken"))?;
    read(&world, format!("{bucket}--at--{name}")).await
}

async fn read(world: &World, address: String) -> Result<Taken, String> {
    let attempt = || sample(world, address.clone());
    let versions = match eventually(|| async { attempt().await.ok() }).await {
        Some(versions) => versions,
        None => attempt().await.map_err(|error| format!("{address} cannot be read: {error:?}"))?,
    };
    Ok(Taken { address, versions })
}

impl Taken {
    pub(super) async fn check(self, world: &World, recorder: &Recorder) {
        let (then, Taken { address, versions: now }) = match read(world, self.address).await {
            Ok(again) => (self.versions, again),
            Err(problem) => return recorder.find(ID, problem),
        };
        if let Some(at) = (0..now.len().max(then.len())).find(|&at| now.get(at) != then.get(at)) {
            recorder
                .find(ID, format!("{address} has {:?} instead of {:?}", now.get(at), then.get(at)));
        }
    }
}
