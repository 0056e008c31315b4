//! Values that a set-up file takes from variables and other files: `{ env = "NAME" }` and `{ file = "PATH" }`.

use super::syntax::{Node, Value};
use super::{Checked, Problem};
use ashlar_api::iam::Secret;

/// The size of a file together with the values that it refers to. They must fit into one request of the admin API.
pub const BYTES_MAX: usize = 512 << 10;

/// Policies write `${account:NAME}` for the id of an account, which differs between clusters.
pub(super) const ACCOUNT_VARIABLE: &str = "${account:";

/// The source of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reference {
    /// An environment variable.
    Variable(String),
    /// A path, relative to the set-up file.
    File(String),
}

/// The key in [`ashlar_api::provision::Apply::values`].
impl std::fmt::Display for Reference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Variable(name) => write!(f, "env:{name}"),
            Self::File(path) => write!(f, "file:{path}"),
        }
    }
}

pub(super) type Lookup<'a> = dyn FnMut(&Reference) -> anyhow::Result<Option<String>> + 'a;

/// A secret, or the problem that arises if an optional one is absent and turns out to be needed.
pub(super) type Supplied = Result<Secret, Problem>;

pub(super) struct Resolver<'a, 'b> {
    lookup: &'a mut Lookup<'b>,
    bytes: usize,
}

impl<'a, 'b> Resolver<'a, 'b> {
    pub(super) fn new(text: &str, lookup: &'a mut Lookup<'b>) -> Checked<Self> {
        let mut resolver = Self { lookup, bytes: 0 };
        resolver.count(0, text).map(|()| resolver)
    }

    /// A reference. A secret cannot be written into the file.
    pub(super) fn secret(&mut self, node: &Node) -> Checked<Supplied> {
        if !matches!(node.value, Value::Table(_)) {
            return Err(node.expected(r#"{ env = "NAME" } or { file = "PATH" }"#));
        }
        let reference = reference(node)?;
        let is_optional = node.optional("optional", Node::flag)?.unwrap_or(false);
        let value = (self.lookup)(&reference).map_err(|error| node.problem(error))?;
        let value = value.as_deref().unwrap_or_default();
        self.count(node.line, value)?;
        let value = value.trim_end_matches(['\r', '\n']);
        if !value.is_empty() {
            return Ok(Ok(Secret(value.to_owned())));
        }
        let absent = node.problem(match reference {
            Reference::Variable(name) => format!("the variable {name} is not set, or is empty"),
            Reference::File(path) => format!("the file {path} does not exist, or is empty"),
        });
        if is_optional { Ok(Err(absent)) } else { Err(absent) }
    }

    /// A string or a reference.
    pub(super) fn text_or_secret(&mut self, node: &Node) -> Checked<Supplied> {
        match node.value {
            Value::Table(_) => self.secret(node),
            _ => node.text().map(|text| Ok(Secret(text))),
        }
    }

    /// A string, or a reference that must have a value.
    pub(super) fn text(&mut self, node: &Node) -> Checked<String> {
        Ok(self.text_or_secret(node)??.0)
    }

    /// The JSON text of a policy, which may also be written as a table.
    pub(super) fn policy(&mut self, node: &Node) -> Checked<String> {
        match node.get("Statement") {
            Some(_) => Ok(node.json().to_string()),
            None if node.text().is_ok_and(|text| !text.contains('{')) => {
                Err(node.expected(r#"JSON, a table or { file = "PATH" }"#))
            }
            None => self.text(node),
        }
    }

    fn count(&mut self, line: usize, text: &str) -> Checked<()> {
        self.bytes += text.len();
        if self.bytes > BYTES_MAX {
            let limit = BYTES_MAX >> 10;
            let message = format!("the file and its references exceed {limit} KiB; split the file");
            return Err(Problem::new(line, message));
        }
        Ok(())
    }
}

fn reference(node: &Node) -> Checked<Reference> {
    node.check_keys(&["env", "file", "optional"])?;
    let is_name =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    match (node.optional("env", Node::text)?, node.optional("file", Node::text)?) {
        (Some(name), None) if is_name(&name) => Ok(Reference::Variable(name)),
        (Some(_), None) => Err(node.problem("`env` must be the name of a variable, without `$`")),
        (None, Some(path)) => Ok(Reference::File(path)),
        _ => Err(node.problem(format_args!("`{}` needs either `env` or `file`", node.key))),
    }
}
