//! The configuration reference. Types and descriptions come from the source of the configuration structs; the defaults and the
//! list of keys come from the parser.

use super::page::{assert_current, item, repository, sources};
use ashlar::config::NodeConfig;
use bytesize::ByteSize;
use std::time::Duration;
use toml::Value;

const INTRODUCTION: &str = "\
# Configuration reference

`ashlar server --config FILE` reads one TOML file at start. Unknown keys are errors, and command-line options override
the file. Sizes and durations are integers (bytes, seconds) or strings with a unit, such as `\"10GiB\"` and `\"30s\"`.
Keys are shown with their defaults, if they have one. Every section is optional; a key marked *required* must be set if
its section is present.
";

/// Every required key, and no other.
const MINIMAL: &str = r#"
dir = "d"
s3.sign_on.oidc = { issuer = "i", client_id = "c" }
s3.sign_on.ldap = { url = "u", base_dn = "b", policies = {} }
join = { seed = "s", token_file = "t" }
founding = { cluster = "c", nodes = [{ id = 1, name = "n", zone = "z", address = "a", roles = [] }] }
"#;

/// A TOML table, and the struct that it is parsed into.
struct Section {
    /// Empty for the top level.
    path: Vec<String>,
    field: Field,
    keys: Vec<Field>,
}

#[derive(Default)]
struct Field {
    name: String,
    rust_type: String,
    description: String,
}

impl Field {
    /// The type inside any `Option` or `Vec`.
    fn element(&self) -> &str {
        self.rust_type.trim_end_matches('>').rsplit('<').next().unwrap()
    }

    fn toml_type(&self) -> String {
        let element = match self.element() {
            "bool" => "boolean",
            "u16" | "u32" | "u64" | "usize" => "integer",
            "String" | "Role" => "string",
            "PathBuf" => "path",
            other => panic!("add the TOML type of {other} here"),
        };
        if self.rust_type.contains("Map<") {
            format!("table of arrays of {element}s")
        } else if self.rust_type.contains("Vec<") {
            format!("array of {element}s")
        } else {
            element.to_owned()
        }
    }
}

/// The fields of a struct that appear in the file; `None` if there is no such struct.
fn fields(code: &str, name: &str) -> Option<Vec<Field>> {
    let body = code.split_once(&format!("pub struct {name} {{\n"))?.1.split_once("\n}")?.0;
    let (mut fields, mut comment, mut is_skipped) = (Vec::new(), Vec::new(), false);
    for line in body.lines().map(str::trim) {
        is_skipped |= line == "#[serde(skip)]";
        comment.extend(line.strip_prefix("/// "));
        if let Some((name, rust_type)) =
            line.strip_prefix("pub ").and_then(|it| it.split_once(": "))
        {
            let description = std::mem::take(&mut comment).join(" ");
            let rust_type = rust_type.trim_end_matches(',').to_owned();
            if !std::mem::take(&mut is_skipped) {
                fields.push(Field { name: name.to_owned(), rust_type, description });
            }
        }
    }
    Some(fields)
}

impl Section {
    fn all() -> Vec<Self> {
        let code = ["crates/server/src", "crates/iam/src/sign_on"]
            .map(|dir| sources(&repository().join(dir)))
            .concat();
        Self::below(
            &code,
            Vec::new(),
            Field { rust_type: "NodeConfig".to_owned(), ..Field::default() },
        )
    }

    fn below(code: &str, path: Vec<String>, field: Field) -> Vec<Self> {
        let mut section = Self { keys: fields(code, field.element()).unwrap(), path, field };
        let names: Vec<&str> = section.keys.iter().map(|key| key.name.as_str()).collect();
        assert_eq!(names, section.accepted_keys(), "the source and the parser disagree");
        let tables = section.keys.extract_if(.., |key| fields(code, key.element()).is_some());
        let below = |table: Field| {
            let path = section.path.iter().chain([&table.name]).cloned().collect();
            Self::below(code, path, table)
        };
        let subsections: Vec<Self> = tables.flat_map(below).collect();
        std::iter::once(section).chain(subsections).collect()
    }

    fn header(&self) -> String {
        match self.path.join(".") {
            path if path.is_empty() => path,
            path if self.field.rust_type.contains("Vec<") => format!("[[{path}]]"),
            path => format!("[{path}]"),
        }
    }

    /// The keys that the parser offers when it rejects an unknown one.
    fn accepted_keys(&self) -> Vec<String> {
        let error =
            toml::from_str::<NodeConfig>(&format!("{}\nnonsense = 1", self.header())).unwrap_err();
        let expected = error.message().split_once("expected").unwrap().1;
        expected.split('`').skip(1).step_by(2).map(str::to_owned).collect()
    }

    fn get<'a>(&self, file: &'a Value, key: &str) -> Option<&'a Value> {
        let table = self.path.iter().try_fold(file, |table, name| table.get(name))?;
        table.get(0).unwrap_or(table).get(key)
    }

    fn item(&self, key: &Field) -> String {
        let (minimal, name): (Value, _) = (toml::from_str(MINIMAL).unwrap(), &key.name);
        let toml_type = key.toml_type();
        if self.get(&minimal, name).is_some() {
            return item(name, &[&toml_type, "*required*"], &key.description);
        }
        let Some(default) = self.default_of(key) else {
            return item(name, &[&toml_type], &key.description);
        };
        let note = match default.parse::<u64>() {
            Ok(count @ 1024..) if name.contains("bytes") => ByteSize(count).to_string(),
            Ok(count @ 61..) if name.ends_with("seconds") => {
                humantime::format_duration(Duration::from_secs(count)).to_string()
            }
            // Other defaults show their type.
            _ if ["[]", "{}"].contains(&default.as_str()) || toml_type.contains("path") => {
                toml_type
            }
            _ => String::new(),
        };
        item(&format!("{name} = {default}"), &[&note], &key.description)
    }

    fn default_of(&self, key: &Field) -> Option<String> {
        let config: NodeConfig = toml::from_str(MINIMAL).unwrap();
        match self.get(&Value::try_from(&config).unwrap(), &key.name) {
            Some(value) => Some(value.to_string()),
            None if key.rust_type.starts_with("Option<") => None,
            // not serialized at its default, so that older releases can read the file
            None => {
                let debug = format!("{config:#?}");
                let table = debug.split_once(self.field.element()).unwrap().1;
                let value = table.split_once(&format!(" {}: ", key.name)).unwrap().1;
                Some(value.split_once(",\n").unwrap().0.to_owned())
            }
        }
    }
}

#[test]
fn the_page_is_current() {
    let mut page = INTRODUCTION.to_owned();
    for section in Section::all() {
        if !section.path.is_empty() {
            page += &format!("\n## `{}`\n\n{}\n", section.header(), section.field.description);
        }
        page += "\n";
        page.extend(section.keys.iter().map(|key| section.item(key)));
    }
    assert_current("configuration.md", &page);
}
