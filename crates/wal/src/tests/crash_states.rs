//! Enumerates the crash states of short scripts. At each step, unsynced sectors, lengths and names
//! are kept or dropped in every combination, or in a sample if there are many. Each distinct image
//! must recover to a prefix of the submissions that includes all acknowledged ones, report no
//! corruption, and accept writes (R5, R6, R7).
//!
//! One test plays every script of up to four operations. The others are longer scenarios with a
//! real writer thread. Each requires a minimum of distinct images, together more than 100,000
//! (`docs/guarantees.md`).

use super::crash::{Model, Models, all_seen};
use super::*;
use crate::GroupHealth;
use crate::record::Note;
use ashlar_host::{CutStyle, LocalTasks, Moment, sets_of_pieces};
use std::collections::{BTreeMap, HashMap};

/// Two or three batches of the stories fill a file.
const FILE_BYTES: u64 = 16 << 10;
/// Two batches of the shortest scripts do.
const SHORT_FILE_BYTES: u64 = 6 << 10;
/// Images of this many end in a second cut, and are opened again.
const REOPENED: usize = 16;

/// The observable state of a log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Said {
    models: Models,
    notes: BTreeMap<u64, Note>,
}

/// Whether a submit is durable, and since which moment.
type Answer = mpsc::Receiver<(Result<(), WalError>, usize)>;

/// A script that runs.
struct Script {
    disk: SimDisk,
    wal: Wal,
    /// What the log says after none, one, two … submits.
    said: Vec<Arc<Said>>,
    /// For each submission, the step at which it began.
    begun: Vec<usize>,
    /// For each submission, the step at which it was acknowledged.
    acknowledged: Vec<usize>,
    answers: Vec<Answer>,
    count: u64,
}

fn open_on(disk: &SimDisk) -> Wal {
    Wal::open_with(&host(disk), config(FILE_BYTES), SMALL).expect("the log opens after a cut")
}

/// A log whose workers run on this thread, whenever it waits.
fn open_here(disk: &SimDisk, file_bytes: u64) -> Wal {
    let host = Host { tasks: Arc::new(LocalTasks), ..host(disk) };
    Wal::open_with(&host, config(file_bytes), SMALL).expect("the log opens after a cut")
}

impl Script {
    fn new() -> Self {
        let disk = SimDisk::new();
        disk.keep_moments();
        let wal = open_on(&disk);
        Self::with(disk, wal)
    }

    fn with(disk: SimDisk, wal: Wal) -> Self {
        let models = (0..3).map(|group| (group, Model::default())).collect();
        let said = vec![Arc::new(Said { models, notes: BTreeMap::new() })];
        let (begun, acknowledged, answers) = (Vec::new(), Vec::new(), Vec::new());
        Self { disk, wal, said, begun, acknowledged, answers, count: 0 }
    }

    /// What the log says after all that was submitted.
    fn last_said(&self) -> &Said {
        self.said.last().expect("there is a first")
    }

    /// Adds an allowed state, and returns the callback that reports its durability.
    fn begin(&mut self, said: Said) -> impl FnOnce(Result<(), WalError>) + Send + use<> {
        self.said.push(Arc::new(said));
        self.begun.push(self.disk.steps());
        let (sender, answer) = mpsc::sync_channel(1);
        self.answers.push(answer);
        let disk = self.disk.clone();
        move |result| drop(sender.send((result, disk.steps())))
    }

    /// Submits, and does not wait.
    fn submit(&mut self, group: u64, records: Vec<Record>) {
        self.submit_and(group, records, || ());
    }

    /// Puts all submissions of `work` into one batch, by blocking the writer in the callback of a
    /// preceding vote.
    fn together(&mut self, work: impl FnOnce(&mut Self)) {
        self.settle();
        let (release, released) = mpsc::sync_channel::<()>(0);
        let (holding, is_held) = mpsc::sync_channel::<()>(0);
        let vote = Record::Vote(self.tag());
        self.submit_and(0, vec![vote], move || {
            holding.send(()).expect("the script waits for it");
            released.recv().expect("the script goes on");
        });
        is_held.recv().expect("the vote is durable");
        self.settle();
        work(self);
        release.send(()).expect("the writer waits");
        self.settle();
    }

