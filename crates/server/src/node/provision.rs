//! Applies the set-ups of a starting node, and keeps the node unready meanwhile.
//!
//! A new cluster stays unready until its set-up is complete, because applications wait for that. A set-up must not take
//! stored objects offline, however, nor stall a rolling upgrade. In those cases the node serves, and reports what is
//! missing until someone has applied it.

use super::parts::Parts;
use crate::api::provision::{self, CONDITION, Progress, SetUp, Stopped};
use crate::api::services::Services;
use crate::identity::RootKey;
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_control::worker::runner::Runner;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a temporary failure may delay a node that must not stay unready.
const DELAY_MAX: Duration = Duration::from_secs(20);
const READINESS_POLL: Duration = Duration::from_millis(20);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

struct Job {
    set_up: SetUp,
    kind: Kind,
    progress: Progress,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// From a file or `MINIO_DEFAULT_BUCKETS`. The other kinds are dropped with a warning if they are invalid.
    Declared,
    Target,
    Directory,
}

/// Sets the condition. It must precede the opening of the ports, and [`Pending::start`] must follow it.
pub(super) fn prepare(parts: &Parts, declared: Vec<SetUp>) -> Pending {
    let Services { host, config, readiness, auth, is_setting_up, .. } = &*parts.services;
    let has_minio_root = parts.setup.enrolled.new_root_key
        && RootKey::variables()[0].starts_with("MINIO_")
        && matches!(RootKey::from_env(), Ok(Some(_)));
    let directories = has_minio_root.then(|| provision::directory_buckets(host, config));
    let mut jobs = Vec::new();
    for (kind, set_ups) in [
        (Kind::Target, provision::notification_targets(host)),
        (Kind::Declared, declared),
        (Kind::Directory, directories.unwrap_or_default()),
    ] {
        let job = |set_up| Job { set_up, kind, progress: Progress::new(&parts.services) };
        jobs.extend(set_ups.into_iter().map(job));
    }
    let pending = Pending { services: parts.services.clone(), call: parts.api.own_call(), jobs };
    if !pending.jobs.is_empty() {
        readiness.set(CONDITION, false, "waiting for the cluster");
        is_setting_up.store(pending.has(Kind::Declared), Ordering::Release);
        auth.set_adding_targets(pending.has(Kind::Target));
    }
    pending
}

/// The set-ups that have not been applied.
pub(super) struct Pending {
    services: Arc<Services>,
    call: Call,
    jobs: Vec<Job>,
}

impl Pending {
    pub(super) fn start(self, runner: &mut Runner) {
        if !self.jobs.is_empty() {
            runner.spawn("apply the set-up", self.run());
        }
    }

    async fn run(mut self) {
        let delay = if self.await_cluster().await { DELAY_MAX } else { Duration::ZERO };
        let Services { host, readiness, .. } = &*self.services.clone();
        readiness.set(CONDITION, false, "applying");
        let (deadline, mut pause) = (host.clock.now() + delay, FIRST_PAUSE);
        let (mut is_released, mut last) = (false, String::new());
        while let Some(stopped) = Box::pin(self.round()).await {
            let is_paused = matches!(stopped, Stopped::Paused);
            let error = match stopped {
                Stopped::Failed(error, _) => error,
                other => other.into(),
            };
            let reason = error.message.replace('\n', "; ");
            // A single refusal may be the result of a race with another node.
            let (is_repeated, is_late) = (reason == last, host.clock.now() >= deadline);
            if !is_repeated {
                tracing::warn!("cannot apply the set-up yet: {reason}");
            }
            if !is_released && (is_paused || self.may_serve(&error, is_repeated, is_late).await) {
                is_released = true;
                self.release();
                for job in &mut self.jobs {
                    job.progress.is_overdue = job.kind == Kind::Declared;
                }
            }
            match is_released {
                true => readiness.remark(CONDITION, Some(reason.clone())),
                false => readiness.set(CONDITION, false, &reason),
            }
            last = reason;
            host.clock.sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
        readiness.remark(CONDITION, None);
        self.release();
    }

    /// Returns whether the node became ready. The first secret creates the master key, which needs the cluster's disks.
    async fn await_cluster(&self) -> bool {
        let Services { host, readiness, is_setting_up, .. } = &*self.services;
        let deadline = host.clock.now() + DELAY_MAX;
        while !readiness.is_ready_except(CONDITION) {
            if self.has_run_before() && host.clock.now() >= deadline {
                // During an outage, the set-up is no reason to refuse clients or to restart the process.
                readiness.bear(CONDITION, true);
                is_setting_up.store(false, Ordering::Release);
                // Keys can be revoked during a partial outage, and a set-up that waited for its end would restore them.
                return false;
            }
            host.clock.sleep(READINESS_POLL).await;
        }
        true
    }

    /// Tries each job once, and returns the most important failure of those that remain.
    async fn round(&mut self) -> Option<Stopped> {
        let (mut failure, mut index) = (None, 0);
        while let Some(Job { set_up, kind, progress }) = self.jobs.get_mut(index) {
            let result =
                provision::apply(&self.services, &self.call, set_up, false, progress).await;
            let (name, changes) = (&set_up.name, std::mem::take(&mut progress.changes));
            for change in &changes {
                let warning = change.warning.as_ref().map(|it| format!("; {it}"));
                tracing::info!("{name}: {}{}", change.description, warning.unwrap_or_default());
            }
            match result {
                Ok(()) => {
                    let state = if changes.is_empty() { "is unchanged" } else { "was applied" };
                    tracing::info!("{name} {state}");
                }
                Err(Stopped::Secondary) => {
                    tracing::info!("{name} is skipped, because this site follows the primary");
                }
                Err(Stopped::Failed(error, _))
                    if *kind != Kind::Declared && error.status == 400 =>
                {
                    tracing::warn!("cannot add {error}");
                }
                Err(stopped) => {
                    if failure.is_none() || *kind == Kind::Declared {
                        failure = Some(stopped);
                    }
                    index += 1;
                    continue;
                }
            }
            self.jobs.remove(index);
            self.services.auth.set_adding_targets(self.has(Kind::Target));
        }
        failure
    }

    async fn may_serve(&self, error: &ApiError, is_repeated: bool, is_late: bool) -> bool {
        let is_temporary = error.status >= 500;
        if is_late && (!self.has(Kind::Declared) || (is_temporary && self.has_run_before())) {
            return true;
        }
        (is_late || (is_repeated && !is_temporary))
            && provision::has_objects(&self.services)
                .await
                .unwrap_or_else(|_| self.has_run_before())
    }

    fn release(&self) {
        self.services.readiness.set(CONDITION, true, "");
        self.services.is_setting_up.store(false, Ordering::Release);
    }

    fn has(&self, kind: Kind) -> bool {
        self.jobs.iter().any(|job| job.kind == kind)
    }

    fn has_run_before(&self) -> bool {
        self.services.incarnation > 1
    }
}
