//! O4: an acknowledged key rotation is never undone, and no master key that is needed gets lost.
//!
//! The master key and the named key are rotated during the faults. The other workloads read what was encrypted before.

use super::c14::{call, call_on, eventually};
use crate::options::{Dice, Options};
use crate::record::Recorder;
use crate::s3_port::KMS_KEY;
use crate::world::World;
use anyhow::{Context as _, Result};
use ashlar_api::Empty;
use ashlar_api::encryption::{
    CONFIRM_EXPORT, CREATE_KMS_KEY, EXPORT_MASTER_KEY, LIST_KMS_KEYS, MASTER_KEY_STATUS,
    ROTATE_KMS_KEY, ROTATE_MASTER_KEY, RotateMasterKey,
};
use ashlar_api::iam::{ByName, InAccount, Secret};
use ashlar_crypto::Key;

const ID: &str = "O4";

/// The outcomes of a run's key rotations.
#[derive(Default)]
pub(crate) struct Rotations {
    /// The fingerprints of the acknowledged master keys, in order.
    masters: Vec<String>,
    /// The fingerprints of unacknowledged rotations, which may take effect at any time.
    unconfirmed: Vec<String>,
    named: usize,
}

/// Exports the master key, which enables encryption.
pub(crate) async fn save_master_key(world: &World) -> Result<()> {
    let save = || {
        call(world, |api| async move {
            api.call(&CONFIRM_EXPORT, &api.call(&EXPORT_MASTER_KEY, &Empty {}).await?).await
        })
    };
    eventually(save).await.map(drop).context("cannot export the master key")
}

pub(crate) async fn create_named_key(world: &World) -> Result<()> {
    let create = || call(world, |api| async move { api.call(&CREATE_KMS_KEY, &named_key()).await });
    eventually(create).await.map(drop).context("cannot create the named key")
}

/// Rotates keys through random nodes until the faults are over.
pub(crate) async fn rotate(world: World, options: Options) -> Rotations {
    let (dice, mut done) = (Dice::named(options.seed, "rotations"), Rotations::default());
    loop {
        tokio::time::sleep(dice.millis(200, 4_000)).await;
        if world.is_safety_over() {
            return done;
        }
        let node = dice.index(options.nodes.into());
        if dice.percent(50) {
            let rotating = call_on(&world, node, |api| async move {
                api.call(&ROTATE_KMS_KEY, &named_key()).await
            });
            done.named += usize::from(rotating.await.is_some());
            continue;
        }
        let key = Key::generate(|bytes| bytes.fill_with(|| dice.u64().to_le_bytes()[0]));
        let request = RotateMasterKey { key: Secret(key.to_text()), allow_missing: false };
        match call_on(
            &world,
            node,
            |api| async move { api.call(&ROTATE_MASTER_KEY, &request).await },
        )
        .await
        {
            Some(_) => done.masters.push(key.fingerprint()),
            None => done.unconfirmed.push(key.fingerprint()),
        }
    }
}

impl Rotations {
    /// Returns the number of acknowledged rotations.
    pub(crate) async fn check(self, world: &World, recorder: &Recorder) -> usize {
        let read = || {
            call(world, |api| async move {
                let named = api.call(&LIST_KMS_KEYS, &InAccount { account: None }).await?;
                Ok((api.call(&MASTER_KEY_STATUS, &Empty {}).await?, named.keys))
            })
        };
        let Some((master, named)) = eventually(read).await else {
            recorder.find(ID, "the state of the keys cannot be read".to_owned());
            return 0;
        };
        if !master.missing.is_empty() {
            recorder.find(ID, format!("master keys are missing: {:?}", master.missing));
        }
        let current = master.fingerprint.unwrap_or_default();
        if self.masters.last().is_some_and(|last| *last != current)
            && !self.unconfirmed.contains(&current)
        {
            recorder.find(
                ID,
                format!("the master key is {current} after rotations to {:?}", self.masters),
            );
        }
        let versions = named.iter().find(|key| key.name == KMS_KEY).map_or(0, |key| key.versions);
        if versions <= self.named {
            recorder.find(
                ID,
                format!("the named key has {versions} versions after {} rotations", self.named),
            );
        }
        self.masters.len() + self.named
    }
}

fn named_key() -> ByName {
    ByName { account: None, name: KMS_KEY.to_owned() }
}
