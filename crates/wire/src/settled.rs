//! Headers of the `Leaders` call that tell which ranges a health check need not read.
//!
//! A range is *settled* if its leader is in contact with a quorum and has no extent to repair. The reply lists the led ranges that
//! are not. A reply without the header, as from an earlier release, says nothing about any range.

use std::collections::BTreeSet;
use tonic::metadata::{MetadataMap, MetadataValue};

const HEADER: &str = "ashlar-unsettled-ranges";
/// Well below the limit on all headers of a reply.
const BYTES_MAX: usize = 4096;

/// Asks for the list.
pub fn request(headers: &mut MetadataMap) {
    headers.insert(HEADER, MetadataValue::from_static("1"));
}

/// Whether a request asks for the list.
pub fn is_requested(headers: &MetadataMap) -> bool {
    headers.contains_key(HEADER)
}

/// Adds the list to a reply, unless it is too long.
pub fn write_unsettled(headers: &mut MetadataMap, ranges: &[u64]) {
    let list = ranges.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    if list.len() <= BYTES_MAX
        && let Ok(value) = list.parse()
    {
        headers.insert(HEADER, value);
    }
}

/// The list in a reply, if it has one.
pub fn read_unsettled(headers: &MetadataMap) -> Option<BTreeSet<u64>> {
    headers.get(HEADER)?.to_str().ok()?.split_terminator(',').map(|id| id.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_complete_or_absent() {
        for (count, is_sent) in [(0, true), (3, true), (5000, false)] {
            let (mut headers, ranges) = (MetadataMap::new(), Vec::from_iter(0..count));
            write_unsettled(&mut headers, &ranges);
            assert_eq!(read_unsettled(&headers), is_sent.then(|| BTreeSet::from_iter(ranges)));
        }
    }
}
