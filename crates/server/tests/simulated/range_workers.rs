//! Range workers resume from their cursors, and leave idle ranges idle.

use crate::cluster::{Cluster, put, sleep_ms, until};
use ashlar_client::Client;
use ashlar_control::ops::bucket_profile::{self, AskProfile, ProfileWish};
use ashlar_meta::MetaNode;
use ashlar_types::cursor::CursorId;
use ashlar_types::lifecycle::{Due, Lifecycle, Rule};
use ashlar_types::*;
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const RANGE: RangeId = RangeId(1);
/// One page of a lifecycle scan and a half.
const OBJECTS: u32 = 1500;

struct Objects {
    client: Client,
    bucket: Bucket,
}

impl Objects {
    async fn create(cluster: &Cluster, count: u32, size: usize) -> Self {
        let (client, name) = (cluster.client().clone(), BucketName::parse("bucket").unwrap());
        client.await_versions(SCALE_VERSIONS).await.unwrap();
        let objects = Self { bucket: client.create_bucket(&name, "owner").await.unwrap(), client };
        for first in (0..count).step_by(50) {
            join_all((first..count).take(50).map(|number| objects.put(number, size))).await;
        }
        objects
    }

    fn key(&self, number: u32) -> KeyPoint {
        KeyPoint::new(self.bucket.row.bucket, format!("{number:04}"))
    }

    async fn put(&self, number: u32, size: usize) {
        let mut writer =
            self.client.writer(self.bucket.row.bucket, Some(size as u64)).await.unwrap();
        writer.write(vec![7; size].into()).await.unwrap();
        let (content, ticket) = writer.finish().await.unwrap();
        put(&self.client, &self.key(number), content, Some(ticket)).await.unwrap();
    }

    /// The objects on the first inventory page of the range that holds `number`.
    async fn near(&self, number: u32) -> Vec<HeldContent> {
        let page = self.client.inventory(&self.key(number), None, 1000).await.unwrap();
        let content = |entry| match entry {
            InventoryEntry::Plain { content, .. } => Some(content),
            _ => None,
        };
        page.entries.into_iter().filter_map(content).collect()
    }

    async fn expire(&self, expiration: Due, day_ms: u64) {
        let rule = Rule { enabled: true, expiration: Some(expiration), ..Rule::default() };
        let rules = Lifecycle { day_ms, minimum_size: None, rules: vec![rule] };
        let change = SettingChange::Put(BucketSetting::Lifecycle(rules));
        self.client.change_bucket_setting(&self.bucket, change).await.unwrap();
    }

    /// Expires everything, and kills the leader after the first page. Returns its index.
    async fn interrupt_expiry(&self, cluster: &mut Cluster) -> usize {
        self.expire(Due::Days(1), 86_400_000).await;
        kill_leader_at_cursor(cluster, CursorId::LIFECYCLE).await
    }
}

fn leader(cluster: &Cluster) -> Option<(usize, &MetaNode)> {
    let mut metas = cluster.nodes().filter_map(|node| node.meta()).map(|meta| &**meta).enumerate();
    metas.find(|(_, meta)| meta.leads(RANGE))
}

/// `None` without a leader.
async fn has_cursor(cluster: &Cluster, id: CursorId) -> Option<bool> {
    let answer = leader(cluster)?.1.peek(RANGE, RangeQuery::Cursor(id)).await.unwrap();
    Some(answer != RangeAnswer::Cursor(None))
}

async fn kill_leader_at_cursor(cluster: &mut Cluster, id: CursorId) -> usize {
    until_cursor(cluster, id).await;
    let index = leader(cluster).unwrap().0;
    cluster.machines[index].kill().await;
    index
}

async fn until_cursor(cluster: &Cluster, id: CursorId) {
    for _ in 0..60_000 {
        if has_cursor(cluster, id).await == Some(true) {
            return;
        }
        sleep_ms(1).await;
    }
    panic!("no cursor was saved");
}

