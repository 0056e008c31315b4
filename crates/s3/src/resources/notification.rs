//! The `NotificationConfiguration` document.

use super::{Resource, SettingResource};
use crate::event_names;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::document;
use crate::protocol::xml::{Element, Xml, parse_setting};
use ashlar_types::notification::{Notifications, Rule, RuleElement, TargetName, wildcard_filter};
use ashlar_types::{BucketSetting, KEY_BYTES_MAX, SettingKind};
use http::StatusCode;
use std::collections::BTreeSet;

const ROOT: &str = "NotificationConfiguration";
const DOCUMENT_BYTES_MAX: usize = 256 << 10;
const RULES_MAX: usize = 100;
const TARGETS_MAX: usize = 16;
/// Ranges compare every event with these, which costs more than a literal filter.
const WILDCARD_RULES_MAX: usize = 20;
/// For the texts of all rules together. Every range of the bucket stores them.
const TEXT_BYTES_MAX: usize = 32 << 10;
const ID_BYTES_MAX: usize = 255;
const DUPLICATE: &str = "An object key name filtering rule defined with overlapping prefixes, overlapping suffixes, or \
    overlapping combinations of prefixes and suffixes for the same event types.";
/// The element of a rule, and that of its ARN.
const ELEMENTS: [(RuleElement, &str, &str); 3] = [
    (RuleElement::Queue, "QueueConfiguration", "Queue"),
    (RuleElement::Topic, "TopicConfiguration", "Topic"),
    (RuleElement::Function, "CloudFunctionConfiguration", "CloudFunction"),
];

pub(crate) const BUCKET: SettingResource = Resource {
    parameter: "notification",
    kind: SettingKind::Notifications,
    parse: |body| Ok(Some(BucketSetting::Notifications(Notifications::new(0, parse(body)?)))),
    render: |setting| {
        Ok(document(ROOT, |xml| {
            if let Some(BucketSetting::Notifications(setting)) = setting {
                setting.rules.iter().for_each(|rule| render(xml, rule));
            }
        }))
    },
    put_status: StatusCode::OK,
};

/// Refuses an ARN of another account, which would otherwise select the owner's target of that name.
pub(crate) fn check_accounts(setting: &Notifications, owner: &str) -> S3Result<()> {
    for rule in &setting.rules {
        if split_arn(&rule.arn).is_some_and(|(account, _)| !account.is_empty() && account != owner)
        {
            return invalid(format!(
                "{:?} is not in the account {owner}, which owns the bucket",
                rule.arn
            ));
        }
    }
    Ok(())
}

fn parse(body: &[u8]) -> S3Result<Vec<Rule>> {
    let root = parse_setting(body, ROOT, DOCUMENT_BYTES_MAX)?;
    if root.child("EventBridgeConfiguration").is_some() {
        return Err(S3Error::not_implemented("EventBridge"));
    }
    root.check_children(&[], &ELEMENTS.map(|(_, name, _)| name))?;
    let mut rules = Vec::new();
    for (element, name, arn_name) in ELEMENTS {
        for child in root.children.iter().filter(|child| child.name == name) {
            rules.push(parse_rule(child, element, arn_name)?);
        }
    }
    check_limits(&rules)?;
    check_distinct(&rules)?;
    super::assign_ids(rules.iter_mut().map(|rule| &mut rule.id).collect())?;
    Ok(rules)
}

fn check_limits(rules: &[Rule]) -> S3Result<()> {
    let targets: BTreeSet<&str> = rules.iter().map(|rule| rule.target.as_str()).collect();
    let wildcards = rules.iter().filter(|rule| rule.has_wildcards()).count();
    for (what, count, limit) in [
        ("rules", rules.len(), RULES_MAX),
        ("rules with wildcards", wildcards, WILDCARD_RULES_MAX),
        ("targets", targets.len(), TARGETS_MAX),
        ("bytes of text", rules.iter().map(Rule::text_bytes).sum(), TEXT_BYTES_MAX),
    ] {
        if count > limit {
            return invalid(format!("the configuration has {count} {what}; the limit is {limit}"));
        }
    }
    Ok(())
}

/// `mc event add` leaves this check to the server, and `--ignore-existing` recognises MinIO's text.
fn check_distinct(rules: &[Rule]) -> S3Result<()> {
    let mut seen = BTreeSet::new();
    for Rule { arn, events, prefix, suffix, .. } in rules {
        if !seen.insert((arn, BTreeSet::from_iter(events), prefix, suffix)) {
            return invalid(DUPLICATE.to_owned());
        }
    }
    Ok(())
}

