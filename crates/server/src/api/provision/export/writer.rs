//! Lays out a set-up file: one table for each named thing, and one line for each of its keys and rules.

use toml::Value;

const HEADER: &str = "# The set-up of an ashlar cluster, for `ashlar apply`.\n\
    # The variables are needed only to create a key or target, or to change its secrets.\n";

#[derive(Default)]
pub(super) struct Writer(String);

impl Writer {
    pub(super) fn section(&mut self, path: &[&str]) {
        let path = Vec::from_iter(path.iter().map(|name| key(name)));
        self.0.push_str(&format!("\n[{}]\n", path.join(".")));
    }

    pub(super) fn entry(&mut self, name: &str, value: &Value) {
        let text = match value {
            Value::Array(items) if items.iter().any(Value::is_table) => {
                format!("[\n{}]", String::from_iter(items.iter().map(|it| format!("  {it},\n"))))
            }
            _ => value.to_string(),
        };
        self.0.push_str(&format!("{} = {text}\n", key(name)));
    }

    pub(super) fn finish(self, omitted: &[String]) -> String {
        let comment =
            |what: &String| format!("# Not exported: {}\n", what.replace(char::is_control, " "));
        format!("{HEADER}{}{}", String::from_iter(omitted.iter().map(comment)), self.0)
    }
}

fn key(name: &str) -> String {
    let is_bare = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_bare { name.to_owned() } else { Value::from(name).to_string() }
}
