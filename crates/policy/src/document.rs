//! A whole policy document.

use crate::error::{ParseError, Parsed};
use crate::json::Json;
use crate::partial;
use crate::pattern::Pattern;
use crate::principal::{Binding, Grantee};
use crate::spelling::normalize;
use crate::statement::{Kind, Statement};
use std::collections::BTreeSet;

/// MinIO writes `ID`.
pub(crate) const ELEMENTS: [&str; 4] = ["Version", "Id", "ID", "Statement"];

/// A validated policy.
#[derive(Debug, Clone)]
pub struct Policy {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) statements: Vec<Statement>,
    keys: BTreeSet<String>,
    is_public: bool,
    pub(crate) has_variables: bool,
    is_boundary: bool,
}

impl Policy {
    fn new(kind: Kind, statements: Vec<Statement>) -> Self {
        let keys = statements.iter().flat_map(Statement::keys).map(str::to_owned).collect();
        let is_public = statements.iter().any(Statement::is_public);
        Self {
            kind,
            name: String::new(),
            statements,
            keys,
            is_public,
            has_variables: false,
            is_boundary: false,
        }
    }

    /// Parses a JSON document in any spelling that [`normalize`] accepts.
    pub fn parse(text: &str, kind: Kind) -> Result<Self, ParseError> {
        if text.len() > kind.max_bytes() {
            return Err(ParseError::too_large(text.len(), kind.max_bytes()));
        }
        Self::parse_standard(text, kind).or_else(|_| Self::parse_standard(&normalize(text)?, kind))
    }

    fn parse_standard(text: &str, kind: Kind) -> Parsed<Self> {
        let json: Json = serde_json::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|error| ParseError::new(format!("invalid JSON: {error}")))?;
        let fields = json.fields(&ELEMENTS)?;
        let has_variables = match fields.get("Version").map(Json::text) {
            Some(Ok("2012-10-17")) => true,
            None | Some(Ok("2008-10-17" | "")) => false,
            _ => return Err(ParseError::new(r#"Version: expected "2012-10-17""#)),
        };
        let items = fields.get("Statement").map_or(&[][..], Json::items);
        if items.is_empty() {
            return Err(ParseError::new("Statement is missing or empty"));
        }
        let statements = items.iter().enumerate().map(|(index, json)| {
            Statement::parse(json, kind, has_variables).map_err(|error| in_statement(error, index))
        });
        let mut statements = statements.collect::<Parsed<Vec<_>>>()?;
        partial::set_fingerprints(&mut statements, text);
        Ok(Self { has_variables, ..Self::new(kind, statements) })
    }

    /// Parses a bucket policy, and rejects resources outside the bucket and statements that cannot apply.
    pub fn parse_for_bucket(text: &str, bucket: &str) -> Result<Self, ParseError> {
        let policy = Self::parse(text, Kind::Bucket)?;
        let (arn, objects) = (format!("arn:aws:s3:::{bucket}"), format!("arn:aws:s3:::{bucket}/"));
        let is_outside = |pattern: &&Pattern| {
            let prefix = pattern.prefix();
            let may_be_bucket =
                if pattern.is_fixed() { arn == prefix } else { arn.starts_with(prefix) };
            !may_be_bucket && !prefix.starts_with(&objects)
        };
        for (index, statement) in policy.statements.iter().enumerate() {
            if let Some(pattern) = statement.resources.values.iter().find(is_outside) {
                let message = format!(
                    "Resource: {:?} is outside the bucket; use {arn} or {objects}*",
                    pattern.prefix()
                );
                return Err(in_statement(ParseError::new(message), index));
            }
        }
        policy.validate(Some(bucket))?;
        Ok(policy)
    }

    /// Parses a stored document. An unreadable one denies every request.
    pub fn parse_or_deny(text: &str, kind: Kind) -> Self {
        Self::parse(text, kind)
            .unwrap_or_else(|_| Self::new(kind, vec![Statement::deny_all("UnreadablePolicy")]))
    }

    /// Sets the name that decisions report.
    #[must_use]
    pub fn named(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }

    /// Makes this a session policy that must allow a request whatever the other session policies allow.
    #[must_use]
    pub fn into_boundary(self) -> Self {
        Self { kind: Kind::Session, is_boundary: true, ..self }
    }

    /// See [`Self::into_boundary`].
    pub fn is_boundary(&self) -> bool {
        self.is_boundary
    }

    /// Whether every statement is a `Deny`.
    pub fn only_denies(&self) -> bool {
        self.statements.iter().all(|statement| !statement.allows)
    }

    /// Whether a statement allows everyone, with no condition that fixes the caller or its network.
    pub fn is_public(&self) -> bool {
        self.is_public
    }

    /// Whether a condition or variable reads a key that starts with this lower-case prefix.
    pub fn uses_key(&self, prefix: &str) -> bool {
        self.keys.iter().any(|key| key.starts_with(prefix))
    }

    /// The ARNs of the users and roles that are named as principals.
    pub fn principal_arns(&self) -> impl Iterator<Item = &str> {
        self.statements.iter().flat_map(Statement::grantees).filter_map(|grantee| match grantee {
            Grantee::Entity(arn, _) => Some(arn.as_str()),
            _ => None,
        })
    }

    /// The ARNs of the role sessions that are named as principals.
    pub fn session_arns(&self) -> impl Iterator<Item = &str> {
        self.statements.iter().flat_map(Statement::grantees).filter_map(|grantee| match grantee {
            Grantee::Session(arn, _) if arn.contains(":assumed-role/") => Some(arn.as_str()),
            _ => None,
        })
    }

    /// Ties grants and exemptions to unique ids, so that a later user or role of the same name
    /// inherits nothing. Denials apply both by id and by name. The id of a session is that of its role.
    #[must_use]
    pub fn bind_principals(mut self, id_of: impl Fn(&str) -> Option<String>) -> Self {
        for Statement { allows, principals, .. } in &mut self.statements {
            let Some(element) = principals else { continue };
            let is_favoured = *allows || element.is_negated;
            for grantee in &mut element.values {
                match grantee {
                    Grantee::Entity(arn, binding) if is_favoured => {
                        *binding = id_of(arn).map_or(Binding::Nobody, Binding::Id);
                    }
                    Grantee::Entity(arn, binding) => {
                        *binding = id_of(arn).map_or(Binding::ByName, Binding::IdOrName);
                    }
                    // Earlier releases stored no ids for sessions.
                    Grantee::Session(arn, binding) if is_favoured => {
                        *binding = id_of(arn).map_or(Binding::ByName, Binding::Id);
                    }
                    _ => {}
                }
            }
        }
        self
    }
}

fn in_statement(error: ParseError, index: usize) -> ParseError {
    error.within(&format!("Statement {}", index + 1))
}