fn parse_rule(child: &Element, element: RuleElement, arn_name: &str) -> S3Result<Rule> {
    child.check_children(&["Id", arn_name, "Filter"], &["Event"])?;
    let mut rule = Rule::default();
    (rule.element, rule.id) = (element, child.text("Id").unwrap_or_default());
    if rule.id.len() > ID_BYTES_MAX || rule.id.contains(char::is_control) {
        return invalid(format!(
            "an id has at most {ID_BYTES_MAX} bytes and no control characters"
        ));
    }
    rule.arn = child.text(arn_name).unwrap_or_default();
    let Some((_, target)) = split_arn(&rule.arn) else {
        return invalid(format!(
            "<{arn_name}> must be an ARN such as arn:aws:sqs:REGION:ACCOUNT:NAME; see `ashlar target ls`"
        ));
    };
    rule.target = target.to_owned();
    rule.events = child.texts("Event");
    if rule.events.is_empty() {
        return invalid("a rule needs an <Event>, such as s3:ObjectCreated:*".to_owned());
    }
    if rule.events.iter().all(|event| event.starts_with(event_names::ACCESSED)) {
        return Err(S3Error::not_implemented("a notification of reads"));
    }
    rule.types = event_names::select(rule.events.iter().map(String::as_str), rule.is_minio())
        .or_else(invalid)?;
    if let Some(filter) = child.child("Filter") {
        [rule.prefix, rule.suffix] = parse_filter(filter)?;
    }
    check_wildcards(&rule)?;
    Ok(rule.without_literal_match())
}

fn check_wildcards(rule: &Rule) -> S3Result<()> {
    if rule.has_wildcards() {
        wildcard_filter(&rule.prefix, &rule.suffix).or_else(|error| invalid(error.to_string()))?;
    } else if rule.prefix.contains('*') || rule.suffix.contains('*') {
        return invalid(format!(
            "a filter for an S3 ARN has no wildcards; omit the *, write %2A for the character itself, or use arn:minio:sqs::{}:TYPE",
            rule.target
        ));
    }
    Ok(())
}

/// The account, which may be empty, and the name of the target.
fn split_arn(arn: &str) -> Option<(&str, &str)> {
    let (account, name) = match *arn.split(':').collect::<Vec<_>>() {
        ["arn", "aws", "sqs" | "sns", _, account, name]
        | ["arn", "aws", "lambda", _, account, "function", name] => (account, name),
        ["arn", "minio", "sqs", _, name, _] => ("", name),
        _ => return None,
    };
    TargetName::is_valid(name).then_some((account, name))
}

/// The prefix and the suffix.
fn parse_filter(filter: &Element) -> S3Result<[String; 2]> {
    filter.check_children(&["S3Key"], &[])?;
    let mut values = [None, None];
    if let Some(key) = filter.child("S3Key") {
        key.check_children(&[], &["FilterRule"])?;
        for rule in &key.children {
            rule.check_children(&["Name", "Value"], &[])?;
            let name = rule.text("Name").unwrap_or_default().to_ascii_lowercase();
            let Some(index) = ["prefix", "suffix"].iter().position(|known| *known == name) else {
                return invalid("the name of a filter rule must be prefix or suffix".to_owned());
            };
            let value = rule.raw_text("Value").unwrap_or_default();
            if values[index].replace(value).is_some() || value.len() > KEY_BYTES_MAX {
                return invalid(format!(
                    "a filter has one {name}, of at most {KEY_BYTES_MAX} bytes"
                ));
            }
        }
    }
    Ok(values.map(|value| value.unwrap_or_default().to_owned()))
}

fn render(xml: &mut Xml, rule: &Rule) {
    let names = ELEMENTS.into_iter().find(|(element, ..)| *element == rule.element);
    let (_, name, arn_name) = names.unwrap_or(ELEMENTS[0]);
    let mut filters = vec![("prefix", &rule.prefix), ("suffix", &rule.suffix)];
    filters.retain(|(_, value)| !value.is_empty());
    xml.element(name, |xml| {
        xml.text("Id", &rule.id);
        xml.text(arn_name, &rule.arn);
        xml.each("Event", &rule.events);
        if !filters.is_empty() {
            xml.element("Filter", |xml| xml.element("S3Key", |xml| render_filters(xml, &filters)));
        }
    });
}

fn render_filters(xml: &mut Xml, filters: &[(&str, &String)]) {
    for (name, value) in filters {
        xml.element("FilterRule", |xml| {
            xml.text("Name", name);
            xml.text("Value", value);
        });
    }
}

