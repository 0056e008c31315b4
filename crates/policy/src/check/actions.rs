//! The names of all actions, including those of AWS and MinIO that no operation here requires.
//!
//! Each paragraph of `actions.txt` has a service, the target of its actions, and their names.

use crate::pattern::Pattern;
use crate::scope::Scope;
use std::sync::LazyLock;

/// The kind of resource that an action applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Object,
    Bucket,
    /// All buckets of an account.
    Account,
    Cluster,
    Key,
    Identity,
    /// A notification target.
    Queue,
    /// A kind that does not exist here, such as an access point.
    Other,
}

pub(crate) struct Action {
    /// The name in lower case.
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) target: Target,
}

/// Ordered by id.
static ACTIONS: LazyLock<Vec<Action>> = LazyLock::new(|| {
    let mut actions = Vec::new();
    for paragraph in include_str!("actions.txt").split("\n\n") {
        let mut words = paragraph.split_whitespace();
        let service = words.next().unwrap_or_default();
        let target = match words.next() {
            Some("object") => Target::Object,
            Some("bucket") => Target::Bucket,
            Some("account") => Target::Account,
            Some("cluster") => Target::Cluster,
            Some("key") => Target::Key,
            Some("identity") => Target::Identity,
            Some("queue") => Target::Queue,
            _ => Target::Other,
        };
        for name in words.map(|word| format!("{service}:{word}")) {
            actions.push(Action { id: name.to_ascii_lowercase(), name, target });
        }
    }
    actions.sort_by(|one, other| one.id.cmp(&other.id));
    actions
});

/// The actions that begin with a lower-case prefix.
pub(crate) fn under(prefix: &str) -> impl Iterator<Item = &'static Action> {
    let start = ACTIONS.partition_point(|action| action.id.as_str() < prefix);
    ACTIONS[start..].iter().take_while(move |action| action.id.starts_with(prefix))
}

pub(super) fn matching(pattern: &Pattern, scope: &Scope<'_>) -> Vec<&'static Action> {
    under(pattern.prefix()).filter(|action| pattern.matches(&action.id, scope)).collect()
}
