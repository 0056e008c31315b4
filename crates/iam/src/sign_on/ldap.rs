//! Checks a password with an LDAP directory, and maps the user and its groups to policies.

use super::admission::Admission;
use super::ldap_client::{Entry, Filter, INVALID_CREDENTIALS, LdapClient, LdapError};
use super::settings::LdapSettings;
use crate::error::{Code, Error, Result, ensure};
use crate::rules::FederatedUser;
use ashlar_host::Host;
use ashlar_outbound::Outbound;
use ashlar_policy::dn::{Dn, is_attribute};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use url::Url;

const NAME_BYTES_MAX: usize = 255;
const PASSWORD_BYTES_MAX: usize = 1024;

/// An LDAP directory. Each sign-in has its own connection.
pub struct Ldap {
    settings: LdapSettings,
    server: Server,
    bind_password: String,
    policies: BTreeMap<Dn, Vec<String>>,
    outbound: Outbound,
    admission: Admission,
}

struct Server {
    name: String,
    port: u16,
    uses_start_tls: bool,
}

impl Ldap {
    /// Checks the settings without contacting the directory.
    pub fn new(
        host: &Host,
        settings: LdapSettings,
        bind_password: Option<String>,
        outbound: Outbound,
    ) -> Result<Self> {
        let server = Server::parse(&settings.url).ok_or_else(|| {
            Code::ValidationError
                .because("url must be ldaps://HOST[:PORT], or ldap://HOST[:PORT] for StartTLS")
        })?;
        ensure!(
            settings.bind_dn.is_some() == bind_password.is_some(),
            ValidationError,
            "set both bind_dn and bind_password_file, or neither"
        );
        check_searches(&settings)?;
        ensure!(
            !settings.policies.is_empty(),
            ValidationError,
            "policies must name at least one user or group"
        );
        let mut policies = BTreeMap::<_, Vec<_>>::new();
        for (dn, names) in &settings.policies {
            policies.entry(parse_dn("policies", dn)?).or_default().extend_from_slice(names);
        }
        let admission = Admission::new(host.clock.clone(), "LDAP server");
        let bind_password = bind_password.unwrap_or_default();
        Ok(Self { settings, server, bind_password, policies, outbound, admission })
    }

    /// Checks the name and password that the client at `source` has sent.
    pub async fn authenticate(
        &self,
        source: Option<IpAddr>,
        name: &str,
        password: &str,
    ) -> Result<FederatedUser> {
        // Servers accept an empty password as an anonymous bind, and some end a password at a NUL.
        for (what, text, max) in
            [("user name", name, NAME_BYTES_MAX), ("password", password, PASSWORD_BYTES_MAX)]
        {
            ensure!(
                (1..=max).contains(&text.len()) && !text.contains('\0'),
                ValidationError,
                "the {what} must have 1 to {max} bytes and no NUL character"
            );
        }
        let exchange = async {
            let mut client = self.connect().await?;
            let user = self.look_up(&mut client, name, password).await;
            client.unbind().await;
            user
        };
        self.admission.run(source, Box::pin(exchange)).await
    }

    async fn connect(&self) -> Result<LdapClient> {
        let Server { name, port, uses_start_tls } = &self.server;
        let mut stream =
            self.outbound.connect(name, *port).await.map_err(self.failed("connect"))?;
        if *uses_start_tls {
            stream = LdapClient::new(stream).start_tls().await.map_err(self.failed("StartTLS"))?;
        }
        let stream = self.outbound.encrypt(name, stream).await;
        stream.map(LdapClient::new).map_err(self.failed("TLS handshake"))
    }

    async fn look_up(
        &self,
        client: &mut LdapClient,
        entered: &str,
        password: &str,
    ) -> Result<FederatedUser> {
        let Entry { dn, values } = self.find_user(client, entered).await?;
        client.bind(&dn, password).await.map_err(|error| match error {
            LdapError::Refused(INVALID_CREDENTIALS) => wrong_credentials(),
            error => self.failed("bind as the user")(error),
        })?;
        // Many spellings find the same entry, so policies must see the directory's own.
        let name = values.into_iter().min().ok_or_else(|| {
            self.admission.failure(format_args!("{dn} has no readable username_attribute"))
        })?;
        let groups = self.find_groups(client, &name, &dn).await?;
        let groups: Vec<_> = groups.into_iter().map(|group| group.dn).collect();
        let dns = groups.iter().chain([&dn]);
        let policies = dns.filter_map(|dn| self.policies.get(&Dn::parse(dn)?));
        Ok(FederatedUser {
            provider: "ldap",
            account: self.settings.account.clone(),
            policies: policies.flatten().cloned().collect(),
            ignores_unknown_policies: false,
            optional_keys: [("ldap:groups".to_owned(), groups)].into(),
            keys: [
                ("ldap:user".to_owned(), vec![dn]),
                ("ldap:username".to_owned(), vec![name.clone()]),
            ]
            .into(),
            name,
        })
    }

