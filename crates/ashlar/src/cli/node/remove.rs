//! `ashlar node remove`: says what is in the way, or waits until nothing is, and strikes the node off.

use crate::cli::drain::{How, check_scheduled};
use crate::cli::output;
use crate::cli::output::progress::Progress;
use anyhow::{Result, bail};
use ashlar::node_removal::{InTheWay, look, strike_off_node, wait_until_empty};
use ashlar::operator::select;
use ashlar::operator::{Member, Overview};
use ashlar::replica_change::ChangeReplicas;
use ashlar_api::topology::{ChangeNode, REMOVE_NODE};
use ashlar_host::Host;
use ashlar_types::NodeId;
use serde_json::json;

/// Strikes a node off, or says whether that may be.
pub(crate) async fn remove(
    host: &Host,
    member: &Member,
    name: &str,
    how: How,
    detach: bool,
) -> Result<()> {
    let How { dry_run, wait, json } = how;
    let node = select::node_named(&member.overview().await?, name)?;
    if wait || detach {
        let request = ChangeNode { node: node.to_string(), dry_run: false };
        check_scheduled(member.api().call(&REMOVE_NODE, &request).await, how)?;
    }
    if detach {
        if json {
            println!("{}", json!({ "node": node.to_string(), "scheduled": true }));
        }
        return Ok(());
    }
    if wait {
        let mut progress = Progress::new(json);
        progress.note("if the numbers below do not fall, `ashlar job ls` shows the reason");
        let show = move |left: &InTheWay| {
            let slots: usize = left.disks.iter().map(|(.., slots)| slots).sum();
            let message = format!(
                "waiting for {node}: {slots} slots and {} metadata replicas remaining",
                left.ranges
            );
            progress.update((slots + left.ranges) as u64, message);
        };
        wait_until_empty(host, member, node, show).await?;
        return tell(node, &strike_off_node(host, member, node).await?, json);
    }
    let reasons = look(member, node).await?.map(|way| way.reasons()).unwrap_or_default();
    if dry_run && json {
        let can = reasons.is_empty();
        println!("{}", json!({ "node": node.to_string(), "can": can, "in_the_way": reasons }));
    }
    if !reasons.is_empty() {
        bail!("{node} cannot be removed: {}", reasons.join("; "));
    }
    if dry_run {
        if !json {
            println!("{node} can be removed; nothing was changed");
        }
        return Ok(());
    }
    member.change_replicas(&ChangeReplicas::RemoveNode(node)).await?;
    tell(node, &member.overview().await?, json)
}

/// Says what there is without the node, and what is left to do.
fn tell(node: NodeId, left: &Overview, json: bool) -> Result<()> {
    print!("{}", output::nodes(left, json)?);
    if !json {
        println!("{node} was removed. Stop it and delete its directory.");
    }
    Ok(())
}
