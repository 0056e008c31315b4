//! Finds statements that are well-formed but do not do what they appear to do.
//!
//! These checks apply when a policy is stored, never when it is evaluated.

pub(crate) mod actions;
mod keys;
mod resources;
mod suggest;

use crate::document::Policy;
use crate::error::ParseError;
use crate::minio::omitted_versions;
use crate::pattern::Pattern;
use crate::principal::Grantee;
use crate::scope::Scope;
use crate::statement::{Kind, Statement};
use actions::{Action, Target};
use keys::Presence;
use std::fmt;
use suggest::suggestion;

/// For each kind of finding.
const FINDINGS_MAX: usize = 10;
/// Actions that a `Deny` does not stop, with advice.
const NOT_DENIABLE: [(&str, &str); 4] = [
    ("s3:deletebucketcors", "deny s3:PutBucketCORS"),
    ("s3:headbucket", "deny s3:ListBucket"),
    ("sts:getcalleridentity", "it needs no permission"),
    ("sts:getsessiontoken", "it needs no permission"),
];

/// A probable mistake in a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The kind of mistake.
    pub kind: FindingKind,
    /// The position of the statement, counted from 1.
    pub statement: usize,
    /// The mistake and its remedy.
    pub message: String,
}

/// Classifies a [`Finding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FindingKind {
    /// A part of the statement cannot apply to any request.
    Ineffective,
    /// The statement covers `admin:` actions, but not in a way that grants them.
    ImpliedAdministration,
    /// The statement refuses requests that it does not mention, or that it appears to allow.
    Restrictive,
    /// The statement may cover less than its author expects.
    Incomplete,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Statement {}: {}", self.statement, self.message)
    }
}

impl Policy {
    /// Up to ten findings of each kind. For a bucket policy, give the name of its bucket.
    pub fn check(&self, bucket: Option<&str>) -> Vec<Finding> {
        let (mut findings, scope) = (Vec::new(), &Scope::new(&()));
        for (number, statement) in (1..).zip(&self.statements) {
            Checker { policy: self, statement, number, bucket, scope, findings: &mut findings }
                .run();
            if scope.is_spent() {
                let message = "the policy is too complex to check; use fewer wildcards".to_owned();
                findings.push(Finding {
                    kind: FindingKind::Ineffective,
                    statement: number,
                    message,
                });
                break;
            }
        }
        findings
    }

    /// Fails if a part of a statement cannot apply.
    pub fn validate(&self, bucket: Option<&str>) -> Result<(), ParseError> {
        let found = self.check(bucket).into_iter().find(|one| one.kind == FindingKind::Ineffective);
        found.map_or(Ok(()), |finding| Err(ParseError::new(finding.to_string())))
    }
}

struct Checker<'a> {
    policy: &'a Policy,
    statement: &'a Statement,
    number: usize,
    bucket: Option<&'a str>,
    scope: &'a Scope<'static>,
    findings: &'a mut Vec<Finding>,
}