    async fn find_user(&self, client: &mut LdapClient, name: &str) -> Result<Entry> {
        let LdapSettings { base_dn, user_filter, username_attribute, .. } = &self.settings;
        let filter = Filter::new(user_filter, name, "").map_err(self.failed("user_filter"))?;
        self.bind_for_search(client).await?;
        let found = client.search(base_dn, filter, username_attribute).await;
        let mut found = found.map_err(self.failed("search in base_dn"))?;
        if found.len() > 1 {
            return Err(self
                .admission
                .failure(format_args!("user_filter matches several entries for {name:?}")));
        }
        found.pop().filter(|user| !user.dn.is_empty()).ok_or_else(wrong_credentials)
    }

    async fn find_groups(
        &self,
        client: &mut LdapClient,
        name: &str,
        dn: &str,
    ) -> Result<Vec<Entry>> {
        let LdapSettings { base_dn, group_base_dn, group_filter, .. } = &self.settings;
        let filter = Filter::new(group_filter, name, dn).map_err(self.failed("group_filter"))?;
        self.bind_for_search(client).await?;
        let found = client.search_all(group_base_dn.as_ref().unwrap_or(base_dn), &filter).await;
        found.map_err(self.failed("search for groups"))
    }

    async fn bind_for_search(&self, client: &mut LdapClient) -> Result<()> {
        let dn = self.settings.bind_dn.as_deref().unwrap_or_default();
        client.bind(dn, &self.bind_password).await.map_err(self.failed("bind as bind_dn"))
    }

    fn failed<E: Display>(&self, step: &'static str) -> impl FnOnce(E) -> Error {
        move |error| self.admission.failure(format_args!("{step}: {error}"))
    }
}

impl Server {
    fn parse(text: &str) -> Option<Self> {
        let url = Url::parse(text)
            .ok()
            .filter(|url| matches!(url.path(), "" | "/") && !text.contains(['@', '?', '#']))?;
        let (port, uses_start_tls) = match url.scheme() {
            "ldap" => (389, true),
            "ldaps" => (636, false),
            _ => return None,
        };
        Some(Self {
            name: url.host_str()?.to_owned(),
            port: url.port().unwrap_or(port),
            uses_start_tls,
        })
    }
}

fn check_searches(settings: &LdapSettings) -> Result<()> {
    let LdapSettings { base_dn, group_base_dn, user_filter, group_filter, .. } = settings;
    parse_dn("base_dn", base_dn)?;
    parse_dn("group_base_dn", group_base_dn.as_ref().unwrap_or(base_dn))?;
    // An escaped character is valid only in a value, so this also rejects misplaced placeholders.
    let is_valid = |filter| Filter::new(filter, "*", "*").is_ok();
    ensure!(
        is_valid(user_filter) && user_filter.contains("%s") && !user_filter.contains("%d"),
        ValidationError,
        "user_filter is {user_filter:?}; use an LDAP filter with %s, such as (uid=%s)"
    );
    ensure!(
        is_valid(group_filter) && (group_filter.contains("%s") || group_filter.contains("%d")),
        ValidationError,
        "group_filter is {group_filter:?}; use an LDAP filter with %d or %s, such as (member=%d)"
    );
    ensure!(
        is_attribute(&settings.username_attribute),
        ValidationError,
        "username_attribute must name one attribute, such as uid"
    );
    Ok(())
}

fn parse_dn(key: &str, text: &str) -> Result<Dn> {
    Dn::parse(text).ok_or_else(|| {
        Code::ValidationError.because(format_args!(
            "{key} has {text:?}; use a distinguished name, such as ou=staff,dc=example,dc=com"
        ))
    })
}

fn wrong_credentials() -> Error {
    Code::AccessDenied.because("the user name or password is wrong")
}
