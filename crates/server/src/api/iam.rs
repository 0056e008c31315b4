//! Accounts, users, keys and policies. `ashlar-iam` authorises and validates each operation.

mod accounts;
pub(super) mod actor;
mod explain;
mod groups;
mod keys;
mod policies;
mod users;

use crate::api::services::Routes;
use ashlar_api::iam as api;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_ACCOUNTS, accounts::list);
    routes.add(&api::CREATE_ACCOUNT, accounts::create);
    routes.add(&api::UPDATE_ACCOUNT, accounts::update);
    routes.add(&api::DELETE_ACCOUNT, accounts::delete);
    routes.add(&api::LIST_USERS, users::list);
    routes.add(&api::GET_USER, users::get);
    routes.add(&api::CREATE_USER, users::create);
    routes.add(&api::DELETE_USER, users::delete);
    groups::add(routes);
    routes.add(&api::LIST_KEYS, keys::list);
    routes.add(&api::CREATE_KEY, keys::create);
    routes.add(&api::UPDATE_KEY, keys::update);
    routes.add(&api::SET_KEY_SECRET, keys::set_secret);
    routes.add(&api::DELETE_KEY, keys::delete);
    routes.add(&api::REVOKE_SESSIONS, keys::revoke_sessions);
    routes.add(&api::LIST_POLICIES, policies::list);
    routes.add(&api::GET_POLICY, policies::get);
    routes.add(&api::PUT_POLICY, policies::put);
    routes.add(&api::CHECK_POLICY, policies::check);
    routes.add(&api::DELETE_POLICY, policies::delete);
    routes.add(&api::ATTACH_POLICY, policies::set_attached::<true>);
    routes.add(&api::DETACH_POLICY, policies::set_attached::<false>);
    routes.add(&api::SET_INLINE_POLICY, policies::set_inline);
    routes.add(&api::EXPLAIN, explain::explain);
}
