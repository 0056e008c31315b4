//! The variables of one target. Those that its translation does not take are reported.

use super::kinds::{Kind, why_ignored};
use super::{DEFAULT_ID, PREFIX, Translation};
use ashlar_api::targets::AddTarget;
use std::collections::BTreeMap;
use std::io;

pub(super) struct Options<'a> {
    kind: &'static Kind,
    id: &'a str,
    values: BTreeMap<&'static str, &'a str>,
    read: &'a dyn Fn(&str) -> io::Result<String>,
    /// How the target differs from MinIO's in a way that affects its consumers.
    pub(super) difference: Option<&'static str>,
}

impl<'a> Options<'a> {
    pub(super) fn new(
        kind: &'static Kind,
        id: &'a str,
        read: &'a dyn Fn(&str) -> io::Result<String>,
    ) -> Self {
        Self { kind, id, values: BTreeMap::new(), read, difference: None }
    }

    pub(super) fn set(&mut self, option: &'static str, value: &'a str) {
        self.values.insert(option, value);
    }

    pub(super) fn add_to(mut self, Translation { targets, warnings }: &mut Translation) {
        if !self.values.contains_key("ENABLE") {
            let reason = format!("{} is not set", self.variable("ENABLE"));
            warnings.extend(self.values.keys().map(|option| self.ignored(option, &reason)));
            return;
        }
        let name = format!("{}-{}", self.id, self.kind.name);
        match self.target(&name) {
            Ok(Some(target)) => {
                targets.push(target);
                warnings.extend(self.difference.map(|text| format!("the target {name} {text}")));
                let unused = self.values.iter().filter(|(_, value)| boolean(value) != Some(false));
                warnings
                    .extend(unused.map(|(option, _)| self.ignored(option, why_ignored(option))));
            }
            Ok(None) => {}
            Err(reason) => warnings.push(format!("cannot add the target {name}: {reason}")),
        }
    }

    pub(super) fn take(&mut self, option: &str) -> Option<&'a str> {
        self.values.remove(option)
    }

    pub(super) fn require(&mut self, option: &str) -> Result<&'a str, String> {
        self.take(option).ok_or_else(|| self.error(option, "is not set"))
    }

    pub(super) fn is_on(&mut self, option: &str) -> Result<bool, String> {
        self.take(option)
            .map_or(Some(false), boolean)
            .ok_or_else(|| self.error(option, "must be `on` or `off`"))
    }

    /// The content of the file that an option names.
    pub(super) fn file(&mut self, option: &str) -> Result<Option<String>, String> {
        let path = self.take(option);
        self.read_file(option, path)
    }

    pub(super) fn read_file(
        &self,
        option: &str,
        path: Option<&str>,
    ) -> Result<Option<String>, String> {
        let content = path.map(self.read).transpose();
        content.map_err(|error| {
            self.error(option, &format!("names a file that cannot be read: {}", error.kind()))
        })
    }

    pub(super) fn error(&self, option: &str, problem: &str) -> String {
        format!("{} {problem}", self.variable(option))
    }

    fn target(&mut self, name: &str) -> Result<Option<AddTarget>, String> {
        if !self.is_on("ENABLE")? {
            return Ok(None);
        }
        self.take("COMMENT");
        let (mut target, translate) = (AddTarget::default(), self.kind.translate);
        (target.name, target.replace) = (name.to_owned(), true);
        translate(self, &mut target)?;
        Ok(Some(target))
    }

    fn ignored(&self, option: &str, reason: &str) -> String {
        self.error(option, &format!("is ignored: {reason}"))
    }

    fn variable(&self, option: &str) -> String {
        let name = format!("{PREFIX}{}_{option}", self.kind.word);
        if self.id == DEFAULT_ID { name } else { format!("{name}_{}", self.id) }
    }
}

fn boolean(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "on" | "true" | "t" | "1" | "enabled" => Some(true),
        "off" | "false" | "f" | "0" | "disabled" => Some(false),
        _ => None,
    }
}
