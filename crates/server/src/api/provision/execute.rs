//! Plans a set-up, and runs its steps as admin and S3 operations of the caller.
//!
//! There is no lock, because several nodes may apply the same file at once. When a step fails, the plan is made again,
//! and the failure counts only if the step is still needed or its outcome is unknown.

use super::plan::{Action, Step, plan};
use super::state::State;
use super::{Problem, SetUp};
use crate::api::iam::actor::actor;
use crate::api::services::{Services, failed};
use ashlar_admin::Call;
use ashlar_api::iam::{self, MANAGE_ACCOUNTS, NewAccount};
use ashlar_api::provision::Change;
use ashlar_api::{ApiError, Scope, Spec, buckets, read_response, targets};
use ashlar_control::ops::bucket_profile::{self, ProfileWish};
use ashlar_iam::accounts;
use ashlar_s3::access::Origin;
use ashlar_types::identity::FIRST_ACCOUNT;
use ashlar_types::notification::TargetName;
use ashlar_types::site::{Site, SiteRole};
use http::Method;
use http::header::{CONTENT_LENGTH, HOST};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

const PROBLEMS_SHOWN_MAX: usize = 20;
const OUTCOME_UNKNOWN: u16 = 504;
const SLOW_DOWN: &str = "SlowDown";
const THROTTLED_PAUSE: Duration = Duration::from_millis(250);
const THROTTLED_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a set-up has not been applied.
pub(crate) enum Stopped {
    /// This cluster copies its set-up from the primary site.
    Secondary,
    /// The cluster waits for `ashlar cluster confirm-restore`.
    Paused,
    /// With the number of changes that were made before.
    Failed(ApiError, usize),
}

impl From<ApiError> for Stopped {
    fn from(error: ApiError) -> Self {
        Self::Failed(error, 0)
    }
}

impl From<Stopped> for ApiError {
    fn from(stopped: Stopped) -> Self {
        match stopped {
            Stopped::Secondary => Self::conflict(ashlar_types::RootRefusal::SecondarySite),
            Stopped::Paused => Self::conflict(
                "the cluster has been restored; run `ashlar cluster confirm-restore` first",
            ),
            Stopped::Failed(error, 0) => error,
            // Every other status promises that nothing has changed.
            Stopped::Failed(error, made) => Self::unknown(format!(
                "{error}; the changes before it were made ({made}) and those after it were not; applying the file again continues from there"
            )),
        }
    }
}

/// What the attempts to apply one set-up have in common.
pub(crate) struct Progress {
    /// The changes that were made, or that a dry run would make. The caller takes them.
    pub(crate) changes: Vec<Change>,
    /// What is left of the first valid plan. Later attempts make no other change, or a step that keeps failing would
    /// make them undo every revocation.
    remaining: Option<BTreeSet<String>>,
    /// The node serves without the set-up, so any late change could undo a revocation. Only replication rules that
    /// were waiting for their destination are still added.
    pub(crate) is_overdue: bool,
    has_begun: bool,
    /// A change with an unknown outcome may be in effect without being archived, and would then be in no plan (O4).
    pub(crate) may_be_retry: bool,
    started_ms: u64,
}

impl Progress {
    pub(crate) fn new(services: &Services) -> Self {
        Self {
            changes: Vec::new(),
            remaining: None,
            is_overdue: false,
            has_begun: false,
            may_be_retry: false,
            started_ms: services.host.clock.wall_ms(),
        }
    }
}

pub(crate) async fn apply(
    services: &Services,
    call: &Call,
    set_up: &SetUp,
    is_dry_run: bool,
    progress: &mut Progress,
) -> Result<(), Stopped> {
    let run = Run { services, call, set_up };
    run.authorize()?;
    let mut steps = run.plan(progress).await?;
    if is_dry_run {
        progress.changes.extend(steps.into_iter().map(|step| step.change));
        return Ok(());
    }
    let may_be_late = |step: &Step| progress.has_begun && step.replicates();
    if let Some(step) = steps.iter().find(|step| progress.is_overdue && !may_be_late(step)) {
        let Change { line, description, .. } = &step.change;
        let advice = format!(
            "changes are pending, and the first is to {description}; `ashlar apply FILE --dry-run` lists all"
        );
        return Err(ApiError::conflict(Problem::new(*line, advice).in_file(&set_up.name)).into());
    }
    progress.has_begun = true;
    // Each further round follows a new account, or a step that someone else has made.
    for _ in 0..=steps.len() {
        let Some(interruption) = run.execute(&steps, progress).await else {
            if progress.may_be_retry && services.client.has_journal().await.unwrap_or(true) {
                let durable = Box::pin(services.client.await_change(true)).await;
                durable.map_err(ApiError::unknown)?;
            }
            return Ok(());
        };
        progress.may_be_retry |= interruption.is_err();
        let (replanned, made) = (run.plan(progress).await, progress.changes.len());
        let is_needed = |change: &Change| {
            replanned.as_ref().ok().is_none_or(|it| it.iter().any(|step| step.change == *change))
        };
        // A change with an unknown outcome can be visible here before it is archived or has reached every gateway.
        if let Err((change, error)) = interruption
            && (error.status == OUTCOME_UNKNOWN || is_needed(change))
        {
            let problem =
                Problem::new(change.line, format!("cannot {}: {error}", change.description));
            let error = ApiError { message: problem.in_file(&set_up.name), ..error };
            return Err(Stopped::Failed(error, made));
        }
        steps = replanned.map_err(|stopped| Stopped::Failed(stopped.into(), made))?;
    }
    let error = ApiError::unavailable("someone else keeps changing the set-up");
    Err(Stopped::Failed(error, progress.changes.len()))
}

