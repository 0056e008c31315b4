//! Builds the OpenAPI document from the declarations.

use crate::{ApiError, Method, PREFIX, Spec};
use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};

/// An OpenAPI 3.1 document that describes `specs`.
pub fn openapi(specs: &[Spec]) -> Value {
    let mut generator = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .into_generator();
    let mut paths = json!({});
    for spec in specs {
        paths[format!("{PREFIX}{}", spec.path)][spec.method.as_str().to_lowercase()] =
            operation(spec, &mut generator);
    }
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Ashlar admin API", "version": "1" },
        "security": [{ "sigv4": [] }],
        "paths": paths,
        "components": {
            "schemas": generator.take_definitions(true),
            "securitySchemes": { "sigv4": {
                "type": "apiKey",
                "in": "header",
                "name": "Authorization",
                "description": "AWS Signature Version 4 for the service `s3` in any region, with a signed body.",
            } },
        },
    })
}

fn operation(spec: &Spec, generator: &mut SchemaGenerator) -> Value {
    let content = |schema: Schema| json!({ "application/json": { "schema": schema } });
    let mut operation = json!({
        "operationId": spec.method.as_str().to_lowercase() + &spec.path.replace(['/', '-'], "_"),
        "summary": spec.summary,
        "tags": [spec.path.split('/').nth(1)],
        "x-action": spec.action,
        "x-scope": spec.scope,
        "responses": {
            "200": { "description": "Success", "content": content((spec.response)(generator)) },
            "default": { "description": "Error", "content": content(generator.subschema_for::<ApiError>()) },
        },
    });
    let request = (spec.request)(generator);
    match spec.method {
        Method::Get => operation["parameters"] = parameters(request.as_value()),
        Method::Post => {
            operation["requestBody"] = json!({ "required": true, "content": content(request) });
        }
    }
    operation
}

fn parameters(request: &Value) -> Value {
    let parameter = |(name, schema): (&String, &Value)| {
        let required =
            request["required"].as_array().is_some_and(|names| names.contains(&json!(name)));
        json!({ "name": name, "in": "query", "required": required, "schema": schema })
    };
    request["properties"].as_object().into_iter().flatten().map(parameter).collect()
}
