//! The events that a listener wants, apart from the prefix.

use crate::event_names;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::Query;
use ashlar_types::feed::Event;
use ashlar_types::notification::{EventType, EventTypes, wildcard_filter};
use ashlar_types::search::Pattern;

pub(super) struct Filter {
    types: EventTypes,
    suffix: Pattern,
}

impl Filter {
    pub(super) fn of(query: &Query) -> S3Result<Self> {
        let patterns = query.0.iter().filter(|(name, value)| name == "events" && !value.is_empty());
        let mut patterns: Vec<&str> = patterns.map(|(_, value)| value.as_str()).collect();
        if patterns.is_empty() {
            patterns.push("*");
        }
        let types = event_names::select(patterns, true);
        let types = types.map_err(|message| S3Error::new(Code::InvalidArgument, message))?;
        let suffix = wildcard_filter("", query.get("suffix").unwrap_or_default());
        let suffix =
            suffix.map_err(|error| S3Error::new(Code::InvalidArgument, error.to_string()))?;
        Ok(Self { types, suffix })
    }

    /// MinIO's name for an event, if the listener wants it.
    pub(super) fn name_of(&self, event: &Event) -> Option<&'static str> {
        let kind = EventType::of(event);
        let is_wanted =
            self.types.contains(kind) && self.suffix.matches(&String::from_utf8_lossy(&event.key));
        is_wanted.then(|| event_names::of_minio(kind))
    }
}
