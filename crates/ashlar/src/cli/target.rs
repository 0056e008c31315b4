//! Selects the cluster member to which a command is sent.

use anyhow::{Context, Result, bail};
use ashlar::demo::DemoFacts;
use ashlar::operator::Member;
use ashlar::{demo_sites, process};
use ashlar_api::{ApiClient, Endpoint, SigningKey, Waiting};
use ashlar_host::Host;
use clap::Args;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

const HEADING: &str = "Connection options";
const NO_CLUSTER: &str = "no cluster selected; pass --member with a node's configuration file or first data directory, or set ASHLAR_MEMBER; from another machine, pass --endpoint";

/// The cluster to connect to, and the output format.
#[derive(Debug, Args)]
pub(crate) struct AskArgs {
    /// Configuration file or first data directory of a node. Defaults to your running demo.
    #[arg(long, global = true, help_heading = HEADING, env = "ASHLAR_MEMBER")]
    pub(crate) member: Option<PathBuf>,
    /// Print JSON instead of text.
    #[arg(long, global = true, display_order = 900)]
    pub(crate) json: bool,
    /// URL of a node's admin port, such as http://node1:7401. Needs an access key.
    #[arg(long, global = true, help_heading = HEADING, env = "ASHLAR_ADMIN_ENDPOINT", value_name = "URL")]
    #[allow(rustdoc::bare_urls, reason = "the comment is help text")]
    endpoint: Option<String>,
    /// Access key for --endpoint.
    #[arg(long, global = true, help_heading = HEADING, env = "ASHLAR_ACCESS_KEY")]
    access_key: Option<String>,
    /// Secret key for --endpoint. Prefer the environment variable, which other users cannot see.
    #[arg(long, global = true, help_heading = HEADING, env = "ASHLAR_SECRET_KEY", hide_env_values = true)]
    secret_key: Option<String>,
    /// Session token, if the key is temporary.
    #[arg(long, global = true, help_heading = HEADING, env = "ASHLAR_SESSION_TOKEN", hide_env_values = true)]
    session_token: Option<String>,
    /// PEM file of the certificate authorities to trust for an HTTPS endpoint, in place of the system's.
    #[arg(long, global = true, help_heading = HEADING, env = "ASHLAR_CA_FILE")]
    ca_file: Option<PathBuf>,
}

impl AskArgs {
    /// The admin endpoint, if the command goes to one. A flag overrides the other option's environment variable.
    pub(crate) fn endpoint(&self) -> Result<Option<&str>> {
        let endpoint = self.endpoint.as_deref().filter(|url| !url.is_empty());
        let (Some(url), Some(member)) = (endpoint, &self.member) else { return Ok(endpoint) };
        let is_inherited = |name, value: &OsStr| std::env::var_os(name).as_deref() == Some(value);
        match (
            is_inherited("ASHLAR_ADMIN_ENDPOINT", url.as_ref()),
            is_inherited("ASHLAR_MEMBER", member.as_ref()),
        ) {
            (false, true) => Ok(endpoint),
            (true, false) => Ok(None),
            _ => bail!(
                "both --endpoint (ASHLAR_ADMIN_ENDPOINT) and --member (ASHLAR_MEMBER) are set; choose one"
            ),
        }
    }
}

/// The member that is asked.
pub(crate) fn member(host: &Host, ask: &AskArgs) -> Result<Member> {
    let Some(url) = ask.endpoint()? else { return Member::local(host, &member_place(host, ask)?) };
    let (access_key, secret_key) = ask
        .access_key
        .clone()
        .zip(ask.secret_key.clone())
        .context("--endpoint needs a key; set ASHLAR_ACCESS_KEY and ASHLAR_SECRET_KEY")?;
    let key = SigningKey { access_key, secret_key, session_token: ask.session_token.clone() };
    let read = |path: &Path| {
        host.disk.read(path).with_context(|| format!("cannot read --ca-file {}", path.display()))
    };
    let ca_pem = ask.ca_file.as_deref().map(read).transpose()?;
    let endpoint = Endpoint::new(host, url, key, ca_pem.as_deref())?;
    Ok(Member::through(host, url, ApiClient::new(Waiting::new(host, endpoint))))
}

/// The admin API of the selected member.
pub(crate) fn api(host: &Host, ask: &AskArgs) -> Result<ApiClient> {
    Ok(member(host, ask)?.api())
}

/// Its configuration file, or its first directory: that of the named one, or of a running node of the demo.
pub(crate) fn member_place(host: &Host, ask: &AskArgs) -> Result<PathBuf> {
    if ask.endpoint()?.is_some() {
        bail!(
            "this command needs a node's files; run it on the node, with --member in place of --endpoint"
        );
    }
    if let Some(place) = &ask.member {
        return Ok(place.clone());
    }
    let dir = pointed_dir(host, &pointer_path()).context(NO_CLUSTER)?;
    let mut nodes = Vec::new();
    for cluster in demo_sites::cluster_dirs(host, &dir) {
        match DemoFacts::load(host, &cluster) {
            Ok(facts) => nodes.extend(facts.nodes),
            // The original error advises --dir, which only `ashlar demo` accepts.
            Err(error) if error.root_cause().is::<std::io::Error>() => {
                bail!(
                    "{NO_CLUSTER}: cannot read the last demo in {}: {}",
                    dir.display(),
                    error.root_cause()
                )
            }
            Err(error) => return Err(error),
        }
    }
    let running = nodes.iter().find(|node| process::runs(node.pid, &node.config));
    let running = running.with_context(|| {
        format!(
            "the demo in {} is not running; start it with `ashlar demo`, or pass --member",
            dir.display()
        )
    });
    Ok(running?.config.clone())
}

/// Where the newest demo of this user is remembered, so that `demo ls` finds it.
pub(crate) fn pointer_path() -> PathBuf {
    let user = rustix::process::getuid().as_raw();
    std::env::temp_dir().join(format!("ashlar-demo-{user}.path"))
}

pub(crate) fn pointed_dir(host: &Host, pointer: &Path) -> Result<PathBuf> {
    let bytes = host.disk.read(pointer).context("no demo found (start one with `ashlar demo`)")?;
    Ok(PathBuf::from(String::from_utf8(bytes)?))
}
