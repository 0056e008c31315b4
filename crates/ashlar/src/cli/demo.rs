//! `ashlar demo`: runs and controls a cluster on this machine.

mod s3_tests;
mod sites;

use crate::cli::path::expanded_path;
use crate::cli::signal::stop_signal;
use crate::cli::target::{pointed_dir, pointer_path};
use crate::logging;
use anyhow::{Context, Result, ensure};
use ashlar::demo::{self, Demo, DemoFacts, DemoWish};
use ashlar::identity::RootKey;
use ashlar::operator::Member;
use ashlar::{demo_sites, process};
use ashlar_api::Empty;
use ashlar_api::encryption::{CONFIRM_EXPORT, EXPORT_MASTER_KEY, MASTER_KEY_STATUS};
use ashlar_host::Host;
use ashlar_types::Role;
use clap::{Args, Subcommand};
use std::path::{Path, PathBuf};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    #[command(subcommand)]
    verb: Option<DemoVerb>,
    /// Data directory (default: a temporary one, deleted on exit).
    #[arg(long, global = true, value_parser = expanded_path())]
    dir: Option<PathBuf>,
    /// Run each node as a separate process, as `demo kill` and `demo start` require.
    #[arg(long)]
    processes: bool,
    /// Print one line of JSON instead of text.
    #[arg(long, global = true)]
    json: bool,
    /// S3 port of the first gateway. The second gateway uses the next port.
    #[arg(long, default_value_t = 9000)]
    port: u16,
    /// Disable TLS between the nodes, which communicate over loopback only.
    #[arg(long)]
    no_internal_tls: bool,
    /// Metadata storage engine: fjall or sled.
    #[arg(long, default_value = "fjall")]
    engine: String,
    /// Set up the settings and accounts for ceph/s3-tests, and print their keys. Implies --json.
    #[arg(long)]
    s3_tests: bool,
    /// With 2, run two clusters as a primary and a secondary site, on four S3 ports. Implies --processes.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2), conflicts_with = "s3_tests")]
    sites: u8,
}

#[derive(Debug, Subcommand)]
enum DemoVerb {
    /// List the nodes of the demo.
    Ls,
    /// Kill a node with SIGKILL. It stays down until `demo start`.
    Kill {
        /// Node name, as shown by `demo ls`, or site-1 or site-2 for a whole site.
        node: String,
    },
    /// Restart a node that was killed.
    Start {
        /// Node name, as shown by `demo ls`, or site-1 or site-2 for a whole site.
        node: String,
    },
}

pub(crate) async fn run(host: Host, args: DemoArgs) -> Result<()> {
    let pointer = pointer_path();
    match &args.verb {
        None => demo_run(host, args, &pointer).await,
        Some(verb) => {
            let dir = match &args.dir {
                Some(dir) => std::path::absolute(dir)?,
                None => pointed_dir(&host, &pointer)?,
            };
            demo_verb(&host, verb, &dir, args.json).await
        }
    }
}

async fn demo_verb(host: &Host, verb: &DemoVerb, dir: &Path, json: bool) -> Result<()> {
    let clusters = demo_sites::cluster_dirs(host, dir);
    match verb {
        DemoVerb::Ls => list(host, &clusters, json)?,
        DemoVerb::Kill { node } => match select(&clusters, node)? {
            (dir, Some(node)) => demo::kill(host, dir, node)?,
            (dir, None) => demo_sites::kill(host, dir)?,
        },
        DemoVerb::Start { node: name } => match select(&clusters, name)? {
            (dir, Some(node)) => {
                let node = demo::start_node(host, dir, node).await?;
                if json {
                    println!("{}", serde_json::to_string(&node)?);
                } else {
                    println!("{} restarted as process {}", node.name, node.pid);
                }
            }
            (dir, None) => {
                demo_sites::start(host, dir).await?;
                if json {
                    println!("{}", serde_json::to_string(&DemoFacts::load(host, dir)?)?);
                } else {
                    println!("{name} restarted");
                }
            }
        },
    }
    Ok(())
}

