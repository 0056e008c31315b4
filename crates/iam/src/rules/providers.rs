//! OpenID Connect providers.

use super::limits::{check_count, check_text};
use super::transaction::Transaction;
use crate::error::{Result, ensure};
use ashlar_types::Tags;
use ashlar_types::identity::{EntityKind, OidcProvider};
use std::collections::BTreeSet;
use url::Url;

/// A provider's name is the prefix of its condition keys, which must not pose as the server's own.
const RESERVED_HOSTS: [&str; 7] = ["admin", "aws", "iam", "jwt", "kms", "s3", "sts"];

impl Transaction<'_> {
    /// The issuer is not contacted until one of its tokens is presented.
    pub(crate) fn create_provider(
        &mut self,
        url: &str,
        client_ids: Vec<String>,
        thumbprints: Vec<String>,
        tags: Tags,
    ) -> Result<OidcProvider> {
        ensure!(
            is_issuer(url),
            InvalidInput,
            "the provider's Url must be an https:// or http:// URL of up to 255 characters, without credentials, query or fragment"
        );
        let provider = OidcProvider {
            id: (self.new_id)(EntityKind::OidcProvider),
            account: self.account().to_owned(),
            url: url.to_owned(),
            client_ids,
            thumbprints,
            created_ms: self.origin.now_ms,
            tags,
        };
        self.admit(&provider, &provider.tags)?;
        self.save_provider(provider.clone())?;
        Ok(provider)
    }

    pub(crate) fn add_client_id(&mut self, arn: &str, client_id: &str) -> Result<()> {
        let mut provider: OidcProvider = self.open("AddClientIDToOpenIDConnectProvider", arn)?;
        provider.client_ids.push(client_id.to_owned());
        self.save_provider(provider)
    }

    pub(crate) fn remove_client_id(&mut self, arn: &str, client_id: &str) -> Result<()> {
        let mut provider: OidcProvider =
            self.open("RemoveClientIDFromOpenIDConnectProvider", arn)?;
        provider.client_ids.retain(|stored| stored != client_id);
        self.save_provider(provider)
    }

    pub(crate) fn set_thumbprints(&mut self, arn: &str, thumbprints: Vec<String>) -> Result<()> {
        let provider = self.open("UpdateOpenIDConnectProviderThumbprint", arn)?;
        self.save_provider(OidcProvider { thumbprints, ..provider })
    }

    pub(crate) fn delete_provider(&mut self, arn: &str) -> Result<()> {
        let provider: OidcProvider = self.open("DeleteOpenIDConnectProvider", arn)?;
        self.remove::<OidcProvider>(&provider.id);
        Ok(())
    }

    fn save_provider(&mut self, mut provider: OidcProvider) -> Result<()> {
        let mut seen = BTreeSet::new();
        provider.client_ids.retain(|id| seen.insert(id.clone()));
        check_count("client IDs", provider.client_ids.len(), 100)?;
        check_count("thumbprints", provider.thumbprints.len(), 5)?;
        provider.client_ids.iter().try_for_each(|id| check_text("a client ID", id, 1..=255))?;
        let is_thumbprint = |text: &String| {
            text.len() == 40 && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
        };
        ensure!(
            provider.thumbprints.iter().all(is_thumbprint),
            InvalidInput,
            "a thumbprint must have 40 letters or digits"
        );
        self.save(provider);
        Ok(())
    }
}

fn is_issuer(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"?#@\\".contains(&byte);
    let Some(("https" | "http", name)) = text.split_once("://") else { return false };
    text.len() <= 255
        && text.bytes().all(is_allowed)
        && Url::parse(text).is_ok()
        && !RESERVED_HOSTS.iter().any(|host| name.eq_ignore_ascii_case(host))
}
