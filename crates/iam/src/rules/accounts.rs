//! Accounts. These functions check no permission: only cluster administrators may reach them.

use super::limits::check_name;
use super::resource::Resource;
use super::transaction::Transaction;
use crate::error::{Code, Result, ensure, missing};
use ashlar_auth::Directory;
use ashlar_types::account_quota::AccountQuota;
use ashlar_types::identity::{
    AccessKey, Account, FIRST_ACCOUNT, Group, ManagedPolicy, OidcProvider, Role, User,
};
use ashlar_types::notification::Target;

/// Finds an account by id or name.
pub fn find<'a>(directory: &'a Directory, name: &str) -> Result<&'a Account> {
    let by_name = || directory.accounts().find(|account| account.name.eq_ignore_ascii_case(name));
    directory.get(name).or_else(by_name).ok_or_else(|| missing("account", name))
}

/// Stores a new account and the key of its root.
pub fn create(tx: &mut Transaction<'_>, account: &Account, key: &AccessKey) -> Result<()> {
    let name = &account.name;
    check_name("account", name, 1..=64)?;
    let is_id = name.len() == FIRST_ACCOUNT.len() && name.bytes().all(|byte| byte.is_ascii_digit());
    ensure!(
        !is_id,
        ValidationError,
        "the name {name:?} looks like an account id; include a letter"
    );
    for name in [name, &account.id] {
        ensure!(
            find(tx.directory, name).is_err(),
            EntityAlreadyExists,
            "the account {name:?} already exists"
        );
    }
    if let Some(email) = &account.email {
        let is_valid = email.len() <= 254
            && email.contains('@')
            && email.bytes().all(|byte| byte.is_ascii_graphic());
        ensure!(is_valid, ValidationError, "{email:?} is not an email address");
        let mut emails = tx.directory.accounts().filter_map(|other| other.email.as_ref());
        ensure!(
            !emails.any(|other| other.eq_ignore_ascii_case(email)),
            EntityAlreadyExists,
            "another account has the address {email:?}"
        );
    }
    tx.save(account.clone());
    tx.save(key.clone());
    Ok(())
}

/// Stores a changed account.
pub fn update(tx: &mut Transaction<'_>, account: &Account) -> Result<()> {
    ensure!(
        !account.disabled || account.id != FIRST_ACCOUNT,
        InvalidInput,
        "the first account administers the cluster and cannot be disabled"
    );
    tx.save(account.clone());
    Ok(())
}

/// Deletes an account that has nothing but root keys. The caller checks that it owns no bucket.
///
/// The account must be disabled, so that it cannot create a bucket after that check.
pub fn delete(tx: &mut Transaction<'_>, id: &str) -> Result<()> {
    let directory = tx.directory;
    let account = find(directory, id)?;
    ensure!(
        account.id != FIRST_ACCOUNT,
        DeleteConflict,
        "the first account administers the cluster and cannot be deleted"
    );
    check_none::<User>(directory, account)?;
    check_none::<Group>(directory, account)?;
    check_none::<Role>(directory, account)?;
    check_none::<ManagedPolicy>(directory, account)?;
    check_none::<OidcProvider>(directory, account)?;
    ensure!(
        account.disabled,
        DeleteConflict,
        "the account {:?} is enabled; disable it first",
        account.name
    );
    for key in directory.keys_of(&account.id, None) {
        tx.remove_key(&key.id);
    }
    for target in directory.list::<Target>(&account.id) {
        tx.remove::<Target>(&target.id);
    }
    if directory.get::<AccountQuota>(&account.id).is_some() {
        tx.remove::<AccountQuota>(&account.id);
    }
    tx.remove::<Account>(&account.id);
    Ok(())
}

fn check_none<T: Resource>(directory: &Directory, account: &Account) -> Result<()> {
    let Some(entity) = directory.list::<T>(&account.id).next() else { return Ok(()) };
    let (account, label, name) = (&account.name, T::LABEL, entity.name());
    Err(Code::DeleteConflict.because(format_args!(
        "the account {account:?} still has the {label} {name:?}; delete that first"
    )))
}
