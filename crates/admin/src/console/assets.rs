//! The console's files, compiled into the binary.

use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE};

/// No inline code, no other origin, and no strings parsed as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; media-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types xml";

macro_rules! embed {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("../../console/", $name)))),*] };
}

const FILES: &[(&str, &str)] = embed![
    "access.js",
    "accounts.js",
    "activity.js",
    "api.js",
    "app.js",
    "attributes.js",
    "buckets.js",
    "changes.js",
    "chart.js",
    "deleted.js",
    "details.js",
    "dom.js",
    "encryption.js",
    "format.js",
    "forms.js",
    "groups.js",
    "history.js",
    "index.html",
    "jobs.js",
    "log.js",
    "logo.svg",
    "migration.js",
    "move.js",
    "nodes.js",
    "notifications.js",
    "objects.js",
    "overview.js",
    "past.js",
    "public.js",
    "replication.js",
    "requests.js",
    "restore-plan.js",
    "restore-settings.js",
    "restore.js",
    "rules.js",
    "s3.js",
    "search.js",
    "settings.js",
    "sign-in.js",
    "style.css",
    "targets.js",
    "ui.js",
    "upload.js",
    "versions.js",
];

pub(super) fn find(path: &str) -> Option<Response> {
    let wanted = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    let &(name, text) = FILES.iter().find(|(name, _)| *name == wanted)?;
    let kind = match name.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Some(([(CONTENT_TYPE, kind), (CONTENT_SECURITY_POLICY, POLICY)], text).into_response())
}
