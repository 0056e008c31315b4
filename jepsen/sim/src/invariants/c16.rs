//! C16: paired sites end with one primary, the same configuration and all acknowledged objects, whichever is promoted when.
//!
//! Both sites write objects and try to change users, buckets and tags, while each is promoted at random times.

mod admin;
mod attributes;
mod order;
mod role;

use super::c13::ask;
use super::c14::{call, eventually};
use super::c15::state::{Side, Versions};
use super::c15::writer::{self, Writes};
use super::c15::{converged, setup};
use crate::machines::root_key;
use crate::options::{Dice, Options, Part, Work};
use crate::record::Recorder;
use crate::second_site::SecondSite;
use crate::world::World;
use admin::Done;
use anyhow::{Context as _, Result};
use ashlar_api::Empty;
use ashlar_api::iam::{InAccount, LIST_USERS, Secret};
use ashlar_api::sites::{
    Force, MERGE, MergeBucket, PAIR, PROMOTE, Pair, Role, STATUS, SiteStatus, UNPAIR,
};
use ashlar_types::{SettingKind, Versioning};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use tokio::task::JoinHandle;

const ID: &str = "C16";
const SHARED: &str = "shared";

/// The pair of a run.
pub(crate) struct Failovers {
    second: SecondSite,
    sites: [World; 2],
    /// Returns the terms that began with a handover, and the changes that it made meanwhile.
    promoter: JoinHandle<(BTreeSet<u64>, Done)>,
    writers: Vec<JoinHandle<Writes>>,
    editors: Vec<JoinHandle<Vec<attributes::Request>>>,
    admins: Vec<JoinHandle<Done>>,
    watchers: Vec<JoinHandle<()>>,
}

/// The users, and the versioning and tags of each bucket.
type Configuration = (BTreeSet<String>, BTreeMap<String, (Versioning, String)>);

impl Failovers {
    /// Starts and pairs the second site, and starts its faults and the clients.
    pub(crate) async fn start(
        first: &World,
        recorder: &Recorder,
        options: &Options,
    ) -> Result<Self> {
        let number = options.work.contains(&Work::Replicate).into();
        let mut second = SecondSite::start(first, number, options).await?;
        let sites = [first.clone(), second.world.clone()];
        setup::create(first, SHARED, true).await?;
        setup::create(first, order::BUCKET, false).await?;
        setup::create_with_lock(&Side::new(first, attributes::BUCKET)).await?;
        pair(&sites).await.context("cannot pair the sites")?;
        let has_buckets = || async { status(first).await.filter(|it| it.is_in_sync) };
        eventually(has_buckets).await.context("the new secondary does not get in sync")?;
        second.start_faults(first);
        let (mut writers, mut admins, mut watchers) = (Vec::new(), Vec::new(), Vec::new());
        let mut editors = Vec::new();
        for (number, site) in (0..).zip(&sites) {
            let dice = |salt: u64| Dice::new(options.seed ^ (number + salt) << 40);
            writers.push(tokio::spawn(writer::write(
                Side::new(site, SHARED),
                number,
                options.clone(),
            )));
            editors.push(tokio::spawn(attributes::write(site.clone(), number, dice(7))));
            admins.push(tokio::spawn(admin::run(site.clone(), dice(1), recorder.clone())));
            watchers.push(tokio::spawn(order::write(site.clone(), dice(3))));
            watchers.push(tokio::spawn(order::watch(site.clone(), recorder.clone())));
        }
        let promoter = tokio::spawn(promote(
            sites.clone(),
            Dice::new(options.seed ^ 5 << 40),
            recorder.clone(),
        ));
        Ok(Self { second, sites, promoter, writers, editors, admins, watchers })
    }

    /// Makes the first site the primary, so that it accepts configuration changes and applies lifecycle rules.
    pub(crate) async fn fail_back(&mut self, recorder: &Recorder) -> Result<()> {
        self.second.heal(&self.sites[0]).await?;
        let (handovers, done) = (&mut self.promoter).await?;
        let (handovers, [first, second]) = (Mutex::new(handovers), &self.sites);
        let attempt = || async {
            // Without contact, the promotion would not be a handover.
            let both = [status(first).await?, status(second).await?];
            if both[0].role == Role::Primary {
                return (both[1].role == Role::Secondary && both[0].term == both[1].term)
                    .then_some(());
            }
            let promotion =
                call(first, |api| async move { api.call(&PROMOTE, &forced(false)).await }).await?;
            if !promotion.was_primary && promotion.handover_error.is_none() {
                handovers.lock().insert(promotion.term);
            }
            None
        };
        if eventually(attempt).await.is_none() {
            recorder.find(ID, "the first site cannot become the primary again".to_owned());
        }
        self.promoter = tokio::spawn(std::future::ready((handovers.into_inner(), done)));
        Ok(())
    }

