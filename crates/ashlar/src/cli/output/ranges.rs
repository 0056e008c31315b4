//! The list of ranges.

use crate::cli::output::format::{as_json, table};
use anyhow::Result;
use ashlar::operator::{Leaders, views};
use ashlar_api::metadata::{BoundInfo, MoveInfo};
use ashlar_types::{RangeReplicas, ReplicaDirectory};

fn bound_text(BoundInfo { bucket, key }: &BoundInfo) -> String {
    // quoted: a key may hold blanks and line ends
    if key.is_empty() { bucket.clone() } else { format!("{bucket} {key:?}") }
}

/// All ranges: the root, then the others in the order of keys.
pub(crate) fn ranges(
    (directory, leaders): &(ReplicaDirectory, Leaders),
    json: bool,
) -> Result<String> {
    let lines = views::ranges(directory, leaders);
    if json {
        return as_json(&lines);
    }
    let point = |point: &Option<BoundInfo>, none: &str| {
        point.as_ref().map_or_else(|| none.to_owned(), bound_text)
    };
    let rows = lines.iter().map(|line| {
        let of_keys = line.range != ROOT;
        let none = |none: &'static str| if of_keys { none } else { "-" };
        let moving = line.moving.as_ref();
        vec![
            line.range.clone(),
            line.epoch.to_string(),
            point(&line.from, none("(start)")),
            point(&line.to, none("(end)")),
            line.leader.clone().unwrap_or_else(|| "-".to_owned()),
            line.voters.join(","),
            moving.map_or_else(|| "-".to_owned(), move_text),
        ]
    });
    Ok(table(&["RANGE", "EPOCH", "FROM", "TO", "LEADER", "VOTERS", "MOVING"], rows))
}

/// What the range of the cluster map and of the directories is called.
const ROOT: &str = "root";

fn move_text(step: &MoveInfo) -> String {
    let (from, to) = (step.from.join(","), step.to.join(","));
    match (from.is_empty(), to.is_empty()) {
        (true, _) => format!("+ {to}"),
        (_, true) => format!("- {from}"),
        _ => format!("{from} > {to}"),
    }
}

/// The nodes that hold a range.
pub(crate) fn nodes_of(one: &RangeReplicas) -> String {
    one.range.voters.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{KeyPoint, NodeId, RangeId};

    #[test]
    fn ranges_are_shown_with_the_keys_between_which_they_lie() {
        use ashlar_types::{BucketId, Epoch, Interval, RangeDescriptor, ReplicaMove};
        let between = KeyPoint::new(BucketId(7), *b"a b");
        let voters = vec![NodeId(1), NodeId(2)];
        let range = |id, epoch, start, end| {
            let (id, epoch, interval) = (RangeId(id), Epoch(epoch), Interval { start, end });
            let range = RangeDescriptor { id, epoch, interval, voters: voters.clone() };
            RangeReplicas { range, moving: None }
        };
        let root = RangeReplicas { range: RangeDescriptor::root(voters.clone()), moving: None };
        let mut last = range(9, 1, between.clone(), None);
        let (from, to) = (vec![NodeId(2)], vec![NodeId(4)]);
        last.moving = Some(ReplicaMove { range: RangeId(9), from, to });
        let first = range(1, 2, KeyPoint::least(), Some(between));
        let all = ReplicaDirectory { ranges: vec![root, first, last], drained: Vec::new() };
        let all = (all, Leaders::from([(RangeId(1), NodeId(2))]));
        let expected = "\
RANGE    EPOCH  FROM            TO              LEADER  VOTERS         MOVING
root     0      -               -               -       node-1,node-2  -
range-1  2      (start)         bucket-7 \"a b\"  node-2  node-1,node-2  -
range-9  1      bucket-7 \"a b\"  (end)           -       node-1,node-2  node-2 > node-4
";
        assert_eq!(ranges(&all, false).expect("a table"), expected);
        let json: serde_json::Value =
            serde_json::from_str(&ranges(&all, true).expect("JSON")).expect("JSON");
        assert_eq!(json[1]["from"], serde_json::Value::Null);
        assert_eq!(json[1]["to"]["key"], "a b");
        assert_eq!(json[2]["from"]["bucket"], "bucket-7");
        assert_eq!(json[2]["moving"]["to"][0], "node-4");
    }
}
