//! Clients beside the mix of `jepsen/record`, for what the mix is too small or too forgetful for.
//!
//! One lists the bucket without end, while another adds members to a set: nobody ever deletes one, nor what was filled in
//! before, so whatever a list has shown has to be in all that follow. One reads again what was filled in, which is older than
//! every fault. And some write, list, read and remove versions by their ids, in a history of their own.
//!
//! All these ask the gateways by turns, as the mix does: where one is cut off they all wait for it within a moment. So each
//! gateway has two **residents**, a writer and a reader of the same one object, who ask no other. Then one side of a partition
//! goes on writing what the other side is asked for, and a stale answer there would be seen (C2).

use anyhow::{Context, Result, ensure};
use ashlar_check::{Report, judge};
use ashlar_host::{Random, SeededRandom};
use ashlar_load::{Outcome, Trouble};
use ashlar_record::Recorder;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Members of the set, added throughout the run: each list names them all, and a history holds some thousand lists.
const MEMBERS: u32 = 200;
/// Objects that keep versions, and clients that share them.
const VERSIONED: u64 = 3;
const KEEPERS: u64 = 2;
/// The object of all residents.
const OF_RESIDENTS: &str = "residents";
/// Between two calls of a client: the load is that of the mix.
const PAUSE: Duration = Duration::from_millis(100);
/// Attempts at something that must succeed on a healed cluster.
const ATTEMPTS: usize = 40;
const BETWEEN_ATTEMPTS: Duration = Duration::from_millis(500);

/// Clients at work, until they are told to stop.
pub(crate) struct Company {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
    versions: Recorder,
}

impl Company {
    /// Sends them to work. `versions`: of a bucket that keeps them; `filled`: keys that were written and that nobody changes;
    /// `length`: of the run.
    pub(crate) fn start(
        recorder: &Recorder,
        versions: Recorder,
        filled: Vec<String>,
        length: Duration,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut clients = vec![
            tokio::spawn(add(recorder.another(), length / MEMBERS, stop.clone())),
            tokio::spawn(list(recorder.another(), stop.clone())),
            tokio::spawn(read(recorder.another(), filled, stop.clone())),
        ];
        for number in 0..KEEPERS {
            clients.push(tokio::spawn(keep(versions.another(), number, stop.clone())));
        }
        for resident in recorder.one_at_each_gateway() {
            let key = vec![OF_RESIDENTS.to_owned()];
            clients.push(tokio::spawn(read(resident.another(), key, stop.clone())));
            clients.push(tokio::spawn(write(resident, stop.clone())));
        }
        Self { stop, clients, versions }
    }

    /// Every key that they may write in the bucket of the mix.
    pub(crate) fn keys() -> impl Iterator<Item = String> {
        members().chain([OF_RESIDENTS.to_owned()])
    }

    /// Calls them back, and asks for every version a last time; what the history of the versions comes to.
    pub(crate) async fn stop(self, results: &Path) -> Result<Report> {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.await?;
        }
        let versions = &self.versions;
        for key in (0..VERSIONED).map(versioned) {
            let ids = insist(|| versions.versions(&key)).await.with_context(|| key.clone())?;
            for id in &ids {
                insist(|| versions.get_version(&key, id)).await.with_context(|| key.clone())?;
            }
        }
        let history = versions.history();
        std::fs::write(results.join("history-versions.jsonl"), history.to_lines())?;
        Ok(judge(&history))
    }
}

/// Every key that may be in the set.
fn members() -> impl Iterator<Item = String> {
    (0..MEMBERS).map(member)
}

/// Spread over the key space, as ranges are.
fn member(number: u32) -> String {
    let letter = u8::try_from(number % 26).unwrap_or_default();
    format!("{}set-{number:03}", char::from(b'a' + letter))
}

fn versioned(number: u64) -> String {
    format!("version-{number}")
}

/// Adds one member after another, each until that is acknowledged.
async fn add(recorder: Recorder, every: Duration, stop: Arc<AtomicBool>) {
    for key in members() {
        while !stop.load(Ordering::Relaxed) && recorder.put_small(&key).await != Outcome::Applied {
            tokio::time::sleep(PAUSE).await;
        }
        // in short naps: whoever calls it back does not wait long
        let next = Instant::now() + every;
        while !stop.load(Ordering::Relaxed) && Instant::now() < next {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

async fn list(recorder: Recorder, stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::Relaxed) {
        // what it came to is in the history
        let _recorded = recorder.list("").await;
        tokio::time::sleep(PAUSE).await;
    }
}

async fn read(recorder: Recorder, keys: Vec<String>, stop: Arc<AtomicBool>) {
    for key in keys.iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let _recorded = recorder.get(key).await;
        tokio::time::sleep(PAUSE).await;
    }
}

async fn write(recorder: Recorder, stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::Relaxed) {
        recorder.put_small(OF_RESIDENTS).await;
        tokio::time::sleep(PAUSE).await;
    }
}

/// More versions are removed than written, as long as there are many.
async fn keep(recorder: Recorder, number: u64, stop: Arc<AtomicBool>) {
    let dice = SeededRandom::new(number);
    let mut known: Vec<(String, String)> = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let key = versioned(dice.next_u64() % VERSIONED);
        let of_twenty = dice.next_u64() % 20;
        match (of_twenty, known.pop()) {
            (0..=2, _) => {
                recorder.put_small(&key).await;
            }
            (3, _) => {
                recorder.delete(&key).await;
            }
            (7..=10, Some((key, id))) => {
                let _recorded = recorder.get_version(&key, &id).await;
            }
            (11.., Some((key, id))) => {
                recorder.delete_version(&key, &id).await;
            }
            _ => {
                let listed = recorder.versions(&key).await.unwrap_or_default();
                known = listed.into_iter().map(|id| (key.clone(), id)).collect();
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks until it is answered: the cluster has healed.
async fn insist<T, A>(ask: impl Fn() -> A) -> Result<T>
where
    A: Future<Output = Result<T, Trouble>>,
{
    let mut attempts = 0;
    loop {
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(trouble) => {
                attempts += 1;
                ensure!(attempts < ATTEMPTS, "asking a healed cluster: {trouble}");
            }
        }
        tokio::time::sleep(BETWEEN_ATTEMPTS).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn members_have_keys_of_their_own_all_over_the_key_space() {
        let keys: BTreeSet<String> = members().collect();
        assert_eq!(keys.len(), usize::try_from(MEMBERS).unwrap());
        let letters: BTreeSet<Option<char>> = keys.iter().map(|key| key.chars().next()).collect();
        assert_eq!(letters.len(), 26);
    }
}
