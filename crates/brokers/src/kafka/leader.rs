//! Sends records to the broker that leads their partitions, one request at a time, and obeys its throttle.

use super::protocol::{Dialer, Link};
use crate::Outcome;
use crate::address::Server;
use crate::connection::Entry;
use anyhow::{Context, Result, anyhow, bail};
use rskafka::client::error::ProtocolError;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Half of the default `message.max.bytes`.
const REQUEST_BYTES_MAX: usize = 512 << 10;
/// An upper bound for the framing of a record and its header.
const RECORD_OVERHEAD: usize = 40;
/// A call waits this long for throttles, which leaves time for the response.
const THROTTLE_WAIT_MAX: Duration = Duration::from_secs(15);
/// Errors that a record's size or content causes. Kafka then stores nothing of the partition's batch.
const REFUSALS: [ProtocolError; 3] = [
    ProtocolError::MessageTooLarge,
    ProtocolError::RecordListTooLarge,
    ProtocolError::InvalidRecord,
];

#[derive(Clone, Copy)]
pub(super) struct Routed<'a> {
    pub(super) partition: i32,
    pub(super) entry: &'a Entry,
}

pub(super) struct Leader {
    server: Server,
    /// It opens on first use.
    link: Option<Link>,
    throttled_until: Instant,
}

impl Leader {
    pub(super) fn new(server: Server) -> Self {
        Self { server, link: None, throttled_until: Instant::now() }
    }

    pub(super) async fn publish(
        &mut self,
        dialer: &Dialer,
        topic: &str,
        routed: Vec<Routed<'_>>,
    ) -> Result<()> {
        let latest_start = Instant::now() + THROTTLE_WAIT_MAX;
        let (mut requests, mut result) = (vec![routed], Ok(()));
        while let Some(mut request) = requests.pop() {
            if self.throttled_until > latest_start {
                let failed =
                    Outcome::Failed("Kafka throttles this client: check its quota".to_owned());
                request.iter().for_each(|one| one.entry.settle(failed.clone()));
                continue;
            }
            let rest = request.split_off(request_len(&request));
            requests.extend((!rest.is_empty()).then_some(rest));
            let errors = self.produce(dialer, topic, &request).await?;
            request.sort_by_key(|one| one.partition);
            for batch in request.chunk_by(|a, b| a.partition == b.partition) {
                match settle(batch, &errors) {
                    Ok(halves) => requests.extend(halves),
                    Err(error) => result = Err(error),
                }
            }
        }
        result
    }

    /// A throttle delays the next request. It says nothing about the result of this one.
    async fn produce(
        &mut self,
        dialer: &Dialer,
        topic: &str,
        request: &[Routed<'_>],
    ) -> Result<BTreeMap<i32, Option<ProtocolError>>> {
        let (server, slot) = (&self.server, &mut self.link);
        let link = match slot {
            Some(link) => link,
            None => {
                let opened = Box::pin(dialer.connect(server)).await;
                slot.insert(opened.with_context(|| format!("cannot connect to {server}"))?)
            }
        };
        if self.throttled_until > Instant::now() {
            tokio::time::sleep_until(self.throttled_until.into()).await;
        }
        let mut batches = BTreeMap::<i32, Vec<_>>::new();
        for one in request {
            batches.entry(one.partition).or_default().push(one.entry.message());
        }
        let produced = link.produce(topic, &batches).await?;
        self.throttled_until = Instant::now() + produced.throttle;
        Ok(produced.errors)
    }
}

/// Applies a response to the records of one partition. Returns the halves of a refused batch, which must be sent again.
fn settle<'a>(
    batch: &[Routed<'a>],
    errors: &BTreeMap<i32, Option<ProtocolError>>,
) -> Result<Vec<Vec<Routed<'a>>>> {
    let partition = batch[0].partition;
    let error = errors
        .get(&partition)
        .ok_or_else(|| anyhow!("the response omits partition {partition}"))?;
    match (error, batch) {
        (None, _) => batch.iter().for_each(|one| one.entry.settle(Outcome::Accepted)),
        (Some(error), _) if !REFUSALS.contains(error) => {
            bail!("cannot write to partition {partition}: {error}")
        }
        (Some(error), [one]) => {
            one.entry.settle(Outcome::Refused(format!("Kafka refused the record: {error}")));
        }
        (Some(_), _) => {
            return Ok(batch.chunks(batch.len().div_ceil(2)).map(<[_]>::to_vec).collect());
        }
    }
    Ok(Vec::new())
}

/// The number of leading records that fit in a request, but at least one.
fn request_len(records: &[Routed<'_>]) -> usize {
    let mut bytes = 0;
    let fitting = records.iter().map(|one| one.entry.message()).take_while(|message| {
        bytes += message.id.len() + message.key.len() + message.body.len() + RECORD_OVERHEAD;
        bytes <= REQUEST_BYTES_MAX
    });
    fitting.count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::message;

    #[test]
    fn a_request_stays_within_the_size_limit_but_is_never_empty() {
        let fitting = |count: usize, bytes: usize| {
            let entry = Entry::new(message(1, bytes));
            request_len(&vec![Routed { partition: 0, entry: &entry }; count])
        };
        assert_eq!(fitting(1000, 100), 1000);
        assert_eq!(fitting(1000, REQUEST_BYTES_MAX / 8), 7);
        assert_eq!(fitting(2, REQUEST_BYTES_MAX), 1);
    }

    #[test]
    fn a_record_is_refused_only_when_it_was_alone_and_caused_the_error() {
        let entry = Entry::new(message(1, 1));
        let batch = [Routed { partition: 0, entry: &entry }; 3];
        let errors = |error| BTreeMap::from([(0, Some(error))]);
        let halves = settle(&batch, &errors(ProtocolError::MessageTooLarge)).unwrap();
        assert_eq!(halves.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1]);
        assert!(settle(&halves[1], &errors(ProtocolError::NotEnoughReplicas)).is_err());
        assert!(settle(&halves[1], &BTreeMap::new()).is_err());
        assert_eq!(entry.outcome(), None);
        assert!(settle(&halves[1], &errors(ProtocolError::MessageTooLarge)).unwrap().is_empty());
        assert!(matches!(entry.outcome(), Some(Outcome::Refused(_))));
    }
}
