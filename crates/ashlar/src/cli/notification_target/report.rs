//! Formats notification targets for a terminal.

use crate::cli::iam::time;
use crate::cli::output::format::{printable, span, table};
use ashlar_api::iam::Secret;
use ashlar_api::targets::{AddTarget, AddedTarget, Backlog, TargetInfo, Targets};

const HEADS: [&str; 8] = ["NAME", "KIND", "ENDPOINT", "BUCKETS", "BACKLOG", "LAG", "LOST", "STATE"];
const BUCKETS_SHOWN: usize = 3;
pub(crate) const INCOMPLETE: &str =
    "A metadata node did not respond in time, so backlogs may be larger than shown.";

/// The ARN, a generated secret and the next steps.
pub(super) fn added(request: &AddTarget, added: &AddedTarget) -> String {
    let (name, arn) = (printable(&request.name), printable(&added.arn));
    let mut text = format!("ARN             {arn}\n");
    if let Some(Secret(secret)) = &added.signing_secret {
        text += &format!("Signing secret  {}\n\n", printable(secret));
        text += "Save the signing secret now. It cannot be shown again.\n";
    }
    let account = request.account.as_deref().map(|name| format!(" --account {}", printable(name)));
    let (what, command) = match request.access_key {
        Some(_) => ("replicate a bucket", format!("ashlar replication add BUCKET {name}/BUCKET")),
        None => ("send a bucket's events", format!("mc event add ALIAS/BUCKET {arn}")),
    };
    text += &format!("\nTest the target, and then {what} to it:\n");
    text += &format!("  ashlar target test {name}{}\n", account.unwrap_or_default());
    text + &format!("  {command}\n")
}

/// A table, followed by the last errors. `with_accounts` shows names as `ACCOUNT/NAME`.
pub(super) fn listing(list: &Targets, with_accounts: bool) -> String {
    let name = |target: &TargetInfo| {
        let account = if with_accounts { format!("{}/", target.account) } else { String::new() };
        printable(&(account + &target.name))
    };
    let mut sections = vec![if list.targets.is_empty() {
        "There are no targets. Add one with `ashlar target add`.\n".to_owned()
    } else {
        table(&HEADS, list.targets.iter().map(|target| row(name(target), target)))
    }];
    let notes = list.targets.iter().flat_map(|target| notes(&name(target), &target.backlog));
    sections.push(notes.collect());
    if !list.is_complete {
        sections.push(format!("{INCOMPLETE}\n"));
    }
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

fn row(name: String, target: &TargetInfo) -> Vec<String> {
    let backlog = &target.backlog;
    let endpoint = match &target.topic {
        Some(topic) => format!("{} ({topic})", target.endpoint),
        None => target.endpoint.clone(),
    };
    let cells = [
        target.kind.clone(),
        endpoint,
        buckets(&backlog.buckets),
        backlog.events.to_string(),
        lag(backlog),
        lost(backlog),
        state(target).to_owned(),
    ];
    let cells = cells.iter().map(|cell| printable(if cell.is_empty() { "-" } else { cell }));
    std::iter::once(name).chain(cells).collect()
}

pub(crate) fn lag(backlog: &Backlog) -> String {
    if backlog.events == 0 { "-".to_owned() } else { span(backlog.lag_ms / 1000) }
}

fn buckets(names: &[String]) -> String {
    let (shown, rest) = names.split_at(names.len().min(BUCKETS_SHOWN));
    shown.join(",") + &if rest.is_empty() { String::new() } else { format!(",+{}", rest.len()) }
}

fn lost(backlog: &Backlog) -> String {
    match (backlog.lost_events, backlog.last_loss_ms) {
        (0, Some(_)) => "unknown".to_owned(),
        (count, _) => count.to_string(),
    }
}

fn state(target: &TargetInfo) -> &'static str {
    if target.kind == "missing" {
        "removed"
    } else if target.backlog.is_failing {
        "failing"
    } else if target.backlog.buckets.is_empty() {
        "unused"
    } else {
        "ok"
    }
}

pub(crate) fn notes(name: &str, backlog: &Backlog) -> Vec<String> {
    let error = backlog.last_error.as_deref().map(|error| {
        let at = backlog.last_error_ms.map(|ms| format!(" at {}", time(Some(ms))));
        format!("{name}: last error{}: {}\n", at.unwrap_or_default(), printable(error))
    });
    let loss =
        backlog.last_loss_ms.map(|ms| format!("{name}: last lost events at {}\n", time(Some(ms))));
    let refused = (backlog.refused_events > 0).then(|| {
        format!("{name}: refused events: {}; see `ashlar target refused`\n", backlog.refused_events)
    });
    error.into_iter().chain(refused).chain(loss).collect()
}

/// One line for `ashlar status`, if there are targets.
pub(crate) fn summary(list: &Targets) -> Option<String> {
    let backlogs = || list.targets.iter().map(|target| &target.backlog);
    let lag_ms = backlogs().map(|backlog| backlog.lag_ms).max()?;
    let failing = backlogs().filter(|backlog| backlog.is_failing).count();
    let waiting = backlogs().map(|backlog| backlog.events).fold(0, u64::saturating_add);
    let bound = if list.is_complete { "" } else { "at least " };
    let mut text = format!("{}, {failing} failing; backlog {bound}{waiting}", list.targets.len());
    if waiting > 0 {
        text += &format!(", lag {}", span(lag_ms / 1000));
    }
    if backlogs().any(|backlog| backlog.last_loss_ms.is_some()) {
        text += "; events were lost, see `ashlar target ls --all`";
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one_target(change: impl FnOnce(&mut TargetInfo)) -> Targets {
        let mut target = TargetInfo::default();
        (target.account, target.name) = ("research".to_owned(), "hook".to_owned());
        target.kind = "webhook".to_owned();
        change(&mut target);
        let mut list = Targets::default();
        (list.targets, list.is_complete) = (vec![target], true);
        list
    }

    #[test]
    fn control_characters_are_escaped() {
        let hostile = "a\u{1b}[2J\u{9b}\r\nb";
        let list = one_target(|target| {
            target.account = hostile.to_owned();
            target.topic = Some(hostile.to_owned());
            target.backlog.last_error = Some(hostile.to_owned());
        });
        let text = listing(&list, true);
        assert_eq!(text.matches(r"a\u{1b}[2J\u{9b}\r\nb").count(), 4, "{text}");
        assert!(!text.replace('\n', "").contains(char::is_control), "{text}");
    }

    #[test]
    fn an_uncounted_loss_and_an_incomplete_list_are_reported() {
        let mut list = one_target(|target| target.backlog.last_loss_ms = Some(0));
        list.is_complete = false;
        let text = listing(&list, false);
        assert!(text.contains("unknown") && text.contains(INCOMPLETE), "{text}");
        let line = summary(&list).unwrap();
        assert!(line.contains("at least 0; events were lost"), "{line}");
    }

    #[test]
    fn the_summary_needs_a_target() {
        assert_eq!(summary(&Targets::default()), None);
        let list = one_target(|target| {
            (target.backlog.events, target.backlog.lag_ms) = (12, 90_000);
            target.backlog.is_failing = true;
        });
        assert_eq!(summary(&list).unwrap(), "1, 1 failing; backlog 12, lag 90 s");
    }
}
