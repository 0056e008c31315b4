//! Warns of lifecycle rules that will act on restored objects.

use super::plan::is_secondary_site;
use ashlar_client::{Client, Failure};
use ashlar_types::history::{Point, Selection};
use ashlar_types::lifecycle::{Due, Filter, Rule};
use ashlar_types::metering::DAY_MS;
use ashlar_types::setting_history::{SettingId, SettingValue};
use ashlar_types::{Bucket, SettingKind};
use jiff::Timestamp;

const WARNINGS_MAX: usize = 20;

/// Describes the lifecycle rules that will delete or transition the selected keys of `bucket` after a restore.
/// `with_settings` says that the restore also returns the settings to `point`.
pub async fn restore_warnings(
    client: &Client,
    bucket: &Bucket,
    point: Point,
    selection: &Selection,
    with_settings: bool,
) -> Result<Vec<String>, Failure> {
    let mut past = None;
    if with_settings && !is_secondary_site(client).await? {
        let mut all = client.past_settings(bucket, point).await?.into_iter();
        let found = all.find(|it| it.setting == SettingId::Stored(SettingKind::Lifecycle));
        past = found.and_then(|it| it.past);
    }
    let lifecycle = match past {
        Some(SettingValue::Lifecycle(lifecycle, _)) => Some(lifecycle),
        Some(_) => None,
        None => client.lifecycle(bucket).await?,
    };
    let rules = lifecycle.map(|it| it.rules).unwrap_or_default();
    Ok(warnings(&rules, selection, client.write_time_ms()))
}

/// Deletions come first, and the earliest of them first, so that the limit does not hide them.
fn warnings(rules: &[Rule], selection: &Selection, now_ms: u64) -> Vec<String> {
    let mut actions: Vec<(&Rule, Due, Option<&String>)> = Vec::new();
    for rule in rules.iter().filter(|rule| rule.enabled && overlaps(selection, &rule.filter)) {
        actions.extend(rule.expiration.map(|due| (rule, due, None)));
        actions.extend(rule.transitions.iter().map(|(due, class)| (rule, *due, Some(class))));
    }
    actions.sort_by_key(|(_, due, class)| (class.is_some(), due.time_ms(now_ms, DAY_MS)));
    let mut warnings = Vec::new();
    for &(rule, due, class) in actions.iter().take(WARNINGS_MAX) {
        let action = match class {
            Some(class) => format!("move {} to {class}", objects(&rule.filter)),
            None => format!("delete {}", objects(&rule.filter)),
        };
        warnings.push(format!("lifecycle rule {:?} will {action} {}", rule.id, when(due, now_ms)));
    }
    if actions.len() > WARNINGS_MAX {
        warnings
            .push(format!("{} lifecycle actions in all apply to restored objects", actions.len()));
    }
    warnings
}

fn overlaps(selection: &Selection, filter: &Filter) -> bool {
    let prefix = filter.prefix.as_deref().unwrap_or_default().as_bytes();
    selection.texts().iter().any(|it| it.as_bytes().starts_with(prefix))
        || selection.contains(prefix)
}

fn objects(filter: &Filter) -> String {
    let prefix = filter.prefix.as_ref().filter(|prefix| !prefix.is_empty());
    let under = prefix.map(|prefix| format!(" under {prefix:?}")).unwrap_or_default();
    let is_narrowed =
        !filter.tags.is_empty() || filter.larger_than.or(filter.smaller_than).is_some();
    format!("restored objects{under}{}", if is_narrowed { " that match its filter" } else { "" })
}

fn when(due: Due, now_ms: u64) -> String {
    match due {
        Due::Days(0) => "within a day".to_owned(),
        Due::Days(1) => "once they are 1 day old".to_owned(),
        Due::Days(days) => format!("once they are {days} days old"),
        Due::Date(time_ms) if time_ms <= now_ms => "at its next scan".to_owned(),
        Due::Date(time_ms) => {
            let time = Timestamp::from_millisecond(i64::try_from(time_ms).unwrap_or(i64::MAX));
            format!("on {}", time.unwrap_or(Timestamp::MAX).strftime("%Y-%m-%d"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expiry(prefix: &str, due: Due) -> Rule {
        let filter = Filter { prefix: Some(prefix.to_owned()), ..Filter::default() };
        Rule { id: "r\n".into(), enabled: true, filter, expiration: Some(due), ..Rule::default() }
    }

    #[test]
    fn only_enabled_rules_that_overlap_the_selection_warn() {
        let mut rules = Vec::from(["", "a/", "a/b/", "c/"].map(|it| expiry(it, Due::Days(1))));
        rules.push(Rule { enabled: false, ..expiry("", Due::Days(1)) });
        assert_eq!(warnings(&rules, &Selection::Prefix("a/".into()), 0).len(), 3);
        assert_eq!(warnings(&rules, &Selection::Key("a/".into()), 0).len(), 2);
    }

    #[test]
    fn many_rules_do_not_hide_the_earliest_deletion() {
        let mut rules = vec![expiry("", Due::Days(900)); 999];
        rules.push(expiry("a/", Due::Date(0)));
        let found = warnings(&rules, &Selection::Prefix(String::new()), 5);
        let first =
            r#"lifecycle rule "r\n" will delete restored objects under "a/" at its next scan"#;
        assert_eq!((found[0].as_str(), found.len()), (first, WARNINGS_MAX + 1));
    }
}
