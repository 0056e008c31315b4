//! Adapts another store's lifecycle rules. It may drop an action or a rule, but never a condition,
//! so the result deletes no more than the original.

use super::parse::{id_of, lifecycle_of, root_of, rule};
use crate::protocol::error::S3Result;
use crate::protocol::xml::{Element, named};
use ashlar_types::lifecycle::Lifecycle;
use std::collections::BTreeMap;

const DROPPED_ACTIONS: [&str; 2] = ["DelMarkerExpiration", "AllVersionsExpiration"];
/// These name the other store's tiers.
const TRANSITIONS: [&str; 2] = ["Transition", "NoncurrentVersionTransition"];

/// `tiers` has the storage class for each tier. `None` if no rule remains.
pub(crate) fn parse(
    body: &[u8],
    tiers: &BTreeMap<String, String>,
    notes: &mut Vec<String>,
) -> S3Result<Option<Lifecycle>> {
    let mut root = root_of(body)?;
    root.children.retain(|child| child.name != "ExpiryUpdatedAt");
    root.check_children(&[], &["Rule"])?;
    root.children.retain_mut(|element| {
        let id = id_of(element).unwrap_or_default();
        normalize_filter(element);
        for action in drop_actions(element) {
            notes.push(format!("rule {id:?}: <{action}> is not copied"));
        }
        notes.extend(
            map_transitions(element, tiers).iter().map(|note| format!("rule {id:?}: {note}")),
        );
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

/// Renames the tiers of the transitions, and removes those that cannot be copied. Returns the reasons.
fn map_transitions(element: &mut Element, tiers: &BTreeMap<String, String>) -> Vec<String> {
    let is_transition = |child: &mut Element| TRANSITIONS.contains(&child.name.as_str());
    let mut notes = Vec::new();
    for mut action in element.children.extract_if(.., is_transition).collect::<Vec<_>>() {
        let (name, tier) = (action.name.clone(), action.text("StorageClass").unwrap_or_default());
        let Some((_, class)) = tiers.iter().find(|(known, _)| known.eq_ignore_ascii_case(&tier))
        else {
            notes.push(format!(
                "<{name}> is not copied; to keep it, map its tier {tier:?} to a storage class with --tier"
            ));
            continue;
        };
        let fields = action.children.iter_mut().filter(|child| child.name == "StorageClass");
        fields.for_each(|field| field.set_text(class));
        // MinIO omits a delay of zero days.
        let delay = if name == TRANSITIONS[0] { "Days" } else { "NoncurrentDays" };
        if action.child(delay).is_none() && action.child("Date").is_none() {
            let mut days = named(delay);
            days.set_text("0");
            action.children.push(days);
        }
        element.children.push(action);
        if let Err(error) = rule(element, String::new()) {
            element.children.pop();
            notes.push(format!("<{name}> is not copied: {}", error.message));
        }
    }
    notes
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
        let lifecycle = parse(body.as_bytes(), &BTreeMap::new(), &mut notes).unwrap();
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
    fn only_valid_transitions_to_mapped_tiers_are_kept() {
        let tiers = BTreeMap::from([("warm".to_owned(), "STANDARD_IA".to_owned())]);
        let kept = [("WARM", 3), ("COLD", 3), ("WARM", 99), ("WARM", 0)].map(|(tier, days)| {
            let days = if days == 0 { String::new() } else { format!("<Days>{days}</Days>") };
            let body = format!(
                "<LifecycleConfiguration><Rule><Status>Enabled</Status><Expiration><Days>9</Days></Expiration>\
                 <Transition>{days}<StorageClass>{tier}</StorageClass></Transition></Rule></LifecycleConfiguration>"
            );
            let mut notes = Vec::new();
            let mut rule = parse(body.as_bytes(), &tiers, &mut notes).unwrap().unwrap().rules.remove(0);
            assert!(rule.expiration.is_some());
            (rule.transitions.pop().map(|(_, class)| class), notes.len())
        });
        let mapped = (Some("STANDARD_IA".to_owned()), 0);
        assert_eq!(kept, [mapped.clone(), (None, 1), (None, 1), mapped]);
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
