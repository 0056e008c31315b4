//! The command line: one module per noun, and the helpers that they share.

mod account;
mod backup;
mod bucket;
mod cluster;
mod demo;
mod devices;
mod disk;
mod drain;
mod external_key;
mod find;
mod holds;
mod iam;
mod inventory;
mod job;
mod key;
mod kms;
mod lifecycle;
mod location;
mod master_key;
mod meta;
mod migrate;
mod node;
mod notification_target;
mod output;
pub(crate) mod parser;
mod path;
mod policy;
mod prompt;
mod provision;
mod range;
mod recover;
mod replicas;
mod replication;
mod server;
mod signal;
mod site;
mod status;
mod storage_class;
mod target;
mod token;
mod trace;
mod usage;
mod user;
mod watch;
mod when;

use crate::logging::LogFormat;
use anyhow::Result;
use ashlar_host::Host;
use clap::{Parser, Subcommand};
use std::io::Write;

/// An S3-compatible object store for people who run their own storage.
#[derive(Debug, Parser)]
#[command(name = "ashlar", version = ashlar_commit::version!(), about)]
pub(crate) struct Cli {
    /// Log format. ASHLAR_LOG sets the level, as in ASHLAR_LOG=debug.
    #[arg(long, global = true, value_enum, default_value = "text", env = "ASHLAR_LOG_FORMAT")]
    #[arg(display_order = 901)]
    pub(crate) log_format: LogFormat,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node on the given directories or from a configuration file.
    Server(Box<server::ServerArgs>),
    /// Run a trial cluster on this machine: 3 zones, 6 nodes, 12 disks, 2 gateways.
    Demo(demo::DemoArgs),
    /// Create and update the buckets, users, keys, policies and targets that a file declares.
    ///
    /// It changes only what differs, and deletes no bucket, object, user, key or target. A file with a mistake changes nothing.
    Apply(provision::ApplyArgs),
    /// Print the cluster's set-up as a file for `ashlar apply`, without secrets.
    Export(provision::ExportArgs),
    /// Show health, capacity, fault tolerance, jobs, and problems with their remedies.
    Status(status::StatusArgs),
    /// Show recent S3 requests and errors from all gateways.
    Trace(trace::TraceArgs),
    /// Print the changes to a bucket's objects as they happen.
    Watch(watch::WatchArgs),
    /// Find objects by name, size, time, content type, metadata and tags.
    Find(Box<find::FindArgs>),
    /// List and run the inventory reports of a bucket.
    Inventory(inventory::InventoryArgs),
    /// Print a one-time token that lets a new node join the cluster.
    Token(token::TokenArgs),
    /// List, join, drain and remove nodes.
    Node(node::NodeArgs),
    /// List, add, drain, replace and remove disks.
    Disk(disk::DiskArgs),
    /// List, split, merge and move metadata ranges.
    Range(range::RangeArgs),
    /// Restore buckets from their history or snapshots; manage usage, quotas and erasure coding.
    Bucket(bucket::BucketArgs),
    /// Map S3 storage classes to erasure-coding profiles.
    StorageClass(storage_class::StorageClassArgs),
    /// Add, test, list and remove the targets of notifications, transforms and replication.
    Target(notification_target::TargetArgs),
    /// Replicate buckets to another cluster or S3 store, and compare both sides.
    Replication(replication::ReplicationArgs),
    /// Pair this cluster with a second site, and fail over to it.
    Site(site::SiteArgs),
    /// Create accounts for teams, and set their limits.
    Account(account::AccountArgs),
    /// List, create and delete users.
    User(user::UserArgs),
    /// Create, import, disable and delete access keys.
    Key(key::KeyArgs),
    /// Store and attach policies, and explain their decisions.
    Policy(policy::PolicyArgs),
    /// Create, rotate and disable the encryption keys of SSE-KMS.
    Kms(kms::KmsArgs),
    /// Export, import and rotate the key that protects secrets and encrypted objects.
    MasterKey(master_key::MasterKeyArgs),
    /// List, pause and resume background jobs.
    Job(job::JobArgs),
    /// Import buckets and users from MinIO or another S3 store.
    Migrate(migrate::MigrateArgs),
    /// Preview lifecycle rules.
    Lifecycle(lifecycle::LifecycleArgs),
    /// Verify metadata replicas and show metadata versions.
    Meta(meta::MetaArgs),
    /// Audit data, report fault tolerance and lost objects, and rotate cluster keys.
    Cluster(cluster::ClusterArgs),
    /// Save, verify and restore metadata backups. They contain no object data.
    ///
    /// To protect objects against deletion and overwriting, use `ashlar bucket history` and `ashlar bucket snapshot`.
    Backup(backup::BackupArgs),
    /// Rebuild lost metadata from the replicas and archives on the surviving disks.
    ///
    /// Stop all nodes first. The command shows the newest source of each range and what may be lost, and asks before it changes
    /// anything. It keeps the metadata that it replaces, and can be interrupted and repeated.
    ///
    /// To get deleted or overwritten objects back, use `ashlar bucket restore` instead.
    Recover(recover::RecoverArgs),
    /// Print a shell completion script.
    ///
    /// For bash, add `source <(ashlar completions bash)` to ~/.bashrc.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
}

fn completions(shell: clap_complete::Shell) -> Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut parser::command(), "ashlar", &mut script);
    Ok(std::io::stdout().write_all(&script)?)
}

pub(crate) async fn run(command: Command) -> Result<()> {
    let host = Host::real();
    match command {
        Command::Server(args) => server::run(host, *args).await,
        Command::Demo(args) => demo::run(host, args).await,
        Command::Apply(args) => provision::apply(host, args).await,
        Command::Export(args) => provision::export(host, args).await,
        Command::Status(args) => status::run(host, args).await,
        Command::Completions { shell } => completions(shell),
        Command::Trace(args) => trace::run(host, args).await,
        Command::Watch(args) => watch::run(host, args).await,
        Command::Find(args) => find::run(host, *args).await,
        Command::Inventory(args) => inventory::run(host, args).await,
        Command::Token(args) => token::run(host, args).await,
        Command::Node(args) => node::run(host, args).await,
        Command::Disk(args) => disk::run(host, args).await,
        Command::Range(args) => range::run(host, args).await,
        Command::Bucket(args) => bucket::run(host, args).await,
        Command::StorageClass(args) => storage_class::run(host, args).await,
        Command::Target(args) => notification_target::run(host, args).await,
        Command::Replication(args) => replication::run(host, args).await,
        Command::Site(args) => site::run(host, args).await,
        Command::Account(args) => account::run(host, args).await,
        Command::User(args) => user::run(host, args).await,
        Command::Key(args) => key::run(host, args).await,
        Command::Policy(args) => policy::run(host, args).await,
        Command::Kms(args) => kms::run(host, args).await,
        Command::MasterKey(args) => master_key::run(host, args).await,
        Command::Job(args) => job::run(host, args).await,
        Command::Lifecycle(args) => lifecycle::run(host, args).await,
        Command::Meta(args) => meta::run(host, args).await,
        Command::Migrate(args) => migrate::run(host, args).await,
        Command::Recover(args) => recover::run(host, args).await,
        Command::Backup(args) => Box::pin(backup::run(&host, &args.ask, args.verb)).await,
        Command::Cluster(args) => cluster::run(host, args).await,
    }
}
