//! Parses and validates a `LifecycleConfiguration`.

use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::time::parse_iso;
use crate::protocol::xml::{Element, parse_setting};
use ashlar_types::lifecycle::{
    Due, Filter, FilterForm, Lifecycle, Noncurrent, Rule, TRANSITION_CLASSES,
};
use ashlar_types::metering::DAY_MS;
use std::collections::BTreeSet;

const BYTES_MAX: usize = 512 * 1024;
const RULES_MAX: usize = 1000;
const ID_CHARS_MAX: usize = 255;
const KEPT_VERSIONS_MAX: u32 = 100;
const FILTERS: [&str; 3] = ["Prefix", "ObjectSizeGreaterThan", "ObjectSizeLessThan"];

/// Parses the body of PutBucketLifecycleConfiguration.
pub fn parse_lifecycle(body: &[u8]) -> S3Result<Lifecycle> {
    lifecycle_of(&root_of(body)?)
}

pub(super) fn lifecycle_of(root: &Element) -> S3Result<Lifecycle> {
    root.check_children(&[], &["Rule"])?;
    check(
        (1..=RULES_MAX).contains(&root.children.len()),
        Code::MalformedXML,
        "a lifecycle configuration has 1 to 1,000 rules",
    )?;
    let named = root.children.iter().filter_map(id_of);
    let mut ids = BTreeSet::new();
    for id in named {
        check(
            id.chars().count() <= ID_CHARS_MAX && ids.insert(id),
            Code::InvalidArgument,
            "rule IDs must be unique and at most 255 characters long",
        )?;
    }
    let mut unused = (1..).map(|number| format!("rule-{number}")).filter(|id| !ids.contains(id));
    let rules = root.children.iter().map(|element| {
        let id = id_of(element).or_else(|| unused.next()).unwrap_or_default();
        rule(element, id.clone())
            .map_err(|error| S3Error::new(error.code, format!("rule {id:?}: {}", error.message)))
    });
    Ok(Lifecycle { day_ms: DAY_MS, minimum_size: None, rules: rules.collect::<S3Result<_>>()? })
}

pub(super) fn root_of(body: &[u8]) -> S3Result<Element> {
    parse_setting(body, "LifecycleConfiguration", BYTES_MAX)
}

pub(super) fn id_of(rule: &Element) -> Option<String> {
    rule.raw_text("ID").filter(|id| !id.trim().is_empty()).map(str::to_owned)
}

pub(super) fn rule(element: &Element, id: String) -> S3Result<Rule> {
    element.check_children(
        &[
            "ID",
            "Status",
            "Prefix",
            "Filter",
            "Expiration",
            "NoncurrentVersionExpiration",
            "AbortIncompleteMultipartUpload",
        ],
        &["Transition", "NoncurrentVersionTransition"],
    )?;
    let status = element.text("Status").unwrap_or_default();
    check(
        status == "Enabled" || status == "Disabled",
        Code::MalformedXML,
        "<Status> must be Enabled or Disabled",
    )?;
    let empty =
        Rule { id, enabled: status == "Enabled", filter: filter(element)?, ..Rule::default() };
    let mut rule = empty.clone();
    for child in &element.children {
        add_action(&mut rule, child)?;
    }
    check(rule != empty, Code::InvalidRequest, "at least one action is required")?;
    let Filter { tags, larger_than, smaller_than, .. } = &rule.filter;
    let needs_object = !tags.is_empty() || larger_than.is_some() || smaller_than.is_some();
    check(
        !needs_object || (rule.abort_uploads_days.is_none() && rule.expired_markers != Some(true)),
        Code::InvalidRequest,
        "incomplete uploads and delete markers cannot be filtered by tag or size",
    )?;
    for (due, _) in &rule.transitions {
        let is_earlier = match (*due, rule.expiration) {
            (Due::Days(days), Some(Due::Days(end))) => days < end,
            (Due::Date(date), Some(Due::Date(end))) => date < end,
            (_, end) => end.is_none(),
        };
        check(
            is_earlier,
            Code::InvalidArgument,
            "a transition must precede the expiration, and both must use <Days> or both <Date>",
        )?;
    }
    Ok(rule)
}

fn add_action(rule: &mut Rule, action: &Element) -> S3Result<()> {
    match action.name.as_str() {
        "Expiration" => {
            action.check_children(&["Days", "Date", "ExpiredObjectDeleteMarker"], &[])?;
            let markers = action.text("ExpiredObjectDeleteMarker").map(|text| text.parse::<bool>());
            rule.expired_markers = markers.transpose().map_err(|_| Code::MalformedXML)?;
            if rule.expired_markers.is_none() || action.children.len() > 1 {
                check(
                    rule.expired_markers != Some(true),
                    Code::MalformedXML,
                    "<ExpiredObjectDeleteMarker> excludes <Days> and <Date>",
                )?;
                rule.expiration = Some(due(action, 1)?);
            }
        }
        "Transition" => {
            action.check_children(&["Days", "Date", "StorageClass"], &[])?;
            rule.transitions.push((due(action, 0)?, class(action)?));
        }
        "NoncurrentVersionExpiration" => {
            action.check_children(&["NoncurrentDays", "NewerNoncurrentVersions"], &[])?;
            rule.noncurrent_expiration = Some(noncurrent(action, 1)?);
        }
        "NoncurrentVersionTransition" => {
            action.check_children(
                &["NoncurrentDays", "NewerNoncurrentVersions", "StorageClass"],
                &[],
            )?;
            rule.noncurrent_transitions.push((noncurrent(action, 0)?, class(action)?));
        }
        "AbortIncompleteMultipartUpload" => {
            action.check_children(&["DaysAfterInitiation"], &[])?;
            rule.abort_uploads_days =
                Some(count(action, "DaysAfterInitiation", 1)?.ok_or(Code::MalformedXML)?);
        }
        _ => {}
    }
    Ok(())
}

