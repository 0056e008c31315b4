//! `ashlar demo --sites 2`: pairs two demo clusters.

use crate::cli::site::await_sync;
use crate::logging::announce;
use anyhow::{Context, Result, ensure};
use ashlar::demo::DemoFacts;
use ashlar::demo_sites::NAMES;
use ashlar::operator::Member;
use ashlar_api::Empty;
use ashlar_api::iam::Secret;
use ashlar_api::sites::{PAIR, Pair, Role, STATUS};
use ashlar_host::Host;
use std::time::Duration;

const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// Pairs the sites unless they are paired.
pub(super) async fn pair(host: &Host, first: &DemoFacts, second: &DemoFacts) -> Result<()> {
    let api =
        Member::local(host, &first.nodes.first().context("the demo has no nodes")?.config)?.api();
    if api.call(&STATUS, &Empty {}).await?.role != Role::Unpaired {
        return Ok(());
    }
    let endpoint =
        |facts: &DemoFacts| facts.endpoints.first().cloned().context("the demo has no gateway");
    let mut request = Pair::default();
    (request.own_url, request.url) = (endpoint(first)?, endpoint(second)?);
    request.access_key.clone_from(&second.access_key);
    request.secret_key = Some(Secret(second.secret_key.clone()));
    api.call(&PAIR, &request).await?;
    ensure!(await_sync(host, &api, SYNC_TIMEOUT).await?.is_in_sync, "the sites are not in sync");
    Ok(())
}

/// The endpoints of the sites, and the commands of a failover.
pub(super) fn announce_failover(sites: &[DemoFacts]) {
    announce("\nThere are two such clusters, paired as sites. They have the same key.");
    for (name, facts) in NAMES.iter().zip(sites) {
        let member = facts.nodes.first().map(|node| node.config.display().to_string());
        announce(&format!(
            "  {name}   {}  --member {}",
            facts.endpoints.join("  "),
            member.unwrap_or_default()
        ));
    }
    announce("Without --member, commands go to the first site that is running. To fail over:\n");
    for command in [
        "site status",
        "demo kill site-1",
        "site promote",
        "demo start site-1",
        "site status --wait 60",
    ] {
        announce(&format!("ashlar {command}"));
    }
}