fn invalid<T>(message: String) -> S3Result<T> {
    Err(S3Error::new(Code::InvalidArgument, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::notification::EventType;

    const ARN: &str = "arn:aws:sqs:us-east-1:000000000000:hook";
    const CREATED: &str = "<Event>s3:ObjectCreated:*</Event>";

    fn queue(arn: &str, rest: &str) -> String {
        format!("<QueueConfiguration><Queue>{arn}</Queue>{rest}</QueueConfiguration>")
    }

    fn rules(text: &str) -> S3Result<Vec<Rule>> {
        parse(format!("<{ROOT}>{text}</{ROOT}>").as_bytes())
    }

    fn filter(rules: &[(&str, &str)]) -> String {
        let rule = |(name, value): &(&str, &str)| {
            format!("<FilterRule><Name>{name}</Name><Value>{value}</Value></FilterRule>")
        };
        format!(
            "{CREATED}<Filter><S3Key>{}</S3Key></Filter>",
            String::from_iter(rules.iter().map(rule))
        )
    }

    #[test]
    fn a_configuration_reads_back_as_it_was_stored() {
        let function = "<CloudFunctionConfiguration><Id>rule-1</Id><Event>s3:ObjectRemoved:Delete</Event>\
            <CloudFunction>arn:aws:lambda:::function:f</CloudFunction></CloudFunctionConfiguration>";
        let parsed =
            rules(&(queue(ARN, &filter(&[("Prefix", " a&amp;"), ("suffix", ".x")])) + function))
                .unwrap();
        let fields = Vec::from_iter(
            parsed.iter().map(|rule| [&rule.id, &rule.target, &rule.prefix, &rule.suffix]),
        );
        assert_eq!(fields, [["rule-2", "hook", " a&", ".x"], ["rule-1", "f", "", ""]]);
        let text = Xml::document(ROOT, |xml| parsed.iter().for_each(|rule| render(xml, rule)));
        assert_eq!(parse(text.as_bytes()).unwrap(), parsed);
    }

    #[test]
    fn a_wildcard_means_what_it_means_in_the_store_of_the_arn() {
        let types = |arn| rules(&queue(arn, CREATED)).unwrap()[0].types;
        let selected = |arn| {
            [EventType::Copy, EventType::PutTags, EventType::Delete]
                .map(|kind| types(arn).contains(kind))
        };
        assert_eq!(selected(ARN), [true, false, false]);
        assert_eq!(selected("arn:minio:sqs::hook:webhook"), [true, true, false]);
    }

    #[test]
    fn invalid_configurations_are_refused() {
        let targets = String::from_iter(
            (0..=TARGETS_MAX).map(|number| queue(&format!("{ARN}{number}"), CREATED)),
        );
        let long = "a".repeat(KEY_BYTES_MAX);
        let many = |count, prefix: &str| {
            String::from_iter((0..count).map(|number: usize| {
                queue(ARN, &filter(&[("prefix", &format!("{prefix}{number}"))]))
            }))
        };
        assert!(rules(&many(RULES_MAX, "")).is_ok());
        for text in [
            queue(ARN, ""),
            queue(ARN, "<Event>s3:ObjectCreated</Event>"),
            queue("https://example.com", CREATED),
            queue("arn:aws:sqs:::a/b", CREATED),
            queue(ARN, &filter(&[("infix", "a")])),
            queue(ARN, &filter(&[("prefix", "a"), ("prefix", "b")])),
            queue(ARN, &filter(&[("prefix", &format!("{long}a"))])),
            queue(ARN, &filter(&[("suffix", "*.jpg")])),
            queue("arn:minio:sqs::a:webhook", &filter(&[("prefix", &"?".repeat(128))])),
            many(WILDCARD_RULES_MAX + 1, "*").replace(ARN, "arn:minio:sqs::a:webhook"),
            many(33, &long[2..]),
            queue(ARN, CREATED).repeat(2),
            String::from_iter(
                ["a", "b"]
                    .map(|name| queue(&format!("{ARN}{name}"), &format!("<Id>a</Id>{CREATED}"))),
            ),
            many(RULES_MAX + 1, ""),
            targets,
        ] {
            assert_eq!(rules(&text).unwrap_err().code, Code::InvalidArgument, "{text}");
        }
        let foreign = Notifications::new(0, rules(&queue(ARN, CREATED)).unwrap());
        assert!(check_accounts(&foreign, "111111111111").is_err());
    }
}
