//! The `ReplicationConfiguration` document and the `x-amz-replication-status` header.

use super::tagging::{OBJECT_TAGS_MAX, render_set};
use super::{AttributeHeaders, Resource, SettingResource};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{document, set};
use crate::protocol::xml::{Element, Xml, parse_setting};
use ashlar_types::notification::TargetName;
use ashlar_types::replication::{DESTINATIONS_MAX, Destination, Replication, Rule, Status};
use ashlar_types::{
    Attribute, AttributeKind, BucketSetting, KEY_BYTES_MAX, STANDARD_CLASS, STORAGE_CLASSES,
    SettingKind,
};
use http::StatusCode;

const ROOT: &str = "ReplicationConfiguration";
const ARN_PREFIX: &str = "arn:aws:s3:::";
const DOCUMENT_BYTES_MAX: usize = 256 << 10;
const RULES_MAX: usize = 100;
/// For all rules together. Every write to the bucket reads them.
const TEXT_BYTES_MAX: usize = 16 << 10;
const ID_BYTES_MAX: usize = 255;
const ROLE_BYTES_MAX: usize = 2048;
/// Options that cannot be changed, by their path in a rule, with the value that holds.
const FIXED: [(&[&str], &str); 5] = [
    (&["ExistingObjectReplication"], "Enabled"),
    (&["SourceSelectionCriteria", "SseKmsEncryptedObjects"], "Enabled"),
    (&["SourceSelectionCriteria", "ReplicaModifications"], "Enabled"),
    (&["Destination", "Metrics"], "Enabled"),
    (&["Destination", "ReplicationTime"], "Disabled"),
];

pub(crate) const BUCKET: SettingResource = Resource {
    parameter: "replication",
    kind: SettingKind::Replication,
    parse: |body| Ok(Some(BucketSetting::Replication(Box::new(parse(body)?)))),
    render: |setting| match setting {
        Some(BucketSetting::Replication(setting)) if !setting.rules.is_empty() => {
            Ok(document(ROOT, |xml| render(xml, setting)))
        }
        _ => Err(Code::ReplicationConfigurationNotFoundError.into()),
    },
    put_status: StatusCode::OK,
};

pub(crate) const HEADERS: AttributeHeaders = AttributeHeaders {
    kind: AttributeKind::ReplicationStatus,
    parse: |_| Ok(None),
    is_copied: |_| Ok(false),
    render: |answer, attribute| {
        let Attribute::ReplicationStatus(status) = attribute else { return };
        set(answer, "x-amz-replication-status", status_name(*status));
    },
};

pub(crate) fn status_name(status: Status) -> &'static str {
    match status {
        Status::Completed => "COMPLETED",
        Status::Pending => "PENDING",
        Status::Failed => "FAILED",
        Status::Replica => "REPLICA",
    }
}

/// Validates rules and names those without an id. The destinations of the result have not been contacted.
pub fn setting_of(role: String, mut rules: Vec<Rule>) -> S3Result<Replication> {
    let mut setting = Replication::default();
    for rule in &rules {
        check_rule(rule)?;
        match setting.destinations.iter().find(|destination| rule.names(destination)) {
            Some(known) if known.storage_class != rule.storage_class => {
                return invalid("all rules for one destination must have the same storage class");
            }
            Some(_) => {}
            None => {
                let mut new = Destination::default();
                (new.target, new.bucket) = (rule.target.clone(), rule.bucket.clone());
                new.storage_class.clone_from(&rule.storage_class);
                setting.destinations.push(new);
            }
        }
    }
    for (what, count, limit) in [
        ("rules", rules.len(), RULES_MAX),
        ("destinations", setting.destinations.len(), DESTINATIONS_MAX),
        ("bytes of text in its rules", rules.iter().map(text_bytes).sum(), TEXT_BYTES_MAX),
        ("bytes in its role", role.len(), ROLE_BYTES_MAX),
    ] {
        if count > limit {
            return invalid(format!("the configuration has {count} {what}; the limit is {limit}"));
        }
    }
    super::assign_ids(rules.iter_mut().map(|rule| &mut rule.id).collect())?;
    (setting.role, setting.rules) = (role, rules);
    Ok(setting)
}

