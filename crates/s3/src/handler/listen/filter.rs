//! The events that a listener wants, apart from the prefix.

use crate::event_names;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::Query;
use ashlar_types::feed::Event;
use ashlar_types::notification::{EventType, EventTypes};

pub(super) struct Filter {
    types: EventTypes,
    suffix: String,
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
        Ok(Self { types, suffix: query.get("suffix").unwrap_or_default().to_owned() })
    }

    /// MinIO's name for an event, if the listener wants it.
    pub(super) fn name_of(&self, event: &Event) -> Option<&'static str> {
        let kind = EventType::of(event);
        let is_wanted = self.types.contains(kind) && event.key.ends_with(self.suffix.as_bytes());
        is_wanted.then(|| event_names::of_minio(kind))
    }
}
