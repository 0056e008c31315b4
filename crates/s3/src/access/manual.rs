//! Generates the manual's table of operations by routing every method and subresource.

#![expect(clippy::disallowed_methods, reason = "this test maintains a file in the repository")]

use super::actions::{Subject, for_version, required};
use crate::protocol::request::{Request, query_of};
use crate::protocol::subresource;
use crate::routing::Operation;
use std::collections::BTreeSet;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/s3-compatibility.md");
const HEAD: &str = "| Operation | Action | Notes |\n|---|---|---|\n";

fn row(method: &str, target: &str, header: &str) -> Option<String> {
    let builder = http::Request::builder().method(method).uri(target).header(header, "abc/k");
    let (parts, ()) = builder.body(()).ok()?.into_parts();
    let query = query_of(&parts.uri).ok()?;
    let request = Request::parse(parts, query, &[]).ok()?;
    let operation = Operation::of(&request).ok()?;
    let (action, subject) = required(operation, &request.method);
    let notes = match operation {
        Operation::GetBucketSetting(_) => "The setting cannot be changed".to_owned(),
        Operation::ListReplicas | Operation::LinkReplicationSource | Operation::PutReplicas => {
            "For [replication](use/replication.md#permissions) between clusters".to_owned()
        }
        Operation::CopyObject | Operation::UploadPartCopy => {
            "The source is authorised like GetObject".to_owned()
        }
        _ if subject == Subject::EachKey => "Each key is authorised like DeleteObject".to_owned(),
        _ if for_version(action) != action => {
            format!("`{}` with a version id", for_version(action))
        }
        _ => String::new(),
    };
    Some(format!("| {} | `{action}` | {notes} |\n", operation.name()))
}

#[test]
fn the_table_of_operations_is_current() {
    let mut rows = BTreeSet::new();
    for parameter in subresource::parameters().chain(["", "list-type=2", "inventory&id=a"]) {
        for target in ["/", "/abc", "/abc/k"].map(|path| format!("{path}?{parameter}")) {
            for method in ["GET", "HEAD", "PUT", "POST", "DELETE"] {
                rows.extend(row(method, &target, "user-agent"));
                rows.extend(row(method, &target, "x-amz-copy-source"));
            }
        }
    }
    let page = std::fs::read_to_string(PAGE).expect("the page exists");
    let (before, rest) = page.split_once(HEAD).expect("the page has the table");
    let (_, after) = rest.split_once("\n\n").expect("text follows the table");
    let current = format!("{before}{HEAD}{}\n{after}", String::from_iter(rows));
    if std::env::var("ASHLAR_UPDATE_DOCS").is_ok_and(|value| value == "1") {
        return std::fs::write(PAGE, current).expect("the page is writable");
    }
    assert!(page == current, "run `ASHLAR_UPDATE_DOCS=1 cargo test -p ashlar-s3 --lib manual`");
}
