//! One statement of a policy.

use crate::condition::Condition;
use crate::error::{ParseError, Parsed};
use crate::json::Json;
use crate::key_id;
use crate::partial;
use crate::pattern::Pattern;
use crate::principal::{Grantee, Named};
use crate::request::{Principal, Request};
use crate::scope::Scope;
use std::collections::BTreeMap;
use std::fmt;

/// What a policy is attached to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A user, group or role.
    Identity,
    /// Temporary credentials.
    Session,
    /// A bucket.
    Bucket,
    /// A role, to state who may assume it.
    Trust,
}

impl Kind {
    /// The size limit of a document.
    pub fn max_bytes(self) -> usize {
        if self == Self::Session { 2048 } else { 20 * 1024 }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Identity => "identity policy",
            Self::Session => "session policy",
            Self::Bucket => "bucket policy",
            Self::Trust => "trust policy",
        })
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Statement {
    pub(crate) sid: Option<String>,
    pub(crate) allows: bool,
    pub(crate) principals: Option<Element<Grantee>>,
    pub(crate) actions: Element<Pattern>,
    pub(crate) resources: Element<Pattern>,
    pub(crate) conditions: Vec<Condition>,
}

/// The values of an element such as `Action`, or of its negation `NotAction`.
#[derive(Debug, Clone)]
pub(crate) struct Element<T> {
    pub(crate) is_negated: bool,
    pub(crate) values: Vec<T>,
}

pub(crate) const ELEMENTS: [&str; 9] = [
    "Sid",
    "Effect",
    "Principal",
    "NotPrincipal",
    "Action",
    "NotAction",
    "Resource",
    "NotResource",
    "Condition",
];

impl Statement {
    pub(crate) fn deny_all(sid: &str) -> Self {
        Self {
            sid: Some(sid.to_owned()),
            allows: false,
            principals: None,
            actions: Element::any(),
            resources: Element::any(),
            conditions: Vec::new(),
        }
    }

