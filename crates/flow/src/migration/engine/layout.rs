//! Divides an object into the parts in which it is stored.

use super::context::Context;
use super::error::{EngineError, Result};
use crate::migration::source::{Entry, Read, SourceError};
use ashlar_types::{Etag, Summary};

const PART_BYTES_MAX: u64 = 5 << 30;
const PARTS_MAX: u32 = 10_000;
const MIB: u64 = 1 << 20;

/// The sizes of an object's parts.
pub(super) struct Layout {
    pub(super) sizes: Vec<u64>,
    /// Whether the source reported them. Otherwise they are a guess.
    pub(super) is_exact: bool,
}

/// The source's ETag, if an object here can have it.
pub(super) fn kept_etag(entry: &Entry) -> Option<Etag> {
    let etag: Etag = entry.etag.parse().ok()?;
    let fits = entry.size <= u64::from(etag.parts.max(1)) * PART_BYTES_MAX;
    (fits && etag.parts <= PARTS_MAX).then_some(etag)
}

/// Whether a local object, or a delete marker if `object` is `None`, has the content of `entry`.
pub(super) fn has_content(object: Option<&Summary>, entry: &Entry) -> bool {
    object.map_or(entry.is_marker, |object| {
        !entry.is_marker
            && object.size == entry.size
            && kept_etag(entry).is_none_or(|etag| etag == object.etag)
    })
}

impl Context {
    /// `None` for an object without parts.
    pub(super) async fn layout(&self, entry: &Entry) -> Result<Option<Layout>> {
        let count = match kept_etag(entry) {
            Some(etag) if etag.parts > 0 => u64::from(etag.parts),
            _ if entry.size <= PART_BYTES_MAX => return Ok(None),
            _ if entry.size > PART_BYTES_MAX * u64::from(PARTS_MAX) => {
                return Err(EngineError::Uncopyable("it exceeds the maximum object size".into()));
            }
            _ => return Ok(Some(guess(entry.size, entry.size.div_ceil(PART_BYTES_MAX), None))),
        };
        let (mut sizes, mut rest) = (Vec::new(), entry.size);
        for number in (1..).take_while(|number| u64::from(*number) < count) {
            let length =
                match self.head(Read { part: Some(number), ..self.read_exactly(entry) }).await {
                    // A store that ignores `partNumber` describes the whole object.
                    Ok(part) => part.length.filter(|length| {
                        part.offset
                            .map_or(*length < entry.size, |offset| offset == entry.size - rest)
                    }),
                    Err(
                        EngineError::Uncopyable(_)
                        | EngineError::Source(
                            SourceError::NotImplemented
                            | SourceError::Refused { status: 400 | 416, .. },
                        ),
                    ) => None,
                    Err(error) => return Err(error),
                };
            let Some(length) = length.filter(|length| *length <= rest) else {
                return Ok(Some(guess(entry.size, count, sizes.first().copied())));
            };
            sizes.push(length);
            rest -= length;
        }
        sizes.push(rest);
        Ok(Some(Layout { sizes, is_exact: true }))
    }
}

/// Equal parts, preferably of a size that clients use, so that the ETag can still be verified.
fn guess(size: u64, count: u64, first: Option<u64>) -> Layout {
    let even = size.div_ceil(count);
    let usual = [8 * MIB, 16 * MIB, 5 * MIB, even.next_multiple_of(MIB)];
    let fits = |part: &u64| *part > 0 && size.div_ceil(*part) == count;
    let part = first.into_iter().chain(usual).find(fits).unwrap_or(even);
    let sizes = (0..count).map(|index| size.saturating_sub(index * part).min(part)).collect();
    Layout { sizes, is_exact: false }
}
