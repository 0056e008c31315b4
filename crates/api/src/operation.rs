//! The declaration of an operation, shared by the server, the client and the OpenAPI document.

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use std::marker::PhantomData;

/// The common prefix of all paths.
pub const PREFIX: &str = "/api/v1";

/// An operation with request type `Q` and response type `R`.
#[derive(Debug)]
pub struct Operation<Q, R> {
    /// The part that does not depend on the types.
    pub spec: Spec,
    types: PhantomData<fn(Q) -> R>,
}

impl<Q: JsonSchema, R: JsonSchema> Operation<Q, R> {
    /// An operation that changes nothing. `Q` must be a flat struct, because it travels in the query string.
    pub const fn get(
        path: &'static str,
        action: &'static str,
        scope: Scope,
        summary: &'static str,
    ) -> Self {
        let (request, response) = (Q::json_schema, SchemaGenerator::subschema_for::<R>);
        let spec = Spec { method: Method::Get, path, action, scope, summary, request, response };
        Self { spec, types: PhantomData }
    }

    /// An operation whose request is a JSON body.
    pub const fn post(
        path: &'static str,
        action: &'static str,
        scope: Scope,
        summary: &'static str,
    ) -> Self {
        let mut operation = Self::get(path, action, scope, summary);
        operation.spec.method = Method::Post;
        operation
    }
}

/// The route, permission and documentation of an operation.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// The HTTP method.
    pub method: Method,
    /// The path below [`PREFIX`].
    pub path: &'static str,
    /// The policy action, such as `admin:ChangeDisks`.
    pub action: &'static str,
    /// How the action is checked.
    pub scope: Scope,
    /// One line for the reference.
    pub summary: &'static str,
    pub(crate) request: fn(&mut SchemaGenerator) -> Schema,
    pub(crate) response: fn(&mut SchemaGenerator) -> Schema,
}

/// The HTTP method of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// The request is the query string.
    Get,
    /// The request is the body.
    Post,
}

impl Method {
    /// The name in upper case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
        }
    }
}

/// The permission check that precedes the handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// The caller belongs to the first account and is allowed the action on `*`.
    Cluster,
    /// The caller is allowed the action on `*`. The handler acts within the caller's account.
    Account,
    /// The caller is authenticated. The handler checks the action against the resource in the request.
    Resource,
}

/// An object without fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Empty {}