async fn until_finished(cluster: &Cluster, id: CursorId) {
    until("the cursor is removed", async || has_cursor(cluster, id).await == Some(false)).await;
}

/// Writes a due object before the cursor, which only a scan from the start can find.
async fn assert_expiry_resumes(cluster: &Cluster, objects: &Objects) {
    objects.put(0, 1).await;
    assert!(objects.near(0).await.len() > 1, "the scan was interrupted");
    until_finished(cluster, CursorId::LIFECYCLE).await;
    let left = objects.near(0).await;
    assert_eq!(left.iter().map(|one| one.owner.at()).collect::<Vec<_>>(), [&objects.key(0)]);
    until("the earlier key expires", async || objects.near(0).await.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn lifecycle_resumes_after_a_failover() {
    let mut cluster = Cluster::start(1, None).await;
    let objects = Objects::create(&cluster, OBJECTS, 1).await;
    objects.interrupt_expiry(&mut cluster).await;
    assert_expiry_resumes(&cluster, &objects).await;
}

#[tokio::test(start_paused = true)]
async fn lifecycle_resumes_after_a_restart_of_all_voters_but_not_during_a_pause() {
    let mut cluster = Cluster::start(1, None).await;
    let objects = Objects::create(&cluster, OBJECTS, 1).await;
    let killed = objects.interrupt_expiry(&mut cluster).await;
    objects.client.pause_work(WorkKind::Lifecycle, None, false).await.unwrap();
    for index in (0..3).filter(|index| *index != killed) {
        cluster.machines[index].kill().await;
    }
    join_all(cluster.machines[..3].iter_mut().map(|machine| machine.boot())).await;
    sleep_ms(45_000).await;
    objects.client.resume_work(WorkKind::Lifecycle).await.unwrap();
    assert_expiry_resumes(&cluster, &objects).await;
}

#[tokio::test(start_paused = true)]
async fn a_pause_stops_lifecycle_after_the_current_page() {
    let cluster = Cluster::start(1, None).await;
    let objects = Objects::create(&cluster, OBJECTS + 1000, 1).await;
    objects.expire(Due::Days(1), 86_400_000).await;
    until_cursor(&cluster, CursorId::LIFECYCLE).await;
    objects.client.pause_work(WorkKind::Lifecycle, None, false).await.unwrap();
    sleep_ms(5000).await;
    assert!(objects.near(0).await.len() >= 500);
}

#[tokio::test(start_paused = true)]
async fn lifecycle_covers_both_sides_of_a_split_before_its_cursor() {
    let mut cluster = Cluster::start(1, None).await;
    let objects = Objects::create(&cluster, OBJECTS, 1).await;
    let killed = objects.interrupt_expiry(&mut cluster).await;
    cluster.machines[killed].boot().await;
    join_all([0, 600].map(|number| objects.put(number, 1))).await;
    objects.client.begin_split(&objects.key(500)).await.unwrap();
    until("the range splits", async || objects.client.ranges_now().await.unwrap().len() == 2).await;
    assert_eq!(has_cursor(&cluster, CursorId::LIFECYCLE).await, Some(true));
    until_finished(&cluster, CursorId::LIFECYCLE).await;
    assert!(objects.near(0).await.is_empty());
    until("the right side expires", async || objects.near(600).await.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_continues_re_encoding_before_the_next_cycle() {
    let counters = WorkerCounters::default();
    let _guard = metrics::set_default_local_recorder(&counters);
    let mut cluster = Cluster::start(1, None).await;
    let objects =
        Objects::create(&cluster, 6, usize::try_from(SMALL_EXTENT_BYTES_MAX).unwrap() + 1).await;
    let profile = Profile { data: 1, parity: 2 };
    let is_recoded =
        async || objects.near(0).await.iter().all(|one| one.extents[0].profile == profile);
    objects.client.pause_work(WorkKind::Recode, None, false).await.unwrap();
    let wish = Some(ProfileWish { profile: Some(profile), dry_run: false, accept: true });
    let asked = AskProfile { bucket: objects.bucket.name.clone(), wish };
    bucket_profile::ask(&objects.client, &asked).await.unwrap();
    until("the work is counted", async || counters.scanned_items() > 0).await;
    let killed = leader(&cluster).unwrap().0;
    cluster.machines[killed].kill().await;
    cluster.machines[killed].boot().await;
    // Every node has now made the walk that a new profile causes.
    sleep_ms(50_000).await;
    assert!(!is_recoded().await);
    objects.client.resume_work(WorkKind::Recode).await.unwrap();
    until("everything is re-encoded", is_recoded).await;
}

async fn cluster_with_short_cycles() -> Cluster {
    let mut cluster = Cluster::start(1, None).await;
    for machine in &mut cluster.machines[..3] {
        machine.stop().await;
        (machine.config.data.recode_cycle_seconds, machine.config.s3.lifecycle_day_seconds) =
            (4, 96);
        machine.boot().await;
    }
    cluster
}

#[tokio::test(start_paused = true)]
async fn lifecycle_runs_while_other_buckets_are_being_deleted() {
    let cluster = cluster_with_short_cycles().await;
    let objects = Objects::create(&cluster, 1, 1).await;
    let name = |number: u32| BucketName::parse(&format!("other-{number:03}")).unwrap();
    for number in 0..300 {
        objects.client.create_bucket(&name(number), "owner").await.unwrap();
    }
    objects.expire(Due::Days(1), 96_000).await;
    // Each round lists a bucket that is gone by the time it asks for the rules.
    for number in (150..300).rev() {
        objects.client.delete_bucket(&name(number)).await.unwrap();
        sleep_ms(100).await;
        if objects.near(0).await.is_empty() {
            return;
        }
    }
    panic!("the object did not expire");
}

#[tokio::test(start_paused = true)]
async fn paused_lifecycle_does_not_poll_a_due_range_and_scans_it_when_resumed() {
    let counters = WorkerCounters::default();
    let _guard = metrics::set_default_local_recorder(&counters);
    let cluster = cluster_with_short_cycles().await;
    let objects = Objects::create(&cluster, 1, 1).await;
    objects.client.pause_work(WorkKind::Lifecycle, None, false).await.unwrap();
    objects.expire(Due::Days(1), 96_000).await;
    // The sessions of the restarted nodes end first.
    sleep_ms(30_000).await;
    let before = counters.lifecycle_visits();
    assert!(before > 0);

    // Polling would visit the range in each of these ten rounds. An unrelated log entry also causes a visit.
    sleep_ms(40_000).await;
    let visits = counters.lifecycle_visits() - before;
    assert!(visits <= 2, "{visits} visits during the pause");
    assert_eq!(objects.near(0).await.len(), 1);

    // Neither the range nor the rules change, so only the end of the pause can cause the scan.
    objects.client.resume_work(WorkKind::Lifecycle).await.unwrap();
    sleep_ms(12_000).await;
    assert!(objects.near(0).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn ranges_without_work_get_no_log_entries() {
    let cluster = cluster_with_short_cycles().await;
    let objects = Objects::create(&cluster, OBJECTS, 1).await;
    objects.expire(Due::Date(u64::MAX), 96_000).await;
    let last_index = || {
        let groups = leader(&cluster).unwrap().1.status();
        groups.iter().find(|group| group.range == RANGE).unwrap().last
    };
    // The sessions of the restarted nodes end first.
    sleep_ms(30_000).await;
    let before = last_index();
    sleep_ms(15_000).await;
    assert_eq!(last_index(), before);
}

#[tokio::test(start_paused = true)]
async fn g1_writes_and_a_failover_cause_no_scan_until_something_is_due() {
    for count in [20, 200] {
        let counters = WorkerCounters::default();
        let _guard = metrics::set_default_local_recorder(&counters);
        let mut cluster = cluster_with_short_cycles().await;
        let objects = Objects::create(&cluster, count, 1).await;
        let mut rule = Rule { enabled: true, expiration: Some(Due::Days(1)), ..Rule::default() };
        rule.filter.larger_than = Some(10);
        let rules = Lifecycle { day_ms: 96_000, minimum_size: None, rules: vec![rule] };
        let change = SettingChange::Put(BucketSetting::Lifecycle(rules));
        objects.client.change_bucket_setting(&objects.bucket, change).await.unwrap();
        sleep_ms(20_000).await;
        let first_scans = counters.scanned_items();
        assert!(first_scans > u64::from(count));

        for number in 0..10 {
            objects.put(number, 2).await;
            sleep_ms(1000).await;
        }
        let index = leader(&cluster).unwrap().0;
        cluster.machines[index].kill().await;
        cluster.machines[index].boot().await;
        sleep_ms(15_000).await;
        assert_eq!(counters.scanned_items(), first_scans);

        objects.put(0, 11).await;
        until("it expires", async || objects.near(0).await.len() == count as usize - 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn g1_writes_that_leave_no_work_cause_one_scan_per_cycle() {
    let counters = WorkerCounters::default();
    let _guard = metrics::set_default_local_recorder(&counters);
    let cluster =
        Cluster::start_configured(1, None, |config| config.meta.inline_up_to_bytes = 512).await;
    let objects = Objects::create(&cluster, 100, 1).await;
    for _ in 0..5 {
        // The summary remembers the long content after it is overwritten.
        let content = Content { extents: Vec::new(), tail: vec![7_u8; 4000].into() };
        put(&objects.client, &objects.key(0), content, None).await.unwrap();
        objects.put(0, 1).await;
        sleep_ms(40_000).await;
    }
    assert!((1..=100).contains(&counters.scanned_items()), "{}", counters.scanned_items());
}

/// Sums counters over all nodes, which run on the test's thread.
#[derive(Default)]
struct WorkerCounters {
    scanned_items: Arc<AtomicU64>,
    lifecycle_visits: Arc<AtomicU64>,
}

impl WorkerCounters {
    fn scanned_items(&self) -> u64 {
        self.scanned_items.load(Ordering::Relaxed)
    }

    fn lifecycle_visits(&self) -> u64 {
        self.lifecycle_visits.load(Ordering::Relaxed)
    }
}

impl metrics::Recorder for WorkerCounters {
    fn describe_counter(
        &self,
        _: metrics::KeyName,
        _: Option<metrics::Unit>,
        _: metrics::SharedString,
    ) {
    }

    fn describe_gauge(
        &self,
        _: metrics::KeyName,
        _: Option<metrics::Unit>,
        _: metrics::SharedString,
    ) {
    }

    fn describe_histogram(
        &self,
        _: metrics::KeyName,
        _: Option<metrics::Unit>,
        _: metrics::SharedString,
    ) {
    }

    fn register_counter(&self, key: &metrics::Key, _: &metrics::Metadata<'_>) -> metrics::Counter {
        let is_lifecycle = key.labels().any(|label| label.value() == "lifecycle");
        match key.name() {
            "ashlar_scanned_items_total" => metrics::Counter::from_arc(self.scanned_items.clone()),
            "ashlar_worker_range_visits_total" if is_lifecycle => {
                metrics::Counter::from_arc(self.lifecycle_visits.clone())
            }
            _ => metrics::Counter::noop(),
        }
    }

    fn register_gauge(&self, _: &metrics::Key, _: &metrics::Metadata<'_>) -> metrics::Gauge {
        metrics::Gauge::noop()
    }

    fn register_histogram(
        &self,
        _: &metrics::Key,
        _: &metrics::Metadata<'_>,
    ) -> metrics::Histogram {
        metrics::Histogram::noop()
    }
}
