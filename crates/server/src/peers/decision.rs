//! What a node without an identity does, given its peers' answers.
//!
//! Creating a cluster takes every peer: one that does not answer may be a member of an existing cluster.

use super::protocol::{Answer, Creation, Hello, NewNode, State};
use anyhow::{Result, bail, ensure};
use ashlar_types::{ClusterId, Role};
use std::collections::BTreeMap;

pub(super) enum Decision {
    /// Through any of these members.
    Join(ClusterId, Vec<String>),
    /// This node creates the cluster of these nodes, by address.
    Create(BTreeMap<String, NewNode>),
    Wait(String),
}

/// `own` identifies this process. An error is a mistake that waiting cannot cure.
pub(super) fn decide(answers: &BTreeMap<String, Answer>, own: u64) -> Result<Decision> {
    check_distinct(answers)?;
    let (mut new, mut obstacles, mut strangers) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut clusters: BTreeMap<ClusterId, Vec<String>> = BTreeMap::new();
    for (address, answer) in answers {
        match answer {
            Answer::Hello(Hello { state: State::Member { cluster, .. }, .. }) => {
                clusters.entry(*cluster).or_default().push(address.clone());
            }
            Answer::Hello(Hello { state: State::New(node), .. }) => {
                obstacles.extend(node.veto.iter().map(|veto| format!("{address} {veto}")));
                if !node.peers.iter().eq(answers.keys()) {
                    obstacles.push(format!("{address} has a different list of peers: use the same list on every node"));
                }
                new.insert(address.clone(), node.clone());
            }
            Answer::OtherSecret => strangers.push(address.as_str()),
            Answer::Unreachable(why) => obstacles.push(format!(
                "cannot reach {address} ({why}): start that node, or correct its name or internal port"
            )),
        }
    }
    if let Some((cluster, members)) = clusters.pop_first() {
        if let Some((_, others)) = clusters.pop_first() {
            bail!(
                "{} and {} belong to different clusters: list the peers of one cluster",
                members[0],
                others[0]
            );
        }
        return Ok(Decision::Join(cluster, members));
    }
    if !strangers.is_empty() {
        let why = format!(
            "the cluster secret differs from that of {}: use the same secret on every node",
            strangers.join(", ")
        );
        // One misconfigured node must not stop the others.
        ensure!(2 * strangers.len() <= answers.len(), why);
        obstacles.push(why);
    }
    let with = |creation| new.iter().find(|(_, node)| node.creation == creation);
    let requester = with(Creation::Requested);
    if let (None, Some((address, _))) = (requester, with(Creation::OnRequest)) {
        obstacles.push(format!("{address} has --no-bootstrap: start an existing member, or create the cluster with --init on one node"));
    }
    if !obstacles.is_empty() {
        return Ok(Decision::Wait(obstacles.join("; ")));
    }
    match requester.or_else(|| new.iter().find(|(_, node)| node.roles.contains(&Role::Meta))) {
        None => bail!("no peer has the role meta: give it to at least one"),
        Some((first, _)) if answers[first].is_from(own) => Ok(Decision::Create(new)),
        Some((first, _)) => Ok(Decision::Wait(format!("{first} has yet to create the cluster"))),
    }
}

fn check_distinct(answers: &BTreeMap<String, Answer>) -> Result<()> {
    let mut seen = BTreeMap::new();
    for (address, answer) in answers {
        if let Answer::Hello(Hello { process, state: State::New(_), .. }) = answer
            && let Some(other) = seen.insert(process, address)
        {
            bail!("the peers {other} and {address} are the same node: list each node once");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::NodeId;

    /// The decision of peer number `own`. Each letter of `states` describes a peer.
    fn outcome(states: &str, own: u64) -> String {
        let answer = |(process, letter): (u64, char)| {
            let count = states.len() + usize::from(letter == 'l');
            let state = match letter {
                '-' => return Answer::Unreachable(String::new()),
                's' => return Answer::OtherSecret,
                'A' | 'B' => State::Member { cluster: ClusterId(letter.into()), node: NodeId(1) },
                _ => State::New(NewNode {
                    name: String::new(),
                    zone: String::new(),
                    roles: vec![if letter == 'd' { Role::Data } else { Role::Meta }],
                    peers: (0..count).map(|peer| peer.to_string()).collect(),
                    creation: match letter {
                        'i' => Creation::Requested,
                        'o' => Creation::OnRequest,
                        _ => Creation::Allowed,
                    },
                    veto: (letter == 'v').then(|| "vetoes".to_owned()),
                }),
            };
            Answer::Hello(Hello {
                process: if letter == '=' { 0 } else { process },
                state,
                knows_mounts: true,
            })
        };
        let answers = (0..).zip(states.chars()).map(|peer| (format!("{}", peer.0), answer(peer)));
        match decide(&answers.collect(), own) {
            Ok(Decision::Join(_, members)) => format!("join {}", members.join(" ")),
            Ok(Decision::Create(_)) => "create".to_owned(),
            Ok(Decision::Wait(why)) => format!("wait: {why}"),
            Err(error) => format!("fail: {error}"),
        }
    }

    #[test]
    fn one_node_creates_a_cluster_and_only_if_all_peers_are_new() {
        for (states, own, expected) in [
            ("nnn", 0, "create"),
            ("nnn", 1, "wait: 0 has yet"),
            ("nno", 0, "wait: 2 has --no-bootstrap"),
            ("nio", 0, "wait: 1 has yet"),
            ("oio", 1, "create"),
            ("oiA", 1, "join 2"),
            ("dnn", 1, "create"),
            ("nn-", 0, "wait: cannot reach 2"),
            ("nnv", 0, "wait: 2 vetoes"),
            ("nnl", 0, "wait: 2 has a different list"),
            ("nns", 0, "wait: the cluster secret"),
            ("nss", 0, "fail: the cluster secret"),
            ("nnA", 0, "join 2"),
            ("v-AA", 0, "join 2 3"),
            ("nAB", 0, "fail: 1 and 2 belong to different"),
            ("n=n", 0, "fail: the peers 0 and 1"),
            ("dd", 0, "fail: no peer"),
        ] {
            let found = outcome(states, own);
            assert!(found.starts_with(expected), "{states}: {found}");
        }
    }
}
