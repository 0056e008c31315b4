//! Shared parts of `ashlar account`, `user`, `key` and `policy`.

use crate::cli::output::format::as_json;
use crate::cli::target::{AskArgs, api};
use anyhow::{Context, Result, ensure};
use ashlar_api::iam::Secret;
use ashlar_api::{ApiClient, Operation};
use ashlar_host::Host;
use clap::Args;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{Read, Write};
use std::path::Path;

const INPUT_BYTES_MAX: u64 = 256 << 10;

#[derive(Debug, Args)]
pub(crate) struct Tenant {
    #[command(flatten)]
    pub(crate) ask: AskArgs,
    /// Account name or ID (default: your own).
    #[arg(long, global = true)]
    pub(crate) account: Option<String>,
}

/// Calls operations and prints their results.
pub(crate) struct Printer {
    pub(crate) api: ApiClient,
    json: bool,
}

impl Printer {
    pub(crate) fn new(host: &Host, ask: &AskArgs) -> Result<Self> {
        Ok(Self { api: api(host, ask)?, json: ask.json })
    }

    pub(crate) async fn show<Q: Serialize, R: Serialize + DeserializeOwned>(
        &self,
        operation: &Operation<Q, R>,
        request: &Q,
        text: impl FnOnce(R) -> String,
    ) -> Result<()> {
        let response = self.api.call(operation, request).await?;
        let output = if self.json { as_json(&response)? } else { text(response) };
        Ok(writeln!(std::io::stdout(), "{}", output.trim_end())?)
    }
}

/// Lines that a shell or an environment file accepts.
pub(crate) fn credentials(access_key: &str, Secret(secret): &Secret) -> String {
    format!(
        "# Save the secret key now. It cannot be shown again.\nAWS_ACCESS_KEY_ID={access_key}\nAWS_SECRET_ACCESS_KEY={secret}"
    )
}

pub(crate) fn time(ms: Option<u64>) -> String {
    let time = ms.and_then(|ms| jiff::Timestamp::from_second((ms / 1000).cast_signed()).ok());
    time.map_or_else(|| "never".to_owned(), |time| time.to_string())
}

/// Reads a small text file, or standard input for `-`.
pub(crate) fn read_text(path: &Path) -> Result<String> {
    read_text_below(path, INPUT_BYTES_MAX)
}

/// The same with another limit.
#[allow(clippy::disallowed_types, reason = "the path may be a pipe, which host::Disk cannot read")]
pub(crate) fn read_text_below(path: &Path, bytes_max: u64) -> Result<String> {
    let read = || {
        let source: Box<dyn Read> = if path == Path::new("-") {
            Box::new(std::io::stdin())
        } else {
            Box::new(std::fs::File::open(path)?)
        };
        let mut bytes = Vec::new();
        source.take(bytes_max).read_to_end(&mut bytes)?;
        ensure!((bytes.len() as u64) < bytes_max, "it has {bytes_max} bytes or more");
        decode(&bytes).context("it is not Unicode text; save it as UTF-8")
    };
    read().with_context(|| format!("cannot read {}", path.display()))
}

/// Accepts what Windows tools write: UTF-8 or UTF-16 with a byte order mark, and CRLF.
fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let (pairs, []) = bytes.as_chunks() else { return None };
        char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>().ok()
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes)?,
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes)?,
        _ => str::from_utf8(bytes).ok()?.to_owned(),
    };
    Some(text.trim_start_matches('\u{feff}').replace("\r\n", "\n"))
}