fn check_rule(rule: &Rule) -> S3Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let is_bucket = (3..=255).contains(&rule.bucket.len()) && rule.bucket.bytes().all(is_allowed);
    if !TargetName::is_valid(&rule.target) || !is_bucket {
        return invalid(
            "a destination is TARGET/BUCKET: the name of a target, and of a bucket there",
        );
    }
    if rule.id.len() > ID_BYTES_MAX || rule.id.contains(char::is_control) {
        return invalid(format!(
            "an id has at most {ID_BYTES_MAX} bytes and no control characters"
        ));
    }
    if rule.prefix.as_ref().is_some_and(|it| it.len() > KEY_BYTES_MAX)
        || rule.tags.len() > OBJECT_TAGS_MAX
    {
        return invalid(format!(
            "a filter has a prefix of at most {KEY_BYTES_MAX} bytes and at most {OBJECT_TAGS_MAX} tags"
        ));
    }
    if !rule.tags.is_empty() && (rule.sends_markers || rule.sends_deletes) {
        return invalid("a rule that selects by tags cannot replicate deletes or delete markers");
    }
    match rule.storage_class.as_deref() {
        Some(class) if class != STANDARD_CLASS && !STORAGE_CLASSES.contains(&class) => {
            Err(Code::InvalidStorageClass.into())
        }
        _ => Ok(()),
    }
}

fn text_bytes(rule: &Rule) -> usize {
    let tags = rule.tags.iter().flat_map(|(name, value)| [name, value]);
    [&rule.id, &rule.target, &rule.bucket]
        .into_iter()
        .chain(&rule.prefix)
        .chain(tags)
        .map(String::len)
        .sum()
}

fn parse(body: &[u8]) -> S3Result<Replication> {
    let root = parse_setting(body, ROOT, DOCUMENT_BYTES_MAX)?;
    root.check_children(&["Role"], &["Rule"])?;
    let rules = root.children.iter().filter(|child| child.name == "Rule").map(parse_rule);
    let rules = rules.collect::<S3Result<Vec<_>>>()?;
    if rules.is_empty() {
        return malformed(
            "a configuration needs a <Rule>; use DeleteBucketReplication to remove all",
        );
    }
    setting_of(root.text("Role").unwrap_or_default(), rules)
}

fn parse_rule(element: &Element) -> S3Result<Rule> {
    let deletes = ["DeleteMarkerReplication", "DeleteReplication"];
    let others = ["ID", "Priority", "Status", "Prefix", "Filter", "Destination"];
    let fixed = ["ExistingObjectReplication", "SourceSelectionCriteria"];
    element.check_children(&[&deletes[..], &others, &fixed].concat(), &[])?;
    for (path, value) in FIXED {
        let option = path.iter().try_fold(element, |parent, name| parent.child(name));
        if option.and_then(|it| it.text("Status")).is_some_and(|status| status != value) {
            return Err(S3Error::not_implemented(format!("{} other than {value}", path.join("/"))));
        }
    }
    let mut rule = Rule::default();
    (rule.id, rule.priority) =
        (element.text("ID").unwrap_or_default(), element.integer("Priority")?);
    (rule.is_enabled, rule.is_legacy) = (is_enabled(element)?, element.child("Filter").is_none());
    match element.child("Filter") {
        Some(_) if element.child("Prefix").is_some() => {
            return malformed("a rule has either <Filter> or <Prefix>");
        }
        Some(filter) => parse_filter(filter, &mut rule)?,
        None => rule.prefix = element.raw_text("Prefix").map(str::to_owned),
    }
    let [markers, deletes] = deletes.map(|name| element.child(name).map(is_enabled).transpose());
    // As in S3, the first version of the document replicates delete markers by default.
    (rule.sends_markers, rule.sends_deletes) =
        (markers?.unwrap_or(rule.is_legacy), deletes? == Some(true));
    match element.child("Destination") {
        Some(destination) => parse_destination(destination, &mut rule).map(|()| rule),
        None => malformed("a rule needs a <Destination>"),
    }
}