/// The directory of the cluster that `name` refers to, and the node unless it names a whole site.
fn select<'a>(clusters: &'a [PathBuf], name: &'a str) -> Result<(&'a Path, Option<&'a str>)> {
    if let [only] = clusters {
        return Ok((only, Some(name)));
    }
    let (site, node) = name.split_once('/').map_or((name, None), |(site, node)| (site, Some(node)));
    let found = demo_sites::NAMES.iter().zip(clusters).find(|(known, _)| **known == site);
    let (_, dir) = found.context("name a site or a node in it, such as site-1 or site-2/node-3")?;
    Ok((dir, node))
}

fn list(host: &Host, clusters: &[PathBuf], json: bool) -> Result<()> {
    let mut sites = Vec::new();
    for dir in clusters {
        let mut facts = DemoFacts::load(host, dir)?;
        for node in &mut facts.nodes {
            if !process::runs(node.pid, &node.config) {
                node.pid = 0;
            }
        }
        sites.push(facts);
    }
    if json {
        println!("{}", json_of(&sites)?);
        return Ok(());
    }
    for (site, facts) in demo_sites::NAMES.iter().zip(&sites) {
        let prefix = if sites.len() > 1 { format!("{site}/") } else { String::new() };
        for (node, admin) in facts.nodes.iter().zip(&facts.admin) {
            let state = if node.pid == 0 { "down".to_owned() } else { format!("pid {}", node.pid) };
            println!(
                "{prefix}{:8} {:8} {:24} {state:12} {admin}",
                node.name,
                node.zone,
                role_list(&node.roles)
            );
        }
    }
    Ok(())
}

fn json_of(sites: &[DemoFacts]) -> Result<String> {
    Ok(match sites {
        [only] => serde_json::to_string(only)?,
        _ => serde_json::json!({ "sites": sites }).to_string(),
    })
}

fn role_list(roles: &[Role]) -> String {
    roles.iter().map(|role| format!("{role:?}").to_lowercase()).collect::<Vec<_>>().join(",")
}

async fn demo_run(host: Host, args: DemoArgs, pointer: &Path) -> Result<()> {
    // Like a server, the demo survives SIGHUP. It has no certificate to reload.
    let _hangups = signal(SignalKind::hangup())?;
    let keep = args.dir.is_some();
    let dir = match &args.dir {
        Some(dir) => std::path::absolute(dir)?,
        None => std::env::temp_dir().join(format!("ashlar-demo-{}", std::process::id())),
    };
    let (mut demos, mut sites) = (Vec::new(), Vec::<DemoFacts>::new());
    // A site is laid out while the previous one runs, so that it chooses other ports.
    for wish in wishes(&host, &args, &dir)? {
        let mut facts = match sites.first() {
            Some(first) => demo_sites::lay_out_second(&host, &wish, first).await?,
            None => demo::lay_out(&host, &wish).await?,
        };
        if args.s3_tests {
            s3_tests::configure(&host, &facts)?;
        }
        host.disk.replace(pointer, dir.as_os_str().as_encoded_bytes())?;
        let demo = tokio::select! {
            biased;
            // first, so that it is asked for before there is a node: the signal would end this process alone
            stopped = stop_signal() => return stopped,
            started = Demo::start(&host, &wish, &mut facts) => started?,
        };
        if let Err(error) = Box::pin(export_master_key(&host, &facts, &wish.dir)).await {
            tracing::warn!(
                "cannot export the master key, so SSE-S3 and SSE-KMS may not work: {error:#}"
            );
        }
        demos.push((demo, wish.dir));
        sites.push(facts);
    }
    if let [first, second] = &sites[..] {
        Box::pin(sites::pair(&host, first, second)).await.context("cannot pair the sites")?;
    }
    if args.s3_tests {
        let mut line = serde_json::to_value(&sites[0])?;
        line["accounts"] = Box::pin(s3_tests::accounts(&host, &sites[0], &dir)).await?;
        logging::announce(&line.to_string());
    } else {
        announce(&sites, &dir, &args)?;
    }
    stop_signal().await?;
    for (demo, dir) in demos {
        demo.stop(&host, &dir).await?;
    }
    if !keep {
        host.disk.remove_dir_all(&dir)?;
    }
    Ok(())
}