impl Checker<'_> {
    fn run(&mut self) {
        self.check_administration();
        let groups = self.action_groups();
        self.check_resources(&groups);
        self.check_keys();
        self.check_conditions(&groups);
        self.check_principals();
        self.check_versions();
        self.check_restrictions(&groups);
    }

    /// The implemented kinds of actions that each value of `Action` matches, or that `NotAction` leaves.
    fn action_groups(&mut self) -> Vec<Vec<&'static Action>> {
        let Self { statement, scope, .. } = *self;
        let mut groups = Vec::new();
        for pattern in statement.actions.values.iter().take_while(|_| !scope.is_spent()) {
            let group = actions::matching(pattern, scope);
            self.check_action(pattern, &group);
            groups.push(group);
        }
        if statement.actions.is_negated {
            let all = actions::under(if self.policy.kind == Kind::Bucket { "s3:" } else { "" });
            groups =
                vec![all.filter(|action| statement.actions.matches(&action.id, scope)).collect()];
            if groups[0].is_empty() {
                self.refuse(|| "NotAction excludes every action; did you mean Action?".to_owned());
            }
        }
        for group in &mut groups {
            group.retain(|action| action.target != Target::Other);
        }
        groups.retain(|group| !group.is_empty());
        groups
    }

    fn check_action(&mut self, pattern: &Pattern, group: &[&Action]) {
        let text = pattern.to_string();
        let service = text.split_inclusive(':').next().unwrap_or_default();
        if group.is_empty() && actions::under(service).next().is_some() {
            let names = actions::under(service).map(|action| action.name.as_str());
            // The first words are S3's.
            self.refuse(|| {
                format!("Policy has invalid action {text:.100}{}", suggestion(&text, names))
            });
        }
        if group.is_empty() && actions::under(service).next().is_none() {
            self.report(FindingKind::Incomplete, || {
                format!("the service of {text:.100} does not exist here")
            });
        }
        let denies = !self.statement.allows && !self.statement.actions.is_negated;
        if denies && let Some((_, advice)) = NOT_DENIABLE.iter().find(|row| row.0 == text) {
            self.refuse(|| format!("denying {text} has no effect; {advice}"));
        }
    }

    fn check_resources(&mut self, groups: &[Vec<&Action>]) {
        let Self { statement, bucket, scope, .. } = *self;
        let targets = resources::targets(&statement.resources, bucket, scope);
        for group in groups {
            let denies_purge = !statement.allows
                && self.policy.kind != Kind::Bucket
                && targets.contains(&Target::Object)
                && group.iter().any(|action| action.id == "history:manage");
            if !denies_purge && !group.iter().any(|action| targets.contains(&action.target)) {
                let Action { name, target, .. } = group
                    .iter()
                    .find(|action| action.target == Target::Object)
                    .unwrap_or(&group[0]);
                let needed = resources::example(*target, bucket);
                // The first words are S3's.
                self.refuse(|| format!("Action does not apply to any resource(s) in statement: {name} needs {needed}"));
            } else if !statement.allows
                && targets == [Target::Bucket]
                && group.iter().any(|action| action.id == "s3:getobject")
            {
                let needed = resources::example(Target::Object, bucket);
                self.report(FindingKind::Incomplete, || {
                    format!("the Deny does not cover objects; add {needed}")
                });
            }
        }
    }

    fn check_keys(&mut self) {
        let statement = self.statement;
        for key in statement.keys() {
            match Presence::of(key) {
                None => self.refuse(|| {
                    let advice = suggestion(keys::stem(key), keys::names());
                    format!("Policy has an invalid condition key {}{advice}", quoted(key))
                }),
                // A session is sure to have a provider's other attributes only if its own policies use them.
                Some(Presence::Never)
                    if crate::partial::is_from_provider(key)
                        && self.policy.kind == Kind::Identity => {}
                Some(Presence::Never) if crate::partial::is_from_provider(key) => self
                    .report(FindingKind::Incomplete, || {
                        format!("a session may have no room for the condition key {}", quoted(key))
                    }),
                Some(Presence::Never) => self.report(FindingKind::Incomplete, || {
                    format!("no request has the condition key {}", quoted(key))
                }),
                Some(_) => {}
            }
        }
        let operands = statement.conditions.iter().flat_map(|condition| condition.texts());
        let mut texts = statement.resources.values.iter().map(Pattern::to_string).chain(operands);
        if !self.policy.has_variables && texts.any(|text| text.contains("${aws:")) {
            self.refuse(|| r#"policy variables need "Version": "2012-10-17""#.to_owned());
        }
    }

    fn check_conditions(&mut self, groups: &[Vec<&Action>]) {
        let Self { statement, scope, .. } = *self;
        for condition in statement.conditions.iter().take_while(|_| !scope.is_spent()) {
            let key = condition.key.as_str();
            if key == "aws:sourceip" && condition.texts().any(|text| text.contains('/')) {
                self.refuse(|| {
                    "a CIDR range needs the operator IpAddress or NotIpAddress".to_owned()
                });
            }
            let Some(presence) = Presence::of(key) else { continue };
            let has_key = |group: &Vec<&Action>| {
                group.iter().any(|action| scope.spend(8) && presence.suits(&action.id))
            };
            let Some(group) = groups.iter().find(|group| !has_key(group)) else { continue };
            let never_denies = !statement.allows && !condition.holds(scope, false);
            if never_denies || !groups.iter().any(has_key) {
                let (action, key) = (&group[0].name, quoted(key));
                // The first words are S3's.
                self.refuse(|| format!("Conditions do not apply to combination of actions and resources in statement: {action} has no key {key}; remove one of them"));
            }
        }
    }

    fn check_principals(&mut self) {
        let statement = self.statement;
        let Some(element) = statement.principals.as_ref().filter(|_| !statement.allows) else {
            return;
        };
        if element.is_negated && statement.names_everyone() {
            self.refuse(|| "NotPrincipal exempts everyone; did you mean Principal?".to_owned());
        }
        for grantee in &element.values {
            if let Grantee::Account(id) = grantee
                && !(id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_digit()))
            {
                self.refuse(|| {
                    format!(
                        "Invalid principal in policy: replace {} with the account's 12-digit id",
                        quoted(id)
                    )
                });
            }
        }
    }

    fn check_versions(&mut self) {
        let Self { policy, statement, scope, .. } = *self;
        if statement.allows != statement.actions.is_negated {
            return;
        }
        for (plain, versioned) in omitted_versions(statement, scope) {
            let id = versioned.to_ascii_lowercase();
            let covers = |other: &Statement| {
                !other.allows
                    && other.conditions.is_empty()
                    && other.actions.matches(&id, scope)
                    && statement.resources.is_negated == other.resources.is_negated
                    && statement.resources.values == other.resources.values
            };
            if self.has_room(FindingKind::Incomplete) && !policy.statements.iter().any(covers) {
                self.report(FindingKind::Incomplete, || format!("{plain} does not cover requests for versions, which also work in a bucket without versioning; add {versioned}, or translate a MinIO policy with --from-minio"));
            }
        }
    }

    fn check_restrictions(&mut self, groups: &[Vec<&Action>]) {
        let Self { policy, statement, scope, .. } = *self;
        let covers =
            |test: fn(&str) -> bool| groups.iter().flatten().any(|action| test(&action.id));
        let has_negation = statement.actions.is_negated || statement.resources.is_negated;
        if policy.kind == Kind::Identity
            && !statement.allows
            && has_negation
            && covers(|id| ["kms:decrypt", "kms:generatedatakey"].contains(&id))
            && statement.has_resource("arn:aws:kms:::key/", scope)
            && !statement
                .resources
                .values
                .iter()
                .any(|arn| arn.prefix().starts_with("arn:aws:kms:"))
        {
            self.report(FindingKind::Restrictive, || "the Deny also stops requests for SSE-KMS objects; exempt kms:* or the keys if they are needed".to_owned());
        }
        if !statement.allows
            && matches!(&statement.conditions[..], [only] if only.matches_any_kms_key(scope))
        {
            self.report(FindingKind::Restrictive, || "the Deny also stops uploads that use the bucket's default KMS key; use StringNotEquals with that key instead of Null".to_owned());
        }
        if policy.kind == Kind::Bucket
            && statement.is_public()
            && covers(|id| {
                [
                    "s3:putbucket",
                    "s3:deletebucket",
                    "s3:putlifecycle",
                    "s3:putencryption",
                    "s3:putobjectretention",
                    "s3:putobjectlegalhold",
                    "s3:bypass",
                ]
                .iter()
                .any(|start| id.starts_with(start))
            })
        {
            self.report(FindingKind::Restrictive, || "unsigned requests cannot change a bucket or a lock; remove these actions from the public grant".to_owned());
        }
    }

    fn check_administration(&mut self) {
        let Self { policy, statement, scope, .. } = *self;
        let is_implied = |action: &Action| {
            statement.actions.matches(&action.id, scope)
                && !statement.grants_administration(&action.id, scope)
        };
        if policy.kind == Kind::Identity
            && statement.allows
            && statement.resources.matches("*", scope)
            && actions::under("admin:").any(is_implied)
        {
            self.report(FindingKind::ImpliedAdministration, || {
                "NotAction, NotResource and partial service names grant no admin: actions; exclude admin:* here, and allow those that are needed by name".to_owned()
            });
        }
    }

    fn refuse(&mut self, message: impl FnOnce() -> String) {
        self.report(FindingKind::Ineffective, message);
    }

    fn report(&mut self, kind: FindingKind, message: impl FnOnce() -> String) {
        if self.has_room(kind) && !self.scope.is_spent() {
            self.findings.push(Finding { kind, statement: self.number, message: message() });
        }
    }

    fn has_room(&self, kind: FindingKind) -> bool {
        self.findings.iter().filter(|finding| finding.kind == kind).count() < FINDINGS_MAX
    }
}

/// Operators see these messages, so a tenant's text is shortened and escaped.
fn quoted(text: &str) -> String {
    format!("{:?}", &text[..text.floor_char_boundary(100)])
}
