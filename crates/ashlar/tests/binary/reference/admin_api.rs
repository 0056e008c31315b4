//! The admin API reference, generated from the OpenAPI document.

use super::page::{assert_current, item};
use ashlar_api::PREFIX;
use serde_json::Value;

/// Each scope, and how it checks the policy action.
const SCOPES: [(&str, &str); 3] = [
    (
        "cluster",
        "The action is checked on the resource `*`, and the caller must belong to the first account.",
    ),
    (
        "account",
        "The action is checked on the resource `*`. The operation acts within the caller's account.",
    ),
    ("resource", "The action is checked on the subject of the request."),
];

#[test]
fn the_page_is_current() {
    let mut specs = ashlar_server::api::operations();
    specs.sort_by_key(|spec| spec.path);
    let document = ashlar_api::openapi(&specs);
    let mut page = include_str!("admin_api.txt").to_owned();
    let mut sections = SCOPES.map(|(scope, check)| format!("\n### Scope `{scope}`\n\n{check}\n\n"));
    for spec in specs {
        let (method, path) = (spec.method.as_str(), spec.path);
        let operation = &document["paths"][format!("{PREFIX}{path}")][method.to_lowercase()];
        let scope = SCOPES.iter().position(|(scope, _)| operation["x-scope"] == *scope).unwrap();
        let description = format!("{}. `{}`", spec.summary, spec.action);
        sections[scope] += &item(&format!("{method} {path}"), &[&fields(operation)], &description);
    }
    page += &sections.concat();
    assert_current("admin-api.md", &page);
}

fn fields(operation: &Value) -> String {
    let query = operation["parameters"].as_array().into_iter().flatten();
    let query = query.map(|field| (field["name"].as_str().unwrap(), field["required"] == true));
    let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
    let is_required = |name: &str| {
        schema["required"].as_array().is_some_and(|names| names.contains(&name.into()))
    };
    let body = schema["properties"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, _)| (name.as_str(), is_required(name)));
    let mut fields: Vec<_> = query
        .chain(body)
        .map(
            |(name, required)| if required { format!("**`{name}`**") } else { format!("`{name}`") },
        )
        .collect();
    fields.sort();
    fields.join(", ")
}