    fn submit_and(
        &mut self,
        group: u64,
        records: Vec<Record>,
        then: impl FnOnce() + Send + 'static,
    ) {
        let mut said = self.last_said().clone();
        let model = said.models.get_mut(&group).expect("a script has three groups");
        records.iter().for_each(|record| model.apply(record));
        let tell = self.begin(said);
        let done = move |result| {
            tell(result);
            then();
        };
        self.wal.submit_all(RangeId(group), records, Box::new(done)).expect("it is taken in");
    }

    fn append(&mut self, group: u64, sizes: &[usize]) {
        self.count += 1;
        let (next, term) = (self.next_index(group), self.count);
        let entries = (next..).zip(sizes).map(|(index, &size)| entry(index, term, size)).collect();
        self.submit(group, vec![Record::Append(entries)]);
    }

    fn next_index(&self, group: u64) -> u64 {
        self.last_said().models[&group].next_index()
    }

    fn vote(&mut self, group: u64) {
        let record = Record::Vote(self.tag());
        self.submit(group, vec![record]);
    }

    fn tag(&mut self) -> Bytes {
        self.count += 1;
        Bytes::from(format!("{:08}", self.count))
    }

    fn purge_but(&mut self, group: u64, kept: u64) {
        let upto = self.next_index(group).saturating_sub(1 + kept);
        let record = Record::Purge { upto, id: self.tag() };
        self.submit(group, vec![record]);
    }

    fn note(&mut self, key: u64, byte: u8) {
        self.settle();
        futures_block(self.note_down(key, byte));
        self.settle();
    }

    async fn note_down(&mut self, key: u64, byte: u8) {
        let mut said = self.last_said().clone();
        said.notes.insert(key, [byte; 16]);
        let tell = self.begin(said);
        tell(self.wal.note_durable(key, [byte; 16]).await);
    }

    /// Waits until all is acknowledged.
    fn settle(&mut self) {
        for answer in self.answers.drain(..) {
            let (result, since) = answer.recv().expect("it is answered");
            result.expect("it is durable");
            self.acknowledged.push(since);
        }
    }

    fn reopen(&mut self, cut: Option<CutStyle>) {
        self.settle();
        match cut {
            Some(style) => self.disk.cut(style),
            None => close(&self.wal),
        }
        self.wal = open_on(&self.disk);
    }

    /// Ends the script, and checks about `images_a_moment` crash images for each step.
    fn judge(mut self, name: &str, images_a_moment: usize) -> Tally {
        self.settle();
        close(&self.wal);
        let mut tally = Tally::new(name, FILE_BYTES);
        futures_block(self.judge_moments(&mut tally, images_a_moment));
        tally
    }

    async fn judge_moments(&self, tally: &mut Tally, images_a_moment: usize) {
        let dice = SeededRandom::new(5);
        for (number, moment) in self.disk.take_moments().iter().enumerate() {
            let allowed = self.allowed(number);
            for set in sets_of_pieces(moment.pieces(), images_a_moment, &dice) {
                tally.judge(&moment.cut(|piece| set[piece]), allowed, number).await;
            }
        }
    }

    /// What the log may say after a cut at this moment.
    fn allowed(&self, moment: usize) -> &[Arc<Said>] {
        let until_then = |moments: &[usize]| moments.partition_point(|since| *since <= moment);
        &self.said[until_then(&self.acknowledged)..=until_then(&self.begun)]
    }
}

/// The images that were looked at.
struct Tally {
    name: String,
    file_bytes: u64,
    tried: usize,
    seen: HashMap<u64, Arc<Said>>,
}

impl Tally {
    fn new(name: &str, file_bytes: u64) -> Self {
        Self { name: name.to_owned(), file_bytes, tried: 0, seen: HashMap::new() }
    }

