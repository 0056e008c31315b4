//! Adapts another store's lifecycle rules. It may drop an action or a rule, but never a condition,
//! so the result deletes no more than the original.

use super::parse::{id_of, lifecycle_of, root_of, rule};
use crate::protocol::error::S3Result;
use crate::protocol::xml::{Element, named};
use ashlar_types::lifecycle::Lifecycle;

/// Transitions name the other store's tiers.
const DROPPED_ACTIONS: [&str; 4] =
    ["Transition", "NoncurrentVersionTransition", "DelMarkerExpiration", "AllVersionsExpiration"];

/// `None` if no rule remains.
pub(crate) fn parse(body: &[u8], notes: &mut Vec<String>) -> S3Result<Option<Lifecycle>> {
    let mut root = root_of(body)?;
    root.children.retain(|child| child.name != "ExpiryUpdatedAt");
    root.check_children(&[], &["Rule"])?;
    root.children.retain_mut(|element| {
        let id = id_of(element).unwrap_or_default();
        normalize_filter(element);
        for action in drop_actions(element) {
            notes.push(format!("rule {id:?}: <{action}> is not copied"));
        }
        rule(element, String::new())
            .inspect_err(|error| {
                notes.push(format!("rule {id:?} is not copied: {}", error.message));
            })
            .is_ok()
    });
    (!root.children.is_empty()).then(|| lifecycle_of(&root)).transpose()
}

/// MinIO omits an empty filter, and writes size limits beside a prefix without `<And>`.
fn normalize_filter(rule: &mut Element) {
    let selects = |child: &Element| child.name == "Filter" || child.name == "Prefix";
    if rule.raw_text("Prefix") == Some("") {
        rule.children.retain(|child| child.name != "Prefix" || !child.is_empty());
    }
    rule.children.retain(|child| child.name != "Filter" || !child.is_empty());
    if !rule.children.iter().any(selects) {
        rule.children.push(named("Filter"));
    }
    for filter in &mut rule.children {
        if filter.name == "Filter" && filter.children.len() > 1 {
            let mut and = named("And");
            and.children = std::mem::take(&mut filter.children);
            filter.children.push(and);
        }
    }
}

/// Returns the names of the removed elements.
fn drop_actions(rule: &mut Element) -> Vec<String> {
    let is_dropped = |child: &mut Element| DROPPED_ACTIONS.contains(&child.name.as_str());
    let mut dropped: Vec<_> = rule.children.extract_if(.., is_dropped).collect();
    for expiration in rule.children.iter_mut().filter(|child| child.name == "Expiration") {
        let is_extension = |child: &mut Element| child.name == "ExpiredObjectAllVersions";
        dropped.extend(expiration.children.extract_if(.., is_extension));
    }
    dropped.into_iter().map(|element| element.name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::lifecycle::Filter;

    fn adapt(elements: &str) -> (Option<Filter>, usize) {
        let rule =
            format!("<Status>Enabled</Status><Expiration><Days>1</Days></Expiration>{elements}");
        let body = format!("<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>");
        let mut notes = Vec::new();
        let lifecycle = parse(body.as_bytes(), &mut notes).unwrap();
        (lifecycle.map(|mut lifecycle| lifecycle.rules.remove(0).filter), notes.len())
    }

    #[test]
    fn known_conditions_are_kept() {
        assert_eq!(adapt("").0.unwrap().prefix, None);
        assert_eq!(adapt("<Filter/><Prefix> </Prefix>").0.unwrap().prefix.as_deref(), Some(" "));
        let both = "<Filter><Prefix>a</Prefix><ObjectSizeLessThan>9</ObjectSizeLessThan></Filter>";
        let filter = adapt(both).0.unwrap();
        assert_eq!((filter.prefix.as_deref(), filter.smaller_than), (Some("a"), Some(9)));
    }

    #[test]
    fn an_unknown_condition_drops_the_rule() {
        for unknown in
            ["<Filter><Suffix>a</Suffix></Filter>", "<Except>a</Except>", "<Filter>a</Filter>"]
        {
            assert_eq!(adapt(unknown), (None, 1), "{unknown}");
        }
    }
}
