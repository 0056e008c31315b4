//! `ashlar node join`: makes a node a member before it runs for the first time.

use crate::cli::external_key::ExternalKeyArgs;
use crate::cli::server::{ServerArgs, server_config};
use crate::ownership;
use anyhow::{Result, bail};
use ashlar::membership::{self, Enlisted};
use ashlar_host::Host;
use clap::Args;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Internal address (host:port) of a cluster member. Overrides join.seed.
    #[arg(required_unless_present = "config")]
    seed: Option<String>,
    /// Data directories, one per disk. The first also holds the node's identity and metadata.
    #[arg(conflicts_with = "config", required_unless_present = "config")]
    dirs: Vec<PathBuf>,
    /// File with a token from `ashlar token`. Overrides join.token_file.
    #[arg(long, required_unless_present = "config")]
    token_file: Option<PathBuf>,
    /// Configuration file, instead of directories.
    #[arg(long)]
    config: Option<PathBuf>,
    /// Listen address (host:port) for traffic between nodes.
    #[arg(long)]
    internal_listen: Option<String>,
    /// Address that other nodes connect to, if not --internal-listen.
    #[arg(long)]
    advertise: Option<String>,
    /// Node name.
    #[arg(long)]
    name: Option<String>,
    /// Failure domain of the node, such as a rack or site.
    #[arg(long)]
    zone: Option<String>,
    #[command(flatten)]
    external_key: Box<ExternalKeyArgs>,
}

/// Joins, and says how the node is started.
pub(crate) async fn join(host: &Host, args: JoinArgs, json: bool) -> Result<()> {
    if args.seed.is_some() != args.token_file.is_some() {
        bail!(
            "pass both a member address and --token-file, or neither if the configuration file has a [join] section"
        );
    }
    let start = start_command(&args);
    let config = server_config(host, args.into())?;
    let joining = Box::pin(membership::enlist(host, &config));
    let Enlisted { identity, is_new } =
        ownership::preserved(host, std::slice::from_ref(&config), joining).await?;
    let (node, cluster) = (identity.node(), identity.cluster);
    if json {
        let (node, cluster) = (node.to_string(), cluster.to_string());
        println!("{}", serde_json::json!({ "node": node, "cluster": cluster, "is_new": is_new }));
        return Ok(());
    }
    if is_new {
        println!("{} joined cluster {cluster} as {node}.", config.name());
    } else {
        println!("{} is already {node} of cluster {cluster}; nothing was changed.", config.name());
    }
    println!(
        "Start the node with: {start}\nOther nodes will connect to {} (change this with --advertise).",
        config.address()
    );
    Ok(())
}

/// What starts the node as it was described here.
fn start_command(args: &JoinArgs) -> String {
    let mut words = vec!["ashlar server".to_owned()];
    words.extend(args.dirs.iter().map(|dir| dir.display().to_string()));
    let config = args.config.as_ref().map(|config| config.display().to_string());
    for (flag, value) in [
        ("--config", &config),
        ("--internal-listen", &args.internal_listen),
        ("--advertise", &args.advertise),
        ("--name", &args.name),
        ("--zone", &args.zone),
    ] {
        words.extend(value.iter().map(|value| format!("{flag} {value}")));
    }
    words.extend(args.external_key.words());
    words.push("--no-bootstrap".to_owned());
    words.join(" ")
}

impl From<JoinArgs> for ServerArgs {
    fn from(args: JoinArgs) -> Self {
        let JoinArgs {
            seed,
            dirs,
            token_file,
            config,
            internal_listen,
            advertise,
            name,
            zone,
            external_key,
        } = args;
        Self {
            dirs,
            config,
            internal_listen,
            advertise,
            name,
            zone,
            external_key,
            join: seed,
            token_file,
            listen: None,
            admin_listen: None,
            provision: None,
            audit_log: None,
            orphans_max: None,
            otlp_endpoint: None,
            tls_cert: None,
            tls_key: None,
            cors_origins: Vec::new(),
            ignore_public_read: false,
            strip_leading_slashes: false,
            bootstrap: Default::default(),
        }
    }
}
