//! `ashlar token`: issues a join token.

use anyhow::Result;
use ashlar::{membership, operator};
use ashlar_host::Host;
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// Configuration file or first data directory of a running node.
    member: PathBuf,
    /// Lifetime of the token in minutes.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
}

pub(crate) async fn run(host: Host, args: TokenArgs) -> Result<()> {
    let (address, security) = operator::door(&host, &args.member)?;
    let valid = Duration::from_secs(args.minutes.max(1) * 60);
    println!("{}", membership::issue_token(&host, &address, &security, valid).await?);
    Ok(())
}
