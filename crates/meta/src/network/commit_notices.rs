//! Lets the next entry carry the commit index.
//!
//! openraft announces each commit with an empty append, just before a busy range proposes its next entry. Holding that notice briefly
//! halves the messages to followers. No client waits for it: the leader answers after its own apply.

use crate::raft::{AppendEntriesRequest, EntryPayload, LogId, Types, Vote};
use ashlar_host::Clock;
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

const HOLD_MAX: Duration = Duration::from_millis(5);

type Append = AppendEntriesRequest<Types>;

/// Omits each commit notice that is soon followed by another append. `appends` are those of one replication stream: consecutive, with
/// one vote and a commit index that never decreases. Probes and the commits of elections and membership changes are not held.
pub(super) fn coalesce(
    appends: impl Stream<Item = Append> + Send + Unpin + 'static,
    clock: Arc<dyn Clock>,
) -> impl Stream<Item = Append> + Send + 'static {
    let start = (appends.fuse(), clock, false);
    futures::stream::unfold(start, |(mut appends, clock, follows_commands)| async move {
        let mut append = appends.next().await?;
        if follows_commands
            && append.entries.is_empty()
            && let Ok(Some(next)) = clock.timeout(HOLD_MAX, appends.next()).await
        {
            append = next;
        }
        let has_commands = has_only_commands(&append);
        Some((append, (appends, clock, has_commands)))
    })
}

/// The vote, the last entry and the commit that a follower knows after an append.
type Position = (Vote, Option<LogId>, Option<LogId>);

fn position(append: &Append) -> Position {
    let last = append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id);
    (append.vote, last, append.leader_commit)
}

/// Recognizes the commit notice that openraft repeats at the start of a stream. Sending it would reopen every idle stream.
#[derive(Default)]
pub(super) struct Repeats {
    sent: Mutex<Option<Position>>,
    delivered: Mutex<Option<Position>>,
}

impl Repeats {
    pub(super) fn note_sent(&self, append: &Append) {
        *self.sent.lock() = Some(position(append));
    }

    /// The stream ends, and the follower has accepted all its appends.
    pub(super) fn note_idle(&self) {
        *self.delivered.lock() = self.sent.lock().take();
    }

    /// Whether the `first` append of a stream can be omitted. True at most once per idle stream, so a retry is always sent.
    pub(super) fn take(&self, first: &Append) -> bool {
        self.delivered.lock().take() == Some(position(first)) && first.entries.is_empty()
    }
}

fn has_only_commands(append: &Append) -> bool {
    !append.entries.is_empty()
        && append.entries.iter().all(|entry| matches!(entry.payload, EntryPayload::Normal(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::batch_operation;
    use crate::raft::{Entry, RaftEntry, Vote, log_id};

    fn notice(index: u64) -> Append {
        let (vote, last) = (Vote::new_committed(1, 1), Some(log_id(1, index)));
        Append { vote, prev_log_id: last, leader_commit: last, entries: Vec::new() }
    }

    fn command(index: u64) -> Append {
        let entry = Entry::new(log_id(1, index), EntryPayload::Normal(batch_operation(b"op")));
        Append { entries: vec![entry], ..notice(index - 1) }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_last_commit_of_a_burst_needs_its_own_message() {
        let clock = ashlar_host::Host::real().clock;
        let (began, at_once) = (clock.now(), Duration::ZERO);
        let appends = [notice(1), command(2), notice(2), command(3), notice(3)];
        let appends = futures::stream::iter(appends).chain(futures::stream::pending());
        let sent = coalesce(appends, clock.clone()).take(4).map(|append| {
            (append.entries.len(), append.leader_commit.unwrap().index, clock.now() - began)
        });
        let expected = [(0, 1, at_once), (1, 1, at_once), (1, 2, at_once), (0, 3, HOLD_MAX)];
        assert_eq!(sent.collect::<Vec<_>>().await, expected);

        let ended = futures::stream::iter([command(2), notice(2)]);
        assert_eq!(coalesce(ended, clock).count().await, 2);
    }
}
