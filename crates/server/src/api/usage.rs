//! Reports the usage of accounts.

pub(super) mod cluster;
pub(crate) mod recorder;

use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::usage::{GET_USAGE, Usage, UsageQuery, UsageRow};
use ashlar_auth::Directory;
use ashlar_control::buckets::stored_bytes;
use ashlar_s3::time_text;
use ashlar_types::identity::Account;
use ashlar_types::metering::{DAY_MS, DailyUsage};
use jiff::{SignedDuration, civil::Date, tz::Offset};
use std::collections::BTreeMap;
use std::sync::Arc;

const EPOCH: Date = Date::constant(1970, 1, 1);

pub(super) fn add(routes: &mut Routes) {
    routes.add(&GET_USAGE, usage);
}

async fn usage(services: Arc<Services>, call: Call, query: UsageQuery) -> Result<Usage, ApiError> {
    let today = services.host.clock.wall_ms() / DAY_MS;
    let to = query.to.as_deref().map_or(Ok(today), parse_day)?;
    let from = query
        .from
        .as_deref()
        .map_or_else(|| Ok(day_of(date_of(to).first_of_month())), parse_day)?;
    if from > to {
        return Err(ApiError::invalid(format!(
            "the period starts on {}, after its end on {}",
            date_of(from),
            date_of(to)
        )));
    }
    let directory = services.auth.directory().await.map_err(failed)?;
    let only = selected_account(&directory, &call, query.account.as_deref())?;
    services.usage.report().await.map_err(failed)?;
    let mut days = services.client.daily_usage(from..=to).await.map_err(failed)?;
    days.retain(|(_, account), _| only.as_ref().is_none_or(|id| id == account));
    if (from..=to).contains(&today) {
        for (key, now) in
            stored_bytes::sample(&services.client, today, only.as_deref()).await.map_err(failed)?
        {
            days.entry(key).or_default().merge(&now);
        }
    }
    let mut totals = BTreeMap::<_, (DailyUsage, u64)>::new();
    for ((day, account), usage) in days {
        let period = if query.daily { (day, day) } else { (from, to) };
        let (total, byte_days) = totals.entry((period, account)).or_default();
        total.merge(&usage);
        *byte_days = byte_days.saturating_add(usage.stored_bytes);
    }
    let rows =
        totals.into_iter().map(|(((from, to), account_id), (total, stored_byte_days))| UsageRow {
            from: date_of(from).to_string(),
            to: date_of(to).to_string(),
            account: directory
                .get::<Account>(&account_id)
                .map(|one| one.name.clone())
                .unwrap_or_default(),
            account_id,
            stored_bytes: total.stored_bytes,
            stored_byte_days,
            reads: total.reads,
            writes: total.writes,
            throttled: total.throttled,
            uploaded_bytes: total.uploaded_bytes,
            downloaded_bytes: total.downloaded_bytes,
        });
    Ok(Usage { rows: rows.collect() })
}

/// The id of the one account to report; `None` for all.
pub(super) fn selected_account(
    directory: &Directory,
    call: &Call,
    name: Option<&str>,
) -> Result<Option<String>, ApiError> {
    let own = (!call.caller.is_first_account()).then(|| call.caller.account.id.clone());
    let Some(name) = name else { return Ok(own) };
    let mut visible =
        directory.accounts().filter(|one| own.as_ref().is_none_or(|id| *id == one.id));
    match visible.find(|one| one.id == name || one.name.eq_ignore_ascii_case(name)) {
        Some(account) => Ok(Some(account.id.clone())),
        None => {
            Err(ApiError::not_found(format!("there is no account {name:?} that this key may see")))
        }
    }
}

fn parse_day(text: &str) -> Result<u64, ApiError> {
    text.parse::<Date>()
        .or_else(|_| time_text::parse(text, None).map(|time| Offset::UTC.to_datetime(time).date()))
        .map(day_of)
        .map_err(|_| ApiError::invalid(format!("{text:?} is not a date: use YYYY-MM-DD")))
}

fn day_of(date: Date) -> u64 {
    u64::try_from(date.duration_since(EPOCH).as_hours() / 24).unwrap_or(0)
}

fn date_of(day: u64) -> Date {
    EPOCH.saturating_add(SignedDuration::from_hours(day.cast_signed() * 24))
}
