//! `ashlar token`: issues a join token.

use anyhow::Result;
use ashlar::operator::Member;
use ashlar_api::topology::TOKEN_MINUTES_MAX;
use ashlar_host::Host;
use clap::Args;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// Configuration file or first data directory of a running node.
    member: PathBuf,
    /// Token lifetime in minutes.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
}

pub(crate) async fn run(host: Host, args: TokenArgs) -> Result<()> {
    let minutes = u32::try_from(args.minutes).unwrap_or(u32::MAX).clamp(1, TOKEN_MINUTES_MAX);
    println!("{}", Member::local(&host, &args.member)?.join_token(minutes).await?);
    Ok(())
}
