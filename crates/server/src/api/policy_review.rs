//! Finds stored policies that would now be refused, or that grant less than they appear to.
//!
//! A status request starts a paced review in the background and waits briefly for it. A node runs
//! one review at a time, and reuses the result of a large one.

use crate::api::services::Services;
use ashlar_api::status::{Health, Problem};
use ashlar_auth::Directory;
use ashlar_client::Failure;
use ashlar_host::{Monotonic, TaskKind};
use ashlar_iam::Holder;
use ashlar_policy::{FindingKind, Kind, Policy};
use ashlar_types::identity::{FIRST_ACCOUNT, Group, ManagedPolicy, Role, User};
use ashlar_types::{BucketSetting, SettingKind};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(2);
/// After this many policies, a review slows down and its result is reused.
const UNPACED_ITEMS_MAX: usize = 100;
const ITEM_PAUSE: Duration = Duration::from_millis(5);
const REUSE: Duration = Duration::from_secs(300);
const NAMED_MAX: usize = 50;

#[derive(Default)]
pub(super) struct PolicyReview {
    /// The earliest start of the next review. Locked while one runs.
    next: Arc<tokio::sync::Mutex<Option<Monotonic>>>,
    /// The result of the last complete review.
    notes: Mutex<Option<Vec<Problem>>>,
}

impl PolicyReview {
    pub(super) async fn notes(self: Arc<Self>, services: &Arc<Services>) -> Vec<Problem> {
        let host = &services.host;
        if let Ok(mut next) = Arc::clone(&self.next).try_lock_owned()
            && next.is_none_or(|next| next <= host.clock.now())
        {
            let (review, services) = (Arc::clone(&self), Arc::clone(services));
            let task = async move { *next = review.refresh(&services).await };
            drop(host.tasks.spawn(TaskKind::Request("policy review"), Box::pin(task)));
        }
        drop(host.clock.timeout(WAIT_MAX, self.next.lock()).await);
        self.notes.lock().clone().unwrap_or_else(|| {
            vec![note(
                "the check of stored policies has not finished".to_owned(),
                "run `ashlar status` again later",
            )]
        })
    }

    /// Returns the earliest start of the next review.
    async fn refresh(&self, services: &Services) -> Option<Monotonic> {
        let mut pass = Pass { services, items: 0, unnamed: 0, notes: Vec::new() };
        let result = tokio::select! {
            biased;
            () = services.host.shutdown.requested() => return None,
            result = Box::pin(pass.run()) => result,
        };
        match result {
            Ok(()) => *self.notes.lock() = Some(pass.notes),
            Err(error) => tracing::debug!(%error, "cannot check the stored policies"),
        }
        (pass.items > UNPACED_ITEMS_MAX).then(|| services.host.clock.now() + REUSE)
    }
}

struct Pass<'a> {
    services: &'a Services,
    items: usize,
    unnamed: usize,
    notes: Vec<Problem>,
}

impl Pass<'_> {
    /// Tenants' identities come last, so that they cannot crowd out the other findings.
    async fn run(&mut self) -> Result<(), Failure> {
        let directory = self.services.auth.directory().await?;
        self.account(&directory, FIRST_ACCOUNT).await;
        self.buckets().await?;
        for account in directory.accounts() {
            if account.id != FIRST_ACCOUNT {
                self.account(&directory, &account.id).await;
            }
        }
        if self.unnamed > 0 {
            let summary = format!("{} more policies need attention", self.unnamed);
            self.notes.push(note(summary, "correct those above to see them"));
        }
        Ok(())
    }

    async fn buckets(&mut self) -> Result<(), Failure> {
        let client = &self.services.client;
        for bucket in client.buckets_with(SettingKind::Policy).await? {
            self.pace().await;
            match client.bucket_setting(&bucket, SettingKind::Policy).await {
                Ok(Some(BucketSetting::Policy(stored))) => {
                    let name = bucket.name.as_str();
                    let policy = Policy::parse_or_deny(&stored.text, Kind::Bucket);
                    self.resource_policy(
                        &format!("the policy of the bucket {name}"),
                        &policy,
                        Some(name),
                        &stored.principals,
                    );
                }
                // The root refuses if the bucket has just been deleted.
                Ok(_) | Err(Failure::Root(_)) => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    async fn account(&mut self, directory: &Directory, id: &str) {
        for policy in directory.list::<ManagedPolicy>(id) {
            if let Some(version) = policy.versions.get(&policy.default_version) {
                self.identity_policy(&policy.arn(), &version.document).await;
            }
        }
        self.inline_policies::<User>(directory, id).await;
        self.inline_policies::<Group>(directory, id).await;
        self.inline_policies::<Role>(directory, id).await;
        for role in directory.list::<Role>(id) {
            self.pace().await;
            let subject = format!("the trust policy of {}", role.arn());
            self.resource_policy(&subject, &directory.trust_policy(role), None, &role.trusted_ids);
        }
    }

    async fn inline_policies<T: Holder>(&mut self, directory: &Directory, account: &str) {
        for holder in directory.list::<T>(account) {
            for (name, text) in &holder.permissions().inline {
                self.identity_policy(&format!("{name} of {}", holder.arn()), text).await;
            }
        }
    }

    async fn identity_policy(&mut self, name: &str, text: &str) {
        self.pace().await;
        let findings = Policy::parse_or_deny(text, Kind::Identity).check(None);
        if let Some(finding) = findings.iter().find(|one| one.kind != FindingKind::Incomplete) {
            let summary = format!(
                "statement {} of the policy {name} may not work as intended",
                finding.statement
            );
            self.add(summary, &finding.message);
        }
    }

    fn resource_policy(
        &mut self,
        subject: &str,
        policy: &Policy,
        bucket: Option<&str>,
        ids: &BTreeMap<String, String>,
    ) {
        let findings = policy.check(bucket);
        let find = |kind| findings.iter().find(|one| one.kind == kind);
        if let Some(error) = find(FindingKind::Ineffective) {
            self.add(
                format!("{subject} would now be refused: {error}"),
                "its owner should correct it; until then it is evaluated as written",
            );
        } else if policy.session_arns().any(|arn| !ids.contains_key(arn)) {
            self.add(
                format!("{subject} names a session that a recreated role would inherit"),
                "its owner should upload it again",
            );
        } else if let Some(finding) = find(FindingKind::Restrictive) {
            self.add(
                format!("statement {} of {subject} may not work as intended", finding.statement),
                &finding.message,
            );
        }
    }

    fn add(&mut self, summary: String, remedy: &str) {
        if self.notes.len() < NAMED_MAX {
            self.notes.push(note(summary, remedy));
        } else {
            self.unnamed += 1;
        }
    }

    async fn pace(&mut self) {
        self.items += 1;
        if self.items > UNPACED_ITEMS_MAX {
            self.services.host.clock.sleep(ITEM_PAUSE).await;
        } else {
            tokio::task::yield_now().await;
        }
    }
}

/// A tenant's policy does not affect the health of the cluster.
fn note(summary: String, remedy: &str) -> Problem {
    Problem { severity: Health::Healthy, summary, remedy: remedy.to_owned() }
}
