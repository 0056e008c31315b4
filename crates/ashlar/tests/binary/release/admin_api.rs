//! The released operations of the admin API keep their routes, policy actions, fields and values.

use super::pins::assert_kept;
use serde_json::Value;
use std::collections::BTreeSet;

#[test]
fn operations_and_their_fields_are_kept() {
    let document = ashlar_api::openapi(&ashlar_server::api::operations());
    let mut lines = BTreeSet::new();
    for (route, operations) in entries(&document["paths"]) {
        for (method, operation) in entries(operations) {
            let name = format!("{method} {route}");
            lines.insert(format!("{name}: {} {}", operation["x-action"], operation["x-scope"]));
            let mut add = |part: &str, schema| {
                describe(&document, &format!("{name} {part}"), schema, &mut lines);
            };
            for parameter in items(&operation["parameters"]) {
                add(&format!("?{}", parameter["name"].as_str().unwrap()), &parameter["schema"]);
            }
            add("request", &operation["requestBody"]["content"]["application/json"]["schema"]);
            add(
                "response",
                &operation["responses"]["200"]["content"]["application/json"]["schema"],
            );
        }
    }
    assert_kept(
        "admin-api.txt",
        &[include_str!("ff765750/admin-api.txt"), include_str!("6d50f151/admin-api.txt")],
        &lines,
    );
}

/// Adds a line for each type and each constant that the schema allows at or below `path`.
fn describe(document: &Value, path: &str, schema: &Value, lines: &mut BTreeSet<String>) {
    let types = items(&schema["type"]).chain([&schema["type"]]).filter_map(Value::as_str);
    lines.extend(types.map(|kind| format!("{path}: {kind}")));
    let constants = items(&schema["enum"]).chain(schema.get("const"));
    lines.extend(constants.map(|value| format!("{path}: {value}")));
    let referenced = schema["$ref"].as_str().map(|to| document.pointer(&to[1..]).unwrap());
    let variants = ["oneOf", "anyOf", "allOf"].into_iter().flat_map(|key| items(&schema[key]));
    for inner in variants.chain(referenced) {
        describe(document, path, inner, lines);
    }
    for (name, field) in entries(&schema["properties"]) {
        describe(document, &format!("{path}.{name}"), field, lines);
    }
    for element in ["items", "additionalProperties"].into_iter().filter_map(|key| schema.get(key)) {
        describe(document, &format!("{path}[]"), element, lines);
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