fn is_enabled(element: &Element) -> S3Result<bool> {
    match element.text("Status").as_deref() {
        Some("Enabled") => Ok(true),
        Some("Disabled") => Ok(false),
        _ => malformed(format!("<{}> needs the <Status> Enabled or Disabled", element.name)),
    }
}

fn parse_filter(filter: &Element, rule: &mut Rule) -> S3Result<()> {
    filter.check_children(&["Prefix", "Tag", "And"], &[])?;
    // MinIO's clients write all three, and leave two empty.
    let conditions = match Vec::from_iter(filter.children.iter().filter(|it| !it.is_empty()))[..] {
        [and] if and.name == "And" => and.check_children(&["Prefix"], &["Tag"]).map(|()| and)?,
        [] | [_] => filter,
        _ => return malformed("a filter with several conditions needs <And>"),
    };
    rule.prefix = conditions.raw_text("Prefix").map(str::to_owned);
    for tag in conditions.children.iter().filter(|it| it.name == "Tag" && !it.is_empty()) {
        tag.check_children(&["Key", "Value"], &[])?;
        let (name, value) = (tag.raw_text("Key").unwrap_or_default(), tag.raw_text("Value"));
        let repeated = rule.tags.insert(name.to_owned(), value.unwrap_or_default().to_owned());
        if name.is_empty() || repeated.is_some() {
            return invalid("each tag of a filter needs its own <Key>");
        }
    }
    Ok(())
}

fn parse_destination(element: &Element, rule: &mut Rule) -> S3Result<()> {
    for lacking in ["Account", "EncryptionConfiguration"] {
        if element.child(lacking).is_some() {
            return Err(S3Error::not_implemented(format!("Destination/{lacking}")));
        }
    }
    let known =
        ["Bucket", "StorageClass", "AccessControlTranslation", "Metrics", "ReplicationTime"];
    element.check_children(&known, &[])?;
    let arn = element.text("Bucket").unwrap_or_default();
    let Some((target, bucket)) = arn.strip_prefix(ARN_PREFIX).and_then(|it| it.split_once('/'))
    else {
        return invalid(format!(
            "the destination must be {ARN_PREFIX}TARGET/BUCKET; see `ashlar target add` and `ashlar target ls`"
        ));
    };
    (rule.target, rule.bucket) = (target.to_owned(), bucket.to_owned());
    rule.storage_class = element.text("StorageClass").filter(|class| !class.is_empty());
    Ok(())
}

fn render(xml: &mut Xml, setting: &Replication) {
    xml.text("Role", &setting.role);
    for rule in &setting.rules {
        xml.element("Rule", |xml| render_rule(xml, rule));
    }
}

fn render_rule(xml: &mut Xml, rule: &Rule) {
    let status =
        |xml: &mut Xml, is_on| xml.text("Status", if is_on { "Enabled" } else { "Disabled" });
    let conditions = |xml: &mut Xml| {
        xml.each("Prefix", &rule.prefix);
        render_set(xml, &rule.tags);
    };
    xml.text("ID", &rule.id);
    xml.each("Priority", rule.priority);
    status(xml, rule.is_enabled);
    match rule.tags.len() + usize::from(rule.prefix.is_some()) {
        _ if rule.is_legacy => conditions(xml),
        0 | 1 => xml.element("Filter", conditions),
        _ => xml.element("Filter", |xml| xml.element("And", conditions)),
    }
    xml.element("Destination", |xml| {
        xml.text("Bucket", format!("{ARN_PREFIX}{}/{}", rule.target, rule.bucket));
        xml.each("StorageClass", &rule.storage_class);
    });
    if !(rule.is_legacy && rule.sends_markers) {
        xml.element("DeleteMarkerReplication", |xml| status(xml, rule.sends_markers));
    }
    if rule.sends_deletes {
        xml.element("DeleteReplication", |xml| status(xml, true));
    }
}

