//! `ashlar bucket log`. The changes arrive by key, so it keeps a bounded number of them and sorts those by time.

use super::differences::KeyArgs;
use crate::cli::output::format::{bytes, printable, table};
use crate::cli::{location, prompt, when};
use anyhow::{Result, ensure};
use ashlar_api::ApiClient;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::history::{GET_HISTORY, LOG, LogEntry, ReadLog};
use ashlar_host::Host;
use clap::Args;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, Write as _};

const LIMIT_DEFAULT: u32 = 10_000;
/// A key's further changes are the first to be left out, so that one key cannot hide the others.
const FAIR_SHARE: usize = 10;

#[derive(Debug, Args)]
pub(super) struct LogArgs {
    /// BUCKET or BUCKET/KEY_OR_PREFIX, with or without s3://.
    #[arg(value_name = "BUCKET_OR_PATH", value_parser = location::path)]
    path: String,
    /// A key, or a prefix if it ends with a slash or no such key exists. Omit for all keys and the bucket's settings.
    #[arg(value_name = "KEY_OR_PREFIX", conflicts_with_all = ["prefix", "key"])]
    place: Option<String>,
    #[command(flatten)]
    keys: KeyArgs,
    /// Only changes at or after this time, such as "2h ago" or a pinned snapshot.
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only changes at or before this time or pinned snapshot.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Show at most this many object changes: the latest, or with --since the earliest.
    #[arg(long, value_name = "COUNT", default_value_t = LIMIT_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    limit: u32,
}

pub(super) async fn run(host: &Host, api: &ApiClient, args: LogArgs, json: bool) -> Result<()> {
    let (bucket, in_path) = location::split(&args.path);
    let is_selected = args.place.is_some() || args.keys.prefix.is_some() || args.keys.key.is_some();
    ensure!(
        in_path.is_none() || !is_selected,
        "give the key or prefix in the path or separately, not both"
    );
    let place = in_path.map(str::to_owned).or(args.place);
    let times = (
        parse_ms(host, api, bucket, args.since).await?,
        parse_ms(host, api, bucket, args.until).await?,
    );
    let mut request = ReadLog::default();
    (request.bucket, request.prefix, request.key) =
        (bucket.to_owned(), args.keys.prefix, args.keys.key);
    if let Some(place) = place.filter(|place| !place.is_empty()) {
        select(api, &mut request, place).await?;
    }
    (request.since_ms, request.until_ms) = times;
    if api.call(&GET_HISTORY, &SelectBucket { bucket: request.bucket.clone() }).await?.keep_seconds
        == 0
    {
        prompt::tell(
            "note: the bucket has no history window, so the log has only what exists now or in a snapshot",
        );
    }
    let keeps_earliest = request.since_ms.is_some();
    request.per_key = (!keeps_earliest).then_some(u64::from(args.limit.max(LIMIT_DEFAULT)));
    let mut picker = Picker { limit: args.limit as usize, keeps_earliest, ..Picker::default() };
    read(api, request, &mut picker).await?;
    let (note, entries) = (picker.note(), picker.finish());
    print(entries, json)?;
    if let Some(note) = note {
        prompt::tell(&note);
    }
    Ok(())
}

/// Milliseconds since 1970, or 0 for an earlier time.
async fn parse_ms(
    host: &Host,
    api: &ApiClient,
    bucket: &str,
    text: Option<String>,
) -> Result<Option<u64>> {
    let Some(text) = text else { return Ok(None) };
    let time = when::parse_time_or_pin(host, api, bucket, &text).await?;
    Ok(Some(time.as_millisecond().try_into().unwrap_or(0)))
}

async fn select(api: &ApiClient, request: &mut ReadLog, place: String) -> Result<()> {
    let is_folder = place.ends_with('/');
    request.key = Some(place);
    if is_folder || api.call(&LOG, &*request).await?.changes.is_empty() {
        request.prefix = request.key.take();
    }
    Ok(())
}

async fn read(api: &ApiClient, mut request: ReadLog, picker: &mut Picker) -> Result<()> {
    let is_whole_bucket = request.prefix.is_none() && request.key.is_none();
    loop {
        let page = api.call(&LOG, &request).await?;
        for entry in page.settings.into_iter().filter(|_| is_whole_bucket).chain(page.changes) {
            picker.push(entry);
        }
        picker.has_unread |= !page.truncated_keys.is_empty();
        for key in page.truncated_keys {
            prompt::tell(&format!(
                "note: the older versions of {key:?} were skipped; --since shows them"
            ));
        }
        request.cursor = page.cursor;
        if request.cursor.is_none() {
            return Ok(());
        }
    }
}

