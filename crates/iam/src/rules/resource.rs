//! The common properties of users, groups, roles, policies and OIDC providers.

use ashlar_auth::Directory;
use ashlar_types::Tags;
use ashlar_types::identity::{Group, ManagedPolicy, OidcProvider, Permissions, Role, Stored, User};

/// The account of the built-in policies.
pub(super) const BUILT_IN: &str = "aws";

/// An entity that IAM actions apply to. Requests identify it by a *reference*: the name of a user,
/// group or role, or the ARN of anything else.
pub trait Resource: Stored + Clone {
    /// Its name within action names, such as `User`.
    const NOUN: &'static str;
    /// Its name within ARNs and messages, such as `user`.
    const LABEL: &'static str;
    /// Whether its reference is an ARN.
    const BY_ARN: bool;
    /// The maximum number in an account.
    const QUOTA: usize;

    /// The unique id.
    fn id(&self) -> &str;
    /// The name, which is unique within the account.
    fn name(&self) -> &str;
    /// The ARN.
    fn arn(&self) -> String;
    /// The tags, if this type has any.
    fn tags(&self) -> Option<&Tags> {
        None
    }
    /// Resolves a reference among the entities that `account` can see.
    fn find<'a>(directory: &'a Directory, account: &str, reference: &str) -> Option<&'a Self> {
        directory.named(account, reference)
    }
}

/// A resource with a name and a path of the caller's choice.
pub trait Named: Resource {
    /// The maximum length of a name.
    const NAME_MAX: usize;

    /// An entity that has no name yet.
    fn unnamed(id: String, account: &str, created_ms: u64) -> Self;
    /// Sets the name and path.
    fn rename(&mut self, name: &str, path: &str);
    /// The path.
    fn path(&self) -> &str;
    /// The creation time.
    fn created_ms(&self) -> u64;
}

/// A user, group or role.
pub trait Holder: Named {
    /// Its policies.
    fn permissions(&self) -> &Permissions;
    /// Its policies, for changing.
    fn permissions_mut(&mut self) -> &mut Permissions;
}

/// A resource that can be tagged.
pub trait Tagged: Resource {
    /// Its tags, for changing.
    fn tags_mut(&mut self) -> &mut Tags;
}

macro_rules! named {
    ($type:ident, $noun:literal, $label:literal, by_arn: $by_arn:literal, quota: $quota:literal,
     name_max: $name_max:literal $(, $tags:ident $(, $find:ident)?)?) => {
        impl Resource for $type {
            const NOUN: &'static str = $noun;
            const LABEL: &'static str = $label;
            const BY_ARN: bool = $by_arn;
            const QUOTA: usize = $quota;

            fn id(&self) -> &str { &self.id }
            fn name(&self) -> &str { &self.name }
            fn arn(&self) -> String { $type::arn(self) }
            $(
                fn tags(&self) -> Option<&Tags> { Some(&self.$tags) }
                $(fn find<'a>(directory: &'a Directory, account: &str, arn: &str) -> Option<&'a Self> {
                    $find(directory, account, arn)
                })?
            )?
        }

        impl Named for $type {
            const NAME_MAX: usize = $name_max;

            fn unnamed(id: String, account: &str, created_ms: u64) -> Self {
                Self { id, account: account.to_owned(), created_ms, ..Self::default() }
            }
            fn rename(&mut self, name: &str, path: &str) {
                (self.name, self.path) = (name.to_owned(), path.to_owned());
            }
            fn path(&self) -> &str { &self.path }
            fn created_ms(&self) -> u64 { self.created_ms }
        }

        $(impl Tagged for $type {
            fn tags_mut(&mut self) -> &mut Tags { &mut self.$tags }
        })?
    };
}

named!(User, "User", "user", by_arn: false, quota: 20_000, name_max: 64, tags);
named!(Group, "Group", "group", by_arn: false, quota: 500, name_max: 128);
named!(Role, "Role", "role", by_arn: false, quota: 5_000, name_max: 64, tags);
named!(ManagedPolicy, "Policy", "policy", by_arn: true, quota: 5_000, name_max: 128, tags, find_policy);

fn find_policy<'a>(
    directory: &'a Directory,
    account: &str,
    arn: &str,
) -> Option<&'a ManagedPolicy> {
    directory
        .managed_policy(arn)
        .filter(|policy| policy.account == account || policy.account == BUILT_IN)
}

macro_rules! holders {
    ($($type:ident),+) => {
        $(impl Holder for $type {
            fn permissions(&self) -> &Permissions { &self.permissions }
            fn permissions_mut(&mut self) -> &mut Permissions { &mut self.permissions }
        })+
    };
}

holders!(User, Group, Role);

impl Resource for OidcProvider {
    const NOUN: &'static str = "OpenIDConnectProvider";
    const LABEL: &'static str = "oidc-provider";
    const BY_ARN: bool = true;
    const QUOTA: usize = 100;

    fn id(&self) -> &str {
        &self.id
    }

    fn name(&self) -> &str {
        self.url.split_once("://").map_or(&self.url, |(_scheme, rest)| rest)
    }

    fn arn(&self) -> String {
        format!("arn:aws:iam::{}:{}/{}", self.account, Self::LABEL, self.name())
    }

    fn tags(&self) -> Option<&Tags> {
        Some(&self.tags)
    }

    fn find<'a>(directory: &'a Directory, account: &str, arn: &str) -> Option<&'a Self> {
        directory.list::<Self>(account).find(|provider| provider.arn() == arn)
    }
}

impl Tagged for OidcProvider {
    fn tags_mut(&mut self) -> &mut Tags {
        &mut self.tags
    }
}

/// The user or role that has exactly this ARN, in any account.
pub(super) fn by_arn<'a, T: Holder>(directory: &'a Directory, arn: &str) -> Option<&'a T> {
    let (account, name) = (arn.split(':').nth(4)?, arn.rsplit('/').next()?);
    directory.named::<T>(account, name).filter(|found| found.arn() == arn)
}