    /// Compares the sites after the faults are over, and unpairs them.
    pub(crate) async fn check(mut self, recorder: &Recorder) -> Result<()> {
        self.second.heal(&self.sites[0]).await?;
        let (handovers, racing) = self.promoter.await?;
        let writes = futures::future::try_join_all(self.writers).await?;
        let mut done = futures::future::try_join_all(self.admins).await?;
        done.push(racing);
        let edits = futures::future::try_join_all(self.editors).await?;
        let edits = Vec::from_iter(edits.into_iter().flatten());
        futures::future::try_join_all(self.watchers).await?;
        let sites = &self.sites;
        match eventually(|| settle(sites)).await {
            Some(term) => {
                recorder.note(&format!(
                    "term {term}, of which {} began with a handover",
                    handovers.len()
                ));
                if let Err(problem) = attributes::check(sites, &edits).await {
                    recorder.find(ID, problem);
                }
                let is_kept =
                    |written: u64| (written + 1..=term).all(|term| handovers.contains(&term));
                if let Err(problem) = compare(sites, &writes, &done, is_kept, recorder).await {
                    recorder.find(ID, problem);
                }
            }
            None => {
                let both = [status(&sites[0]).await, status(&sites[1]).await];
                recorder.find(ID, format!("the sites do not get in sync: {both:?}"));
            }
        }
        for site in sites {
            if eventually(|| unpair(site)).await.is_none() {
                recorder.find(ID, "the pairing does not end".to_owned());
            }
        }
        self.second.stop(recorder).await
    }
}

async fn pair(sites: &[World; 2]) -> Option<SiteStatus> {
    let (mut request, key) = (Pair::default(), root_key());
    [request.own_url, request.url] = sites.each_ref().map(setup::endpoint);
    (request.access_key, request.secret_key) = (key.access_key, Some(Secret(key.secret_key)));
    request.allow_http = true;
    let attempt = || {
        let request = request.clone();
        call(&sites[0], |api| async move { api.call(&PAIR, &request).await })
    };
    eventually(attempt).await
}

async fn status(site: &World) -> Option<SiteStatus> {
    call(site, |api| async move { api.call(&STATUS, &Empty {}).await }).await
}

fn forced(force: bool) -> Force {
    let mut request = Force::default();
    request.force = force;
    request
}

async fn promote(sites: [World; 2], dice: Dice, recorder: Recorder) -> (BTreeSet<u64>, Done) {
    let (mut handovers, mut done, mut next) = (BTreeSet::new(), Done::default(), 1);
    loop {
        tokio::time::sleep(dice.millis(500, 5_000)).await;
        if sites[0].is_safety_over() {
            return (handovers, done);
        }
        let request = forced(dice.percent(30));
        let promoting =
            call(&sites[next], |api| async move { Ok(api.call(&PROMOTE, &request).await) });
        let (result, ()) =
            futures::future::join(promoting, done.burst(&sites[1 - next], &dice, &recorder)).await;
        recorder.note(&format!("promotion of site {next}: {result:?}"));
        let Some(Ok(promotion)) = result else { continue };
        recorder.took_effect(Part::Work(Work::Failover), (!promotion.was_primary).into());
        if !promotion.was_primary && promotion.handover_error.is_none() {
            handovers.insert(promotion.term);
        }
        next = if dice.percent(80) { 1 - next } else { next };
    }
}

/// Does what an operator would, and returns the term once both sites report that they are in sync.
async fn settle(sites: &[World; 2]) -> Option<u64> {
    let both = [status(&sites[0]).await?, status(&sites[1]).await?];
    let secondary = both.iter().position(|it| it.role == Role::Secondary)?;
    if both[1 - secondary].role == Role::Secondary {
        call(&sites[0], |api| async move { api.call(&PROMOTE, &forced(false)).await }).await;
    } else if both[1 - secondary].outgoing.events == 0 {
        for conflict in &both[secondary].conflicts {
            let mut request = MergeBucket::default();
            request.bucket.clone_from(&conflict.bucket);
            call(&sites[secondary], |api| async move { api.call(&MERGE, &request).await }).await;
        }
    }
    both.iter().all(|it| it.is_in_sync).then_some(both[0].term)
}

async fn compare(
    sites: &[World; 2],
    writes: &[Writes],
    done: &[Done],
    is_kept: impl Fn(u64) -> bool,
    recorder: &Recorder,
) -> Result<(), String> {
    let [own, other] = [
        eventually(|| configuration(&sites[0])).await,
        eventually(|| configuration(&sites[1])).await,
    ];
    if own != other {
        return Err(format!("the sites are in sync, but have {own:?} and {other:?}"));
    }
    let (users, buckets) = own.ok_or("the configuration cannot be read")?;
    let mut contents = BTreeMap::<String, Versions>::new();
    for name in buckets.into_keys() {
        let sides = sites.each_ref().map(|site| Side::new(site, &name));
        let versions = converged(&name, &sides, Side::versions, recorder).await;
        contents.insert(name, versions.ok_or("a bucket differs")?);
    }
    let shared = contents.get(SHARED).ok_or("the shared bucket is lost")?;
    let problems = done.iter().filter_map(|done| done.problem(&users, &contents, &is_kept));
    writer::problem(writes, shared).into_iter().chain(problems).next().map_or(Ok(()), Err)
}

async fn configuration(site: &World) -> Option<Configuration> {
    let users =
        call(site, |api| async move { api.call(&LIST_USERS, &InAccount { account: None }).await })
            .await?;
    let reading = ask(site, 0, |client| async move {
        let mut buckets = BTreeMap::new();
        for bucket in client.buckets().await? {
            let tags = client.bucket_setting(&bucket, SettingKind::Tags).await?;
            buckets.insert(bucket.name.to_string(), (bucket.row.versioning, format!("{tags:?}")));
        }
        Ok(buckets)
    });
    Some((users.users.into_iter().map(|user| user.name).collect(), reading.await?.ok()?))
}

/// Succeeds once the site has unlinked its buckets and removed its state.
async fn unpair(site: &World) -> Option<()> {
    call(site, |api| async move { api.call(&UNPAIR, &forced(true)).await }).await;
    ask(site, 0, |client| async move { client.site().await }).await?.ok()?.is_none().then_some(())
}
