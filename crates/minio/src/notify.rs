//! Translates `MINIO_NOTIFY_TYPE_OPTION_ID` variables into targets. No message quotes a value, because it may be a secret.

mod connection_string;
mod kinds;
mod options;
#[cfg(test)]
mod tests;

use ashlar_api::targets::AddTarget;
use kinds::{KINDS, Kind};
use options::Options;
use std::collections::BTreeMap;
use std::io;

/// The beginning of all variables.
pub const PREFIX: &str = "MINIO_NOTIFY_";
/// The id of a target whose variables have none.
const DEFAULT_ID: &str = "_";

/// The result of [`translate`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Translation {
    /// Each is named `ID-TYPE`, because MinIO's ids are unique only within a type.
    pub targets: Vec<AddTarget>,
    /// Variables without effect, differences from MinIO, and the reasons for omitted targets.
    pub warnings: Vec<String>,
}

/// `read` returns the content of a certificate or key file.
pub fn translate(
    variables: &BTreeMap<String, String>,
    read: &dyn Fn(&str) -> io::Result<String>,
) -> Translation {
    let (mut translation, mut groups) = (Translation::default(), BTreeMap::new());
    for (name, value) in variables.iter().filter(|(_, value)| !value.is_empty()) {
        match split(name) {
            Ok((kind, option, id)) => {
                let group = groups.entry((kind.name, id));
                group.or_insert_with(|| Options::new(kind, id, read)).set(option, value);
            }
            Err(reason) => translation.warnings.push(format!("{name} is ignored: {reason}")),
        }
    }
    for options in groups.into_values() {
        options.add_to(&mut translation);
    }
    translation
}

/// The type, option and id of a variable. Options and ids both contain underscores, so the longest option wins.
fn split(name: &str) -> Result<(&'static Kind, &'static str, &str), &'static str> {
    let parts = name.strip_prefix(PREFIX).and_then(|rest| rest.split_once('_'));
    let (word, rest) = parts.unwrap_or_default();
    let kind = KINDS.iter().find(|kind| kind.word == word);
    let kind =
        kind.ok_or("the supported types are WEBHOOK, KAFKA, NATS, AMQP, REDIS and POSTGRES")?;
    let candidates = kind.option_names().filter_map(|option| match rest.strip_prefix(option)? {
        "" => Some((kind, option, DEFAULT_ID)),
        suffix => Some((kind, option, suffix.strip_prefix('_')?)),
    });
    candidates.max_by_key(|(_, option, _)| option.len()).ok_or("the option is unknown")
}