struct Run<'a> {
    services: &'a Services,
    call: &'a Call,
    set_up: &'a SetUp,
}

impl Run<'_> {
    /// Needed even if nothing changes, because an empty plan confirms the secrets in the file.
    fn authorize(&self) -> Result<(), ApiError> {
        let require = |line: usize, action: &str| {
            self.call
                .authorize_cluster(action)
                .map_err(|it| self.invalid(&[Problem::new(line, it)]))
        };
        for account in &self.set_up.declaration.accounts {
            if account.name.is_some() {
                require(account.line, MANAGE_ACCOUNTS)?;
            }
            if let Some(target) = account.targets.first() {
                require(target.line, targets::MANAGE_OPERATOR_TARGETS)?;
            }
        }
        Ok(())
    }

    async fn plan(&self, progress: &mut Progress) -> Result<Vec<Step>, Stopped> {
        let (declaration, call) = (&self.set_up.declaration, self.call);
        let mut state = Box::pin(State::of(self.services, declaration)).await?;
        state.started_ms = progress.started_ms;
        if state.directory.is_paused() {
            return Err(Stopped::Paused);
        }
        let site = state.directory.get::<Site>(Site::ID);
        if site.is_some_and(|site| site.role == SiteRole::Secondary) {
            return Err(Stopped::Secondary);
        }
        let origin = Origin { now_ms: state.now_ms, ..call.origin };
        let (declaration, caller) = (declaration.clone(), call.caller.clone());
        let planning = move || plan(&declaration, state, &caller, origin);
        let planned = self.services.host.tasks.run_blocking(planning).await;
        let mut steps = planned.map_err(|it| self.invalid(&it))?;
        if let Some(remaining) = &progress.remaining {
            steps.retain(|step| remaining.contains(&step.id()));
        }
        let mut problems = Vec::new();
        for step in &steps {
            match Box::pin(self.check(step)).await {
                Err(error) if error.status >= 500 => return Err(error.into()),
                checked => {
                    problems.extend(checked.err().map(|it| Problem::new(step.change.line, it)));
                }
            }
        }
        if !problems.is_empty() {
            return Err(self.invalid(&problems).into());
        }
        // This also drops the steps that another node has made.
        progress.remaining = Some(steps.iter().map(Step::id).collect());
        Ok(steps)
    }

    fn invalid(&self, problems: &[Problem]) -> ApiError {
        let shown = problems.iter().take(PROBLEMS_SHOWN_MAX);
        let mut lines = Vec::from_iter(shown.map(|problem| problem.in_file(&self.set_up.name)));
        if problems.len() > lines.len() {
            lines.push(format!("and {} more problems", problems.len() - lines.len()));
        }
        ApiError::invalid(lines.join("\n"))
    }

    /// The checks that the planner cannot make.
    async fn check(&self, step: &Step) -> Result<(), ApiError> {
        let (services, call) = (self.services, self.call);
        match &step.action {
            Action::Admin(Spec { scope: Scope::Cluster, action, .. }, _) => {
                call.authorize_cluster(action)
            }
            Action::AddTarget(request) => {
                let directory = services.auth.last_known();
                let account =
                    accounts::find(&directory, step.account.as_deref().unwrap_or(FIRST_ACCOUNT));
                let name = TargetName::new(account.map_or("", |it| &it.id), &request.name);
                services.targets.check(&name, request, true).await
            }
            &Action::SetProfile { id, profile, accept, .. } => {
                call.authorize_cluster(buckets::SET_PROFILE.spec.action)?;
                let wish = ProfileWish { profile, dry_run: true, accept };
                let report = bucket_profile::set_class(&services.client, id, wish).await;
                let refusals = report.map_err(failed)?.refusals.join("; ");
                let refusals =
                    refusals.replace("pass --accept", "run `ashlar bucket profile --accept`");
                if refusals.is_empty() { Ok(()) } else { Err(ApiError::conflict(refusals)) }
            }
            Action::Admin(..)
            | Action::AdminAsOwner(..)
            | Action::CreateAccount(_)
            | Action::S3 { .. } => Ok(()),
        }
    }

    /// Returns `None` when all steps are done. It also stops after creating accounts, whose ids later steps may need.
    async fn execute<'s>(
        &self,
        steps: &'s [Step],
        progress: &mut Progress,
    ) -> Option<Result<(), (&'s Change, ApiError)>> {
        let creates_account = |step: &&Step| matches!(step.action, Action::CreateAccount(_));
        let accounts = steps.iter().take_while(creates_account).count();
        for step in if accounts > 0 { &steps[..accounts] } else { steps } {
            if let Err(error) = self.step_within_limits(step).await {
                return Some(Err((&step.change, error)));
            }
            progress.changes.push(step.change.clone());
            if let Some(remaining) = &mut progress.remaining {
                remaining.remove(&step.id());
            }
        }
        (accounts > 0).then_some(Ok(()))
    }

    /// The steps count towards the rate limit of their account, which the file itself may have set.
    async fn step_within_limits(&self, step: &Step) -> Result<(), ApiError> {
        let clock = &self.services.host.clock;
        let deadline = clock.now() + THROTTLED_TIMEOUT;
        loop {
            match Box::pin(self.step(step)).await {
                Err(error) if error.code == SLOW_DOWN && clock.now() < deadline => {
                    clock.sleep(THROTTLED_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    async fn step(&self, step: &Step) -> Result<(), ApiError> {
        let call = self.call;
        match &step.action {
            Action::Admin(spec, body) => invoke(call, spec, body).await,
            Action::AdminAsOwner(spec, body) => {
                invoke(&self.as_owner(step).await?, spec, body).await
            }
            Action::CreateAccount(body) => {
                let created =
                    call.invoke(&iam::CREATE_ACCOUNT.spec, body.to_string().into()).await?;
                let NewAccount { account, access_key, .. } =
                    serde_json::from_slice(&created).map_err(ApiError::unknown)?;
                // Nobody has seen the generated root key. The file declares the keys that the account needs.
                let key = json!({"account": account.id, "access_key": access_key});
                // The account exists now, so any other status would make the step count as done.
                invoke(call, &iam::DELETE_KEY.spec, &key).await.map_err(|error| {
                    ApiError::unknown(format!("its generated key {access_key} may remain: {error}"))
                })
            }
            Action::AddTarget(request) => {
                invoke(call, &targets::ADD_TARGET.spec, &json!(request)).await
            }
            Action::SetProfile { bucket, profile, accept, .. } => {
                let profile = profile.map(|profile| profile.to_string());
                let body = json!({"bucket": bucket.as_str(), "profile": profile, "accept": accept});
                invoke(call, &buckets::SET_PROFILE.spec, &body).await
            }
            Action::S3 { method, path, body } => {
                self.s3(&self.as_owner(step).await?, method, path, body).await
            }
        }
    }

    async fn as_owner(&self, step: &Step) -> Result<Call, ApiError> {
        let mut call = self.call.clone();
        call.origin.now_ms = self.services.host.clock.wall_ms();
        call.caller =
            actor(self.services, &call, step.account.as_deref(), &self.set_up.name).await?.caller;
        Ok(call)
    }

    async fn s3(
        &self,
        call: &Call,
        method: &Method,
        path: &str,
        body: &str,
    ) -> Result<(), ApiError> {
        let gateway = self.services.gateway.get().and_then(Weak::upgrade);
        let gateway =
            gateway.ok_or_else(|| ApiError::unavailable("the node is starting or stopping"))?;
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            // An IP address selects neither a bucket nor a website.
            .header(HOST, "127.0.0.1")
            .header(CONTENT_LENGTH, body.len())
            .extension(call.delegation())
            .body(axum::body::Body::from(body.to_owned()))
            .map_err(ApiError::invalid)?;
        let clock = self.services.host.clock.clone();
        let response = ashlar_gateway::Gateway::clone(&gateway).call(clock, request).await;
        let response = read_response(response.map(axum::body::Body::new)).await?;
        if response.status().is_success() {
            return Ok(());
        }
        let error = ashlar_s3::xml::parse(response.body()).unwrap_or_default();
        let [code, message] =
            ["Code", "Message"].map(|name| error.raw_text(name).unwrap_or_default());
        Err(match response.status().as_u16() {
            // S3 uses these statuses for an unknown outcome too.
            500 | 503 if code == SLOW_DOWN => {
                ApiError { code: code.to_owned(), ..ApiError::unknown(message) }
            }
            500 | 503 => ApiError::unknown(message),
            status => ApiError::new(status, code, message),
        })
    }
}

async fn invoke(call: &Call, spec: &Spec, body: &Json) -> Result<(), ApiError> {
    call.invoke(spec, body.to_string().into()).await.map(drop)
}