    /// Recovers a new image, and checks that its state is allowed.
    async fn judge(&mut self, image: &SimDisk, allowed: &[Arc<Said>], moment: usize) {
        self.tried += 1;
        let fingerprint = image.fingerprint();
        let said = match self.seen.get(&fingerprint) {
            Some(said) => Arc::clone(said),
            None => {
                let is_opened_again = self.seen.len().is_multiple_of(REOPENED);
                Arc::new(look_at(image, self.file_bytes, is_opened_again).await)
            }
        };
        let found = allowed.iter().find(|allowed| **allowed == said);
        let Some(found) = found else {
            let when = format!("{} at moment {moment}, image {fingerprint:016x}", self.name);
            panic!("{when}: {said:?}\nis none of\n{allowed:?}");
        };
        // Shares the script's copy, because the recovered one would duplicate all payloads.
        self.seen.insert(fingerprint, Arc::clone(found));
    }

    fn is_at_least(&self, floor: usize) {
        let Self { name, tried, seen, .. } = self;
        println!("{name}: {} distinct images of {tried}", seen.len());
        assert!(seen.len() >= floor, "{name}: {} distinct images", seen.len());
    }
}

/// Returns an image's recovered state, and checks that the log accepts writes.
async fn look_at(image: &SimDisk, file_bytes: u64, is_opened_again: bool) -> Said {
    let wal = open_here(image, file_bytes);
    let said = says(&wal);
    let goes_on = async |record| {
        wal.submit_durable(RangeId(2), record).await.expect("the log goes on");
    };
    if said.models[&2].dropped {
        goes_on(Record::Created { first: Bytes::new() }).await;
    }
    let probe = Bytes::from_static(b"probe");
    goes_on(Record::Vote(probe.clone())).await;
    if !is_opened_again {
        wal.close().await;
        return said;
    }
    let expected = says(&wal);
    image.cut(CutStyle::DropAll);
    wal.close().await;
    let wal = open_here(image, file_bytes);
    assert_eq!(says(&wal), expected, "what it has shown, it shows again");
    assert_eq!(state(&wal, 2).vote, Some(probe));
    wal.close().await;
    said
}

fn says(wal: &Wal) -> Said {
    for group in wal.groups() {
        assert_ne!(wal.state(group).health, GroupHealth::Corrupt, "{group}");
    }
    Said { models: all_seen(wal), notes: wal.notes() }
}

/// What a script of the shortest may do next. Most of it is some sectors long, so that it can be torn.
#[derive(Debug, Clone, Copy)]
enum Operation {
    Append,
    /// A group votes, and then takes entries.
    Elect,
    /// A leader has other entries than the last one.
    Replace,
    /// A snapshot covers all but the last entry.
    Purge,
    /// A group is dropped, and begins with a snapshot of another one.
    BeginAnew,
    Note,
    Restart,
    /// The power is cut while entries are written, and half of them stay.
    Cut,
}

const OPERATIONS: [Operation; 8] = [
    Operation::Append,
    Operation::Elect,
    Operation::Replace,
    Operation::Purge,
    Operation::BeginAnew,
    Operation::Note,
    Operation::Restart,
    Operation::Cut,
];

/// Every script of one up to so many operations.
fn scripts(length_max: u32) -> Vec<Vec<Operation>> {
    let mut scripts: Vec<Vec<Operation>> = Vec::new();
    let mut longest = vec![Vec::new()];
    for _ in 0..length_max {
        let longer =
            |script: &Vec<Operation>| OPERATIONS.map(|next| [&script[..], &[next]].concat());
        longest = longest.iter().flat_map(longer).collect();
        scripts.extend(longest.iter().cloned());
    }
    scripts
}

impl Script {
    /// Plays a script, and keeps the moments of its last operation: those before are another script's.
    async fn play(operations: &[Operation]) -> Self {
        let disk = SimDisk::new();
        let wal = open_here(&disk, SHORT_FILE_BYTES);
        let mut script = Self::with(disk, wal);
        let (last, before) = operations.split_last().expect("a script has an operation");
        for operation in before {
            script.perform(*operation).await;
        }
        script.said.drain(..script.said.len() - 1);
        (script.begun, script.acknowledged) = (Vec::new(), Vec::new());
        script.disk.keep_moments();
        script.perform(*last).await;
        script
    }

