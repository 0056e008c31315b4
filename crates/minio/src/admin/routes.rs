//! The table of admin routes, and advice for the routes that are not served.

use super::call::{Call, Reply};
use super::error::{Error, Result};
use super::{groups, info, policies, service_accounts as keys, users};
use ashlar_types::identity::{Group, User};
use http::StatusCode;
use std::pin::Pin;

type Handler = for<'a> fn(&'a mut Call<'_>) -> Pin<Box<dyn Future<Output = Reply> + Send + 'a>>;

/// Words in a path, and the alternative. The first match counts.
const ADVICE: &[(&[&str], &str)] = &[
    (&["trace"], "use `ashlar trace`"),
    (&["idp"], "configure sign-on in the configuration file of `ashlar server`"),
    (&["config"], "edit the configuration file of `ashlar server`"),
    (&["replication", "remote-target"], "use `ashlar target add` and `ashlar replication`"),
    (&["import", "job"], "to copy from another store, use `ashlar migrate`"),
    (&["export"], "use `ashlar backup save`"),
    (&["kms"], "use `ashlar kms`"),
    (&["usage", "accountinfo"], "use `ashlar account usage`"),
    (&["health", "info", "metrics", "top/"], "use `ashlar status`"),
    (&["heal", "rebalance"], "repair and rebalancing are automatic; see `ashlar status`"),
    (&["pools"], "use `ashlar node` and `ashlar disk`"),
    (&["service", "update", "log"], "use the service manager that runs `ashlar server`"),
];

/// The name of a route in logs and metrics, and its handler.
pub(super) fn find(method: &str, path: &str) -> Result<(&'static str, Handler)> {
    macro_rules! routes {
        ($($method:literal $path:pat => $name:ident, $handler:expr $(, $argument:expr)?;)+) => {
            match (method, path) {
                $(($method, $path) => {
                    let handler: Handler = |call| Box::pin($handler(call $(, $argument)?));
                    Ok((stringify!($name), handler))
                })+
                _ => Err(unsupported(method, path)),
            }
        };
    }
    routes! {
        "PUT" "add-user" => PutUser, users::put;
        "DELETE" "remove-user" => DeleteUser, users::delete;
        "GET" "user-info" => GetUser, users::get;
        "GET" "list-users" => ListUsers, users::list;
        "PUT" "set-user-status" => SetUserStatus, users::set_status::<User>, "accessKey";
        "PUT" "update-group-members" => UpdateGroupMembers, groups::update;
        "GET" "group" => GetGroup, groups::get;
        "GET" "groups" => ListGroups, groups::list;
        "PUT" "set-group-status" => SetGroupStatus, users::set_status::<Group>, "group";
        "PUT" "add-canned-policy" => PutPolicy, policies::put;
        "DELETE" "remove-canned-policy" => DeletePolicy, policies::delete;
        "GET" "info-canned-policy" => GetPolicy, policies::get;
        "GET" "list-canned-policies" => ListPolicies, policies::list;
        "PUT" "set-user-or-group-policy" => SetPolicies, policies::replace;
        "POST" "idp/builtin/policy/attach" => AttachPolicies, policies::associate, true;
        "POST" "idp/builtin/policy/detach" => DetachPolicies, policies::associate, false;
        "GET" "idp/builtin/policy-entities" => ListPolicyEntities, policies::entities;
        "PUT" "add-service-account" => CreateServiceAccount, keys::create;
        "POST" "update-service-account" => UpdateServiceAccount, keys::update;
        "DELETE" "delete-service-account" => DeleteServiceAccount, keys::delete;
        "GET" "info-service-account" | "info-access-key" => GetServiceAccount, keys::get;
        "GET" "list-service-accounts" => ListServiceAccounts, keys::list;
        "GET" "list-access-keys-bulk" => ListServiceAccounts, keys::list_by_user;
        "GET" "info" => GetServerInfo, info::server;
        "GET" "get-bucket-quota" => GetBucketQuota, info::quota;
        "PUT" "set-bucket-quota" => SetBucketQuota, info::set_quota;
    }
}

fn unsupported(method: &str, path: &str) -> Error {
    let found = ADVICE.iter().find(|(words, _)| words.iter().any(|word| path.contains(word)));
    let advice = found.map_or("see `ashlar --help`", |(_, advice)| advice);
    let message = format!("ashlar does not support the admin call {method} {path:.64}: {advice}");
    Error::new(StatusCode::NOT_IMPLEMENTED, "NotImplemented", message)
}