fn filter(rule: &Element) -> S3Result<Filter> {
    let prefix = |element: &Element| -> S3Result<_> {
        // Ignoring nested elements would leave an empty prefix, which selects every object.
        element.child("Prefix").map_or(Ok(()), |prefix| prefix.check_children(&[], &[]))?;
        Ok(element.raw_text("Prefix").map(str::to_owned))
    };
    if rule.child("Prefix").is_some() {
        // MinIO's tools add an empty filter to such rules, and may omit it from rules for all objects.
        check(
            rule.child("Filter").is_none_or(Element::is_empty),
            Code::MalformedXML,
            "give either <Filter> or <Prefix>, not both",
        )?;
        return Ok(Filter { form: FilterForm::Legacy, prefix: prefix(rule)?, ..Filter::default() });
    }
    let Some(outer) = rule.child("Filter") else {
        return Ok(Filter { form: FilterForm::Single, ..Filter::default() });
    };
    check(outer.children.len() <= 1, Code::MalformedXML, "put several conditions in <And>")?;
    let (form, element) =
        outer.child("And").map_or((FilterForm::Single, outer), |and| (FilterForm::And, and));
    element.check_children(&FILTERS, &["Tag"])?;
    // Ignoring stray text would select every object.
    check(
        element.is_empty() || !element.children.is_empty(),
        Code::MalformedXML,
        "put the prefix in <Prefix>",
    )?;
    let (larger_than, smaller_than) =
        (element.integer::<u64>(FILTERS[1])?, element.integer::<u64>(FILTERS[2])?);
    check(
        larger_than.zip(smaller_than).is_none_or(|(low, high)| low < high),
        Code::InvalidArgument,
        "the size range is empty",
    )?;
    let mut filter =
        Filter { form, prefix: prefix(element)?, larger_than, smaller_than, ..Filter::default() };
    for tag in element.children.iter().filter(|child| child.name == "Tag") {
        tag.check_children(&["Key", "Value"], &[])?;
        let [key, value] =
            ["Key", "Value"].map(|name| tag.raw_text(name).unwrap_or_default().to_owned());
        check(
            !key.is_empty() && filter.tags.insert(key, value).is_none(),
            Code::InvalidRequest,
            "tag keys must be unique and not empty",
        )?;
    }
    Ok(filter)
}

fn due(action: &Element, least: u32) -> S3Result<Due> {
    match (count(action, "Days", least)?, action.text("Date")) {
        (Some(days), None) => Ok(Due::Days(days)),
        (None, Some(date)) => parse_iso(&date)
            .filter(|ms| ms.is_multiple_of(DAY_MS))
            .map(Due::Date)
            .ok_or_else(|| {
                S3Error::new(
                    Code::InvalidArgument,
                    "<Date> must be midnight UTC, such as 2030-01-01T00:00:00Z",
                )
            }),
        _ => Err(S3Error::new(
            Code::MalformedXML,
            format!("<{}> needs either <Days> or <Date>", action.name),
        )),
    }
}

fn noncurrent(action: &Element, least: u32) -> S3Result<Noncurrent> {
    let (days, keep) =
        (count(action, "NoncurrentDays", least)?, count(action, "NewerNoncurrentVersions", 1)?);
    check(days.or(keep).is_some(), Code::MalformedXML, "<NoncurrentDays> is missing")?;
    check(
        keep <= Some(KEPT_VERSIONS_MAX),
        Code::InvalidArgument,
        "<NewerNoncurrentVersions> is at most 100",
    )?;
    Ok(Noncurrent { days, keep })
}

fn count(element: &Element, name: &str, least: u32) -> S3Result<Option<u32>> {
    let Some(value) = element.integer::<i32>(name)? else { return Ok(None) };
    let value = u32::try_from(value).ok();
    check(
        value >= Some(least),
        Code::InvalidArgument,
        &format!("<{name}> must be at least {least}"),
    )?;
    Ok(value)
}

fn class(action: &Element) -> S3Result<String> {
    let class =
        action.text("StorageClass").filter(|class| TRANSITION_CLASSES.contains(&class.as_str()));
    class.ok_or_else(|| {
        S3Error::new(
            Code::MalformedXML,
            format!("<StorageClass> must be one of {}", TRANSITION_CLASSES.join(", ")),
        )
    })
}

fn check(holds: bool, code: Code, message: &str) -> S3Result<()> {
    if holds { Ok(()) } else { Err(S3Error::new(code, message.to_owned())) }
}