    async fn perform(&mut self, operation: Operation) {
        match operation {
            Operation::Append => self.append(0, &[500, 900, 400]),
            Operation::Elect => {
                self.vote(1);
                self.append(1, &[1_800]);
            }
            Operation::Replace => {
                let after = self.next_index(0).checked_sub(2);
                self.submit(0, vec![Record::Truncate { after }]);
                self.append(0, &[1_000, 800]);
            }
            Operation::Purge => {
                self.purge_but(0, 1);
                self.append(2, &[1_500]);
            }
            Operation::BeginAnew => {
                let first = self.tag();
                self.submit(1, vec![Record::Dropped, Record::Created { first }]);
                let installing = Record::Installing(self.tag());
                let purge = Record::Purge { upto: 7, id: self.tag() };
                self.submit(1, vec![installing, purge]);
                self.append(1, &[700, 700]);
            }
            Operation::Note => {
                self.count += 1;
                let byte = u8::try_from(self.count).expect("it is short");
                self.note_down(1, byte).await;
            }
            Operation::Restart => {
                self.wal.close().await;
                self.wal = open_here(&self.disk, SHORT_FILE_BYTES);
            }
            Operation::Cut => return self.cut_an_append().await,
        }
        // what was submitted lies in one batch, for the writer runs only now; and then a spare is made
        tokio::task::yield_now().await;
        self.settle();
    }

    async fn cut_an_append(&mut self) {
        self.disk.cut_after(1, CutStyle::Torn { seed: self.count });
        self.append(0, &[1_200, 600]);
        tokio::task::yield_now().await;
        let answer = self.answers.pop().expect("it was submitted");
        assert!(answer.recv().expect("it is answered").0.is_err(), "the power was cut");
        self.wal = open_here(&self.disk, SHORT_FILE_BYTES);
        // all of it or nothing: that is where the script goes on
        let said = Arc::new(says(&self.wal));
        assert!(self.said[self.said.len() - 2..].contains(&said), "{said:?}");
        self.said.push(said);
    }
}

/// Every prefix of a script is a script too, so only the last operation needs power losses.
#[test]
fn a_cut_in_every_script_of_up_to_four_operations() {
    let mut tally = Tally::new("every short script", SHORT_FILE_BYTES);
    futures_block(async {
        for operations in scripts(4) {
            Script::play(&operations).await.judge_moments(&mut tally, 256).await;
        }
    });
    tally.is_at_least(70_000);
}

#[test]
fn a_cut_while_groups_vote_append_and_truncate() {
    let mut script = Script::new();
    script.together(|script| {
        script.append(0, &[10, 700]);
        script.append(1, &[1_400, 1_400, 900]);
        script.vote(1);
    });
    script.together(|script| {
        script.submit(0, vec![Record::Truncate { after: Some(1) }]);
        script.append(0, &[300, 600, 1_000]);
        let committed = Record::Committed(script.tag());
        script.submit(1, vec![committed]);
        script.append(1, &[900; 4]);
    });
    script.vote(0);
    script.append(0, &[1_500, 20]);
    script.settle();
    script.together(|script| {
        script.submit(1, vec![Record::Truncate { after: None }]);
        script.append(1, &[50; 3]);
        script.append(2, &[1_200; 4]);
    });
    script.judge("votes and appends", 4_096).is_at_least(8_000);
}

#[test]
fn a_cut_while_files_are_changed_moved_out_of_and_used_again() {
    let mut script = Script::new();
    // cold: these are moved out of file after file
    script.append(1, &[700, 100]);
    script.note(3, 1);
    for round in 0..5 {
        script.together(|script| {
            script.append(0, &[1_400; 4]);
            script.vote(0);
        });
        script.append(0, &[700, 2_500, 10]);
        script.settle();
        script.together(|script| {
            script.purge_but(0, round % 3);
            script.append(2, &[400]);
            script.purge_but(2, 1);
        });
    }
    script.judge("files", 3_500).is_at_least(15_000);
}