fn invalid<T>(message: impl Into<String>) -> S3Result<T> {
    Err(S3Error::new(Code::InvalidArgument, message))
}

fn malformed<T>(message: impl Into<String>) -> S3Result<T> {
    Err(S3Error::new(Code::MalformedXML, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: &str = "<Tag><Key>k</Key><Value>v</Value></Tag>";
    const MARKERS: &str =
        "<DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>";

    fn rule_to(bucket: &str, rest: &str) -> String {
        format!(
            "<Rule><Status>Enabled</Status><Destination><Bucket>{bucket}</Bucket></Destination>{rest}</Rule>"
        )
    }

    fn rule(rest: &str) -> String {
        rule_to("arn:aws:s3:::far/photos", rest)
    }

    fn setting(rules: &str) -> S3Result<Replication> {
        parse(format!("<{ROOT}><Role>any</Role>{rules}</{ROOT}>").as_bytes())
    }

    #[test]
    fn a_configuration_reads_back_as_it_was_stored() {
        let filters = [
            "<Prefix> a&amp;</Prefix>".to_owned(),
            format!("<Priority>2</Priority><Filter><And><Prefix>b</Prefix>{TAG}</And></Filter>"),
            format!("<Filter><Prefix>c</Prefix><And></And><Tag></Tag></Filter>{MARKERS}"),
            format!("<Filter>{TAG}</Filter>"),
            "<Filter/><DeleteReplication><Status>Enabled</Status></DeleteReplication>".to_owned(),
        ];
        let parsed = setting(&filters.map(|filter| rule(&filter)).concat()).unwrap();
        let summary = |it: &Rule| {
            format!("{:?} {} {} {}", it.prefix, it.tags.len(), it.sends_markers, it.sends_deletes)
        };
        assert_eq!(
            Vec::from_iter(parsed.rules.iter().map(summary)),
            [
                "Some(\" a&\") 0 true false",
                "Some(\"b\") 1 false false",
                "Some(\"c\") 0 true false",
                "None 1 false false",
                "None 0 false true"
            ]
        );
        assert_eq!(parsed.destinations.len(), 1);
        assert_eq!(
            parse(Xml::document(ROOT, |xml| render(xml, &parsed)).as_bytes()).unwrap(),
            parsed
        );
    }

    #[test]
    fn invalid_and_unsupported_configurations_are_refused() {
        let destinations = (0..=DESTINATIONS_MAX)
            .map(|number| rule_to(&format!("{ARN_PREFIX}far/abc{number}"), ""));
        let existing =
            "<ExistingObjectReplication><Status>Disabled</Status></ExistingObjectReplication>";
        for (text, code) in [
            (String::new(), Code::MalformedXML),
            (rule("<Prefix/><Filter/>"), Code::MalformedXML),
            (rule(&format!("<Filter><Prefix>a</Prefix>{TAG}</Filter>")), Code::MalformedXML),
            (
                rule("<DeleteReplication><Status>Yes</Status></DeleteReplication>"),
                Code::MalformedXML,
            ),
            (rule_to("arn:aws:s3:::photos", ""), Code::InvalidArgument),
            (rule_to("arn:aws:s3:::far/a/../b", ""), Code::InvalidArgument),
            (rule(&format!("<Filter>{TAG}</Filter>{MARKERS}")), Code::InvalidArgument),
            (rule("<ID>a</ID>").repeat(2), Code::InvalidArgument),
            (rule("").repeat(RULES_MAX + 1), Code::InvalidArgument),
            (destinations.collect(), Code::InvalidArgument),
            (rule(existing), Code::NotImplemented),
        ] {
            assert_eq!(setting(&text).unwrap_err().code, code, "{text}");
        }
    }
}