    pub(crate) fn parse(json: &Json, kind: Kind, has_variables: bool) -> Parsed<Self> {
        let fields = json.fields(&ELEMENTS)?;
        let missing = |name: &str| ParseError::new(format!("{name} is missing"));
        let misplaced =
            |name: &str| ParseError::new(format!("{name} is not allowed in this {kind}"));
        let sid =
            fields.get("Sid").map(Json::text).transpose().map_err(|error| error.within("Sid"))?;
        let allows = match fields.get("Effect").ok_or_else(|| missing("Effect"))?.text() {
            Ok("Allow") => true,
            Ok("Deny") => false,
            _ => return Err(ParseError::new(r#"Effect: expected "Allow" or "Deny""#)),
        };
        let principals = Element::parse(fields, "Principal", Grantee::parse_all)?;
        match (&principals, kind) {
            (None, Kind::Bucket | Kind::Trust) => return Err(missing("Principal")),
            (Some(_), Kind::Identity | Kind::Session) => return Err(misplaced("Principal")),
            (Some(element), _) if element.is_negated && allows => {
                return Err(ParseError::new(r#"NotPrincipal requires "Effect": "Deny""#));
            }
            _ => {}
        }
        let actions =
            Element::parse(fields, "Action", |json| json.each(|text| action(text, kind)))?
                .ok_or_else(|| missing("Action"))?;
        let resources = Element::parse(fields, "Resource", |json| {
            json.each(|text| resource(text, has_variables))
        })?;
        let resources = match resources {
            Some(_) if kind == Kind::Trust => return Err(misplaced("Resource")),
            Some(resources) => resources,
            None if kind == Kind::Trust || needs_no_resource(&actions) => Element::any(),
            None => return Err(missing("Resource")),
        };
        let conditions =
            fields.get("Condition").map(|json| Condition::parse_all(json, has_variables, allows));
        let conditions =
            conditions.transpose().map_err(|error| error.within("Condition"))?.unwrap_or_default();
        let sid = sid.filter(|sid| !sid.is_empty()).map(str::to_owned);
        Ok(Self { sid, allows, principals, actions, resources, conditions })
    }

    /// Whether the statement applies to a request, whose action must be in lower case.
    pub(crate) fn applies(&self, request: &Request<'_>, scope: &Scope<'_>) -> Option<Named> {
        let Request { action, resource, .. } = *request;
        let has_action = if self.allows && administrative_service(action).is_some() {
            self.grants_administration(action, scope)
        } else {
            self.actions.matches(action, scope)
        };
        if !has_action {
            return None;
        }
        scope.spend(self.principals.as_ref().map_or(0, |element| element.values.len()));
        self.names(&request.principal).filter(|_| {
            self.has_resource(resource, scope)
                && self.conditions.iter().all(|one| one.holds(scope, self.allows))
        })
    }

    /// The author of "everything except" may not know that `admin:` and `history:` actions exist, so these are
    /// granted only by name or by a plain wildcard.
    pub(crate) fn grants_administration(&self, action: &str, scope: &Scope<'_>) -> bool {
        let grants = |pattern: &Pattern| {
            pattern.matches(action, scope)
                && (administrative_service(pattern.prefix()).is_some()
                    || (!self.resources.is_negated && pattern.matches_all_under(":", scope)))
        };
        !self.actions.is_negated && self.actions.values.iter().any(grants)
    }

    pub(crate) fn has_resource(&self, resource: &str, scope: &Scope<'_>) -> bool {
        let Element { is_negated, values } = &self.resources;
        let match_permits = self.allows != *is_negated;
        let has_pending = !scope.options.pending_keys.is_empty();
        let is_denied_key = !match_permits && resource.starts_with(key_id::ARN_PREFIX);
        let matches = |pattern: &Pattern| {
            if has_pending && pattern.keys().any(|key| scope.is_pending(key)) {
                match_permits
            } else if pattern.keys().any(|key| partial::is_omitted(key, scope)) {
                !match_permits && resource.starts_with(pattern.prefix())
            } else if scope.options.is_resource_prefix && match_permits {
                pattern.may_match_under(resource) && pattern.expand(scope).is_some()
            } else if scope.options.is_resource_prefix {
                pattern.matches_all_under(resource, scope)
            } else if is_denied_key {
                key_id::matches(&pattern.to_string(), resource, scope, |id| {
                    pattern.matches(id, scope)
                })
            } else {
                pattern.matches(resource, scope)
            }
        };
        values.iter().any(matches) != *is_negated
    }

    fn names(&self, principal: &Principal<'_>) -> Option<Named> {
        let Some(element) = &self.principals else { return Some(Named::Caller) };
        let named = element.values.iter().filter_map(|grantee| grantee.names(principal)).max();
        if element.is_negated {
            (named < Some(Named::Caller)).then_some(Named::Caller)
        } else if !self.allows && self.names_everyone() {
            // A wildcard denies web identities, but only their provider's ARN allows them.
            Some(Named::Caller)
        } else {
            named
        }
    }

    pub(crate) fn grantees(&self) -> impl Iterator<Item = &Grantee> {
        self.principals.iter().flat_map(|element| &element.values)
    }

    pub(crate) fn names_everyone(&self) -> bool {
        self.grantees().any(|grantee| matches!(grantee, Grantee::Everyone))
    }

    pub(crate) fn is_public(&self) -> bool {
        self.allows
            && self.names_everyone()
            && !self.conditions.iter().any(Condition::restricts_caller)
    }

    /// The keys that conditions and variables read.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        let variables = self.resources.values.iter().flat_map(Pattern::keys);
        variables.chain(self.conditions.iter().flat_map(Condition::keys))
    }
}

impl<T> Element<T> {
    fn parse(
        fields: &BTreeMap<String, Json>,
        name: &str,
        parse: impl Fn(&Json) -> Parsed<Vec<T>>,
    ) -> Parsed<Option<Self>> {
        let negation = format!("Not{name}");
        let (json, name, is_negated) = match (fields.get(name), fields.get(&negation)) {
            (None, None) => return Ok(None),
            (Some(json), None) => (json, name, false),
            (None, Some(json)) => (json, negation.as_str(), true),
            _ => return Err(ParseError::new(format!("use either {name} or {negation}"))),
        };
        Ok(Some(Self { is_negated, values: parse(json).map_err(|error| error.within(name))? }))
    }
}

impl Element<Pattern> {
    fn any() -> Self {
        Self { is_negated: false, values: vec![Pattern::any()] }
    }

    pub(crate) fn matches(&self, text: &str, scope: &Scope<'_>) -> bool {
        self.values.iter().any(|pattern| pattern.matches(text, scope)) != self.is_negated
    }
}

fn action(text: &str, kind: Kind) -> Parsed<Pattern> {
    let lower = text.to_ascii_lowercase();
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_*?".contains(c))
    };
    let is_valid = lower.split_once(':').is_some_and(|(service, name)| {
        is_name(service) && is_name(name) && (kind != Kind::Bucket || service == "s3")
    });
    if !is_valid && text != "*" {
        return Err(ParseError::new(format!("{text:?} is not an action such as \"s3:GetObject\"")));
    }
    Pattern::parse(&lower, false)
}

fn resource(text: &str, has_variables: bool) -> Parsed<Pattern> {
    let is_arn =
        text.starts_with("arn:") && (text.matches(':').count() >= 5 || text.ends_with('*'));
    if !is_arn && text != "*" {
        return Err(ParseError::new(format!(
            "{text:?} is not an ARN such as \"arn:aws:s3:::bucket/*\""
        )));
    }
    Pattern::parse(text, has_variables)
}

fn administrative_service(action: &str) -> Option<&'static str> {
    ["admin:", "history:"].into_iter().find(|service| action.starts_with(service))
}

/// MinIO omits `Resource` for these services.
fn needs_no_resource(actions: &Element<Pattern>) -> bool {
    let is_exempt = |action: &Pattern| {
        ["admin:", "kms:", "sts:"].iter().any(|service| action.prefix().starts_with(service))
    };
    !actions.is_negated && actions.values.iter().all(is_exempt)
}