fn print(entries: Vec<LogEntry>, json: bool) -> Result<()> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    if json {
        for entry in entries {
            writeln!(out, "{}", serde_json::to_string(&entry)?)?;
        }
    } else {
        let heads = ["TIME", "BEFORE", "CHANGE", "SIZE", "BY", "KEY OR SETTING"];
        out.write_all(table(&heads, entries.into_iter().map(row)).as_bytes())?;
    }
    Ok(out.flush()?)
}

fn row(entry: LogEntry) -> Vec<String> {
    let change = match (&entry.setting, &entry.attribute) {
        (Some(_), _) => format!("setting-{}", entry.action),
        (None, Some(attribute)) => format!("{}-{attribute}", entry.action),
        (None, None) => entry.action,
    };
    let [size, principal, name] =
        [entry.size.map(bytes), entry.principal, entry.key.or(entry.setting)]
            .map(|text| printable(text.as_deref().unwrap_or("-")));
    vec![entry.time, entry.before, change, size, principal, name]
}

/// Changes by time, then by key, and then from the oldest version on.
type Sorted = BTreeMap<(u64, usize, Reverse<usize>), LogEntry>;

/// Keeps the latest or the earliest `limit` changes of keys, and all changes of settings.
#[derive(Default)]
struct Picker {
    limit: usize,
    keeps_earliest: bool,
    seen: usize,
    /// Whether the node skipped changes, which `seen` lacks.
    has_unread: bool,
    /// The history limits their number.
    settings: Sorted,
    key: Option<String>,
    key_number: usize,
    /// The share of `key`.
    current: Sorted,
    /// The shares of earlier keys.
    shares: Sorted,
    surplus: Sorted,
}

impl Picker {
    fn push(&mut self, entry: LogEntry) {
        if entry.key.is_none() {
            self.key_number += 1;
            self.settings.insert((entry.time_ms, self.key_number, Reverse(0)), entry);
            return;
        }
        if entry.key != self.key {
            self.shares.extend(std::mem::take(&mut self.current));
            (self.key, self.key_number) = (entry.key.clone(), self.key_number + 1);
        }
        self.seen += 1;
        self.current.insert((entry.time_ms, self.key_number, Reverse(self.seen)), entry);
        self.trim();
    }

    fn trim(&mut self) {
        let pop = if self.keeps_earliest { Sorted::pop_last } else { Sorted::pop_first };
        if self.current.len() > FAIR_SHARE {
            self.surplus.extend(pop(&mut self.current));
        }
        while self.shares.len() + self.surplus.len() > self.limit {
            pop(if self.surplus.is_empty() { &mut self.shares } else { &mut self.surplus });
        }
    }

    /// Explains an empty or incomplete log.
    fn note(&self) -> Option<String> {
        if self.seen == 0 && self.settings.is_empty() {
            return Some("note: no change in the history matches".to_owned());
        }
        let count = self.seen.saturating_sub(self.limit);
        let bound = if self.has_unread { "at least " } else { "" };
        let noun = if count == 1 { "change is" } else { "changes are" };
        let (side, advice) = match self.keeps_earliest {
            true => ("later", "pass a later --since"),
            false => ("earlier", "pass --since TIME to start from that time"),
        };
        (count > 0).then(|| {
            format!("note: {bound}{count} {side} {noun} left out; {advice}, or raise --limit")
        })
    }

    fn finish(mut self) -> Vec<LogEntry> {
        self.shares.append(&mut self.current);
        self.trim();
        self.shares.append(&mut self.surplus);
        self.shares.append(&mut self.settings);
        self.shares.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_count_is_a_lower_bound() {
        let picker = Picker { limit: 1, seen: 3, has_unread: true, ..Picker::default() };
        assert!(picker.note().unwrap().contains("at least 2 earlier changes"));
    }

    #[test]
    fn a_busy_key_hides_no_other_and_needs_bounded_memory() {
        for (keeps_earliest, busy) in [(true, 2..20_u64), (false, 982..1000)] {
            let mut picker = Picker { limit: 20, keeps_earliest, ..Picker::default() };
            let flood = (2..1000).rev().map(|time_ms| ("b", time_ms));
            for (key, time_ms) in [("a", 1000)].into_iter().chain(flood).chain([("c", 1)]) {
                let mut entry = LogEntry::default();
                (entry.key, entry.time_ms) = (Some(key.to_owned()), time_ms);
                picker.push(entry);
                assert!(
                    picker.current.len() + picker.shares.len() + picker.surplus.len()
                        <= 20 + FAIR_SHARE
                );
            }
            let times: Vec<u64> = picker.finish().iter().map(|entry| entry.time_ms).collect();
            assert_eq!(times, [vec![1], busy.collect(), vec![1000]].concat());
        }
    }
}
