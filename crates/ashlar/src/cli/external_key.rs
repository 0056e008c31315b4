//! The options for a node's external key, and its transfer to a restarted server.

use crate::cli::path::expanded_path;
use anyhow::Result;
use ashlar::config::NodeConfig;
use ashlar_server::external_key::SealingKeys;
use clap::Args;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::process::Command;

/// Tells a restarted server that its keys are on standard input.
const KEYS_FOLLOW: &str = "ASHLAR_RESTART_KEYS";

const HEADING: &str = "External key options";

#[derive(Debug, Clone, Args)]
pub(crate) struct ExternalKeyArgs {
    /// File with the key that encrypts the master key, root key and TLS keys on the node's disks. Create it with
    /// `openssl rand -hex 32`, and keep it off those disks.
    #[arg(long, help_heading = HEADING, env = "ASHLAR_MASTER_KEY_FILE", value_name = "FILE", value_parser = expanded_path())]
    master_key_file: Option<PathBuf>,
    /// The key file that is being replaced. Needed for one start.
    #[arg(long, help_heading = HEADING, env = "ASHLAR_PREVIOUS_MASTER_KEY_FILE", value_name = "FILE", value_parser = expanded_path())]
    previous_master_key_file: Option<PathBuf>,
    /// Vault or OpenBao transit key to use instead of a file, such as `https://vault:8200/v1/transit/keys/ashlar`.
    #[arg(long, help_heading = HEADING, env = "ASHLAR_VAULT_KEY", value_name = "URL")]
    vault_key: Option<String>,
    /// File with the Vault token. Or set ASHLAR_VAULT_TOKEN.
    #[arg(long, help_heading = HEADING, env = "ASHLAR_VAULT_TOKEN_FILE", value_name = "FILE", value_parser = expanded_path())]
    vault_token_file: Option<PathBuf>,
    /// PEM file of authorities to trust for Vault, in addition to the system's.
    #[arg(long, help_heading = HEADING, env = "ASHLAR_VAULT_CA_FILE", value_name = "FILE", value_parser = expanded_path())]
    vault_ca_file: Option<PathBuf>,
}

impl ExternalKeyArgs {
    pub(crate) fn apply(self, config: &mut NodeConfig) {
        let settings = &mut config.meta.master_key;
        settings.vault_key = self.vault_key.or_else(|| settings.vault_key.take());
        for (option, setting) in [
            (self.master_key_file, &mut settings.file),
            (self.previous_master_key_file, &mut settings.previous_file),
            (self.vault_token_file, &mut settings.vault_token_file),
            (self.vault_ca_file, &mut settings.vault_ca_file),
        ] {
            *setting = option.or_else(|| setting.take());
        }
    }

    /// The options that a later start needs too.
    pub(crate) fn words(&self) -> Vec<String> {
        let mut words =
            Vec::from_iter(self.vault_key.iter().map(|url| format!("--vault-key {url}")));
        for (flag, path) in [
            ("--master-key-file", &self.master_key_file),
            ("--vault-token-file", &self.vault_token_file),
            ("--vault-ca-file", &self.vault_ca_file),
        ] {
            words.extend(path.iter().map(|path| format!("{flag} {}", path.display())));
        }
        words
    }
}

/// Lets a server restart itself while Vault is down. Unlike the environment, a pipe can be read only once.
pub(crate) fn hand_over(config: &NodeConfig, restart: &mut Command) -> Result<()> {
    if let Some(keys) = config.meta.master_key.keys.export() {
        let (reader, mut writer) = io::pipe()?;
        writer.write_all(&keys)?;
        restart.stdin(reader).env(KEYS_FOLLOW, "stdin");
    }
    Ok(())
}

/// Receives the keys of [`hand_over`], if there are any.
pub(crate) fn inherit(config: &mut NodeConfig) -> Result<()> {
    if std::env::var_os(KEYS_FOLLOW).is_some() {
        let mut bytes = Vec::new();
        io::stdin().read_to_end(&mut bytes)?;
        config.meta.master_key.keys = SealingKeys::import(&bytes).unwrap_or_default();
    }
    Ok(())
}