/// One for each cluster.
fn wishes(host: &Host, args: &DemoArgs, dir: &Path) -> Result<Vec<DemoWish>> {
    let wish = |dir, port, processes| DemoWish {
        dir,
        port,
        processes,
        internal_tls: !args.no_internal_tls,
        engine: args.engine.clone(),
    };
    let has_sites = demo_sites::cluster_dirs(host, dir).len() > 1;
    if args.sites == 1 {
        ensure!(!has_sites, "the demo in {} has two sites; pass --sites 2", dir.display());
        return Ok(vec![wish(dir.to_owned(), args.port, args.processes)]);
    }
    ensure!(
        DemoFacts::load(host, dir).is_err(),
        "the demo in {} has one site; choose another --dir",
        dir.display()
    );
    ensure!(
        (1..=u16::MAX - 3).contains(&args.port),
        "two sites need four S3 ports; choose a --port from 1 to 65532"
    );
    let ports = [args.port, args.port + 2];
    Ok(demo_sites::NAMES
        .iter()
        .zip(ports)
        .map(|(name, port)| wish(dir.join(name), port, true))
        .collect())
}

async fn export_master_key(host: &Host, facts: &DemoFacts, dir: &Path) -> Result<()> {
    let api =
        Member::local(host, &facts.nodes.first().context("the demo has no nodes")?.config)?.api();
    if !api.call(&MASTER_KEY_STATUS, &Empty {}).await?.exported {
        let file = api.call(&EXPORT_MASTER_KEY, &Empty {}).await?;
        host.disk.replace_private(&dir.join("master.key"), file.key.0.as_bytes())?;
        api.call(&CONFIRM_EXPORT, &file).await?;
    }
    Ok(())
}

fn announce(sites: &[DemoFacts], dir: &Path, args: &DemoArgs) -> Result<()> {
    if args.json {
        logging::announce(&json_of(sites)?);
        return Ok(());
    }
    let facts = &sites[0];
    let endpoint = facts.endpoints.first().context("the demo has no gateway")?;
    logging::announce(&format!(
        "ashlar demo is ready: 3 zones, 6 nodes, 12 disks, 3 voters, 2 gateways; data in {}",
        dir.display()
    ));
    logging::announce(
        "  The demo pretends that its directories are separate disks; they share one device.",
    );
    logging::announce(&format!("  S3       {}", facts.endpoints.join("  ")));
    logging::announce(&format!(
        "  admin    {}  (/metrics, /health/ready)",
        facts.admin.first().context("the demo has no nodes")?
    ));
    let mut nodes = facts.nodes.iter().zip(&facts.admin);
    if let Some((_, admin)) = nodes.find(|(node, _)| node.roles.contains(&Role::Gateway)) {
        logging::announce(&format!("  console  {admin}/console/  (sign in with the key below)"));
    }
    logging::announce(&format!("\nexport AWS_ACCESS_KEY_ID={}", facts.access_key));
    let is_supplied =
        matches!(RootKey::from_env(), Ok(Some(key)) if key.secret_key == facts.secret_key);
    let secret = if is_supplied { "\"$ASHLAR_ROOT_SECRET_KEY\"" } else { &facts.secret_key };
    logging::announce(&format!("export AWS_SECRET_ACCESS_KEY={secret}"));
    logging::announce(&format!("export AWS_DEFAULT_REGION={}", facts.region));
    logging::announce(&format!("\naws --endpoint-url {endpoint} s3 mb s3://first"));
    logging::announce(&format!("aws --endpoint-url {endpoint} s3 cp README.md s3://first/"));
    if sites.len() > 1 {
        sites::announce_failover(sites);
    }
    logging::announce("\nPress Ctrl-C to stop the demo.");
    Ok(())
}