#[test]
fn a_cut_while_indexes_are_written_used_and_removed() {
    let mut tally = Tally::new("indexes", SHORT_FILE_BYTES);
    futures_block(async {
        let mut script = Script::play(&[Operation::Append]).await;
        for _ in 0..3 {
            // Enough entries for an index of two sectors.
            script.append(0, &[1; 70]);
            for operation in OPERATIONS.into_iter().filter(|next| !matches!(next, Operation::Cut)) {
                script.perform(operation).await;
                let committed = Record::Committed(script.tag());
                script.submit(0, vec![committed]);
                script.perform(Operation::Note).await;
                while script.wal.maintain().is_some() {}
            }
        }
        script.judge_moments(&mut tally, 32).await;
    });
    tally.is_at_least(500);
}

#[test]
fn a_cut_while_groups_come_and_go() {
    let mut script = Script::new();
    let created = |script: &mut Script| Record::Created { first: script.tag() };
    script.together(|script| {
        let first = created(script);
        script.submit(0, vec![first]);
        script.append(0, &[600, 600, 1_500]);
    });
    script.note(1, 1);
    script.together(|script| {
        script.append(1, &[900, 1_200]);
        script.submit(0, vec![Record::Dropped]);
        script.append(1, &[2_000, 1_000]);
        let again = created(script);
        script.submit(0, vec![again]);
        script.append(0, &[100]);
    });
    script.note(1, 2);
    script.together(|script| {
        let installing = Record::Installing(script.tag());
        script.submit(1, vec![installing, Record::Truncate { after: None }]);
        script.append(2, &[1_300, 800, 1_500, 1_500]);
        script.vote(1);
    });
    script.together(|script| {
        script.submit(1, vec![Record::Installed]);
        script.append(1, &[1_000; 3]);
        script.submit(2, vec![Record::Dropped]);
        script.append(0, &[1_100, 1_100]);
    });
    script.note(1, 3);
    script.judge("groups", 4_096).is_at_least(7_000);
}

#[test]
fn a_cut_while_a_log_is_opened_again() {
    let mut script = Script::new();
    script.append(0, &[900, 900]);
    script.vote(1);
    script.reopen(None);
    script.append(0, &[1_500, 1_500, 10]);
    script.together(|script| {
        script.append(1, &[800, 1_200]);
        script.append(0, &[1_000, 1_000, 900]);
    });
    script.reopen(Some(CutStyle::DropAll));
    script.append(1, &[600, 1_000, 1_000]);
    script.purge_but(0, 1);
    script.reopen(Some(CutStyle::KeepAll));
    script.together(|script| {
        script.append(0, &[10, 2_000, 500]);
        script.vote(0);
        script.append(1, &[700, 1_900]);
    });
    script.reopen(None);
    script.append(2, &[1_300, 1_000, 1_400, 1_400]);
    script.judge("reopened", 4_096).is_at_least(9_000);
}

/// Truncates each write of a script after each of its bytes.
#[test]
fn a_cut_behind_every_byte_of_every_batch() {
    let mut script = Script::new();
    script.vote(0);
    script.append(0, &[200, 90]);
    script.settle();
    script.note(1, 7);
    script.submit(0, vec![Record::Truncate { after: Some(1) }]);
    script.append(1, &[400]);
    script.settle();
    script.submit(1, vec![Record::Dropped]);
    let again = Record::Created { first: script.tag() };
    script.submit(1, vec![again]);
    script.purge_but(0, 0);
    script.reopen(None);
    script.append(0, &[300]);
    script.settle();
    close(&script.wal);
    let moments = script.disk.take_moments();
    let mut tally = Tally::new("every byte", FILE_BYTES);
    futures_block(async {
        for (number, moment) in moments.iter().enumerate() {
            for count in counts_of(moment) {
                let image = moment.cut_in_last_write(count);
                tally.judge(&image, script.allowed(number), number).await;
            }
        }
    });
    tally.is_at_least(1_200);
}

/// The lengths to which the last write is worth cutting: a zero that is kept or not is the same.
fn counts_of(moment: &Moment) -> Vec<usize> {
    let Some(bytes) = moment.last_write() else { return Vec::new() };
    (0..=bytes.len()).filter(|&at| at == 0 || bytes[at - 1] != 0).collect()
}
