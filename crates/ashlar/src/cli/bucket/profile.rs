//! `ashlar bucket profile`: asks a member, says what it means, and waits for the end where that is wished.

use crate::cli::devices;
use crate::cli::output::format::{as_json, bytes, table};
use crate::cli::output::progress::Progress;
use anyhow::{Result, bail};
use ashlar::bucket_profile::{AskProfile, HeldAs, ProfileReport, ProfileWish, Redundancy};
use ashlar::operator::Member;
use ashlar_api::buckets::{GET_DEVICES, SelectBucket};
use ashlar_api::devices::{SET_DEVICE_RULE, SetDeviceRule};
use ashlar_host::Host;
use ashlar_types::{BucketName, Profile};
use std::time::Duration;

/// Between two counts of what waits; the first one comes when all gateways have heard of the profile.
const COUNT_EVERY: Duration = Duration::from_secs(3);

/// How a profile shall be asked for.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct How {
    pub(crate) dry_run: bool,
    pub(crate) accept: bool,
    pub(crate) wait: bool,
    pub(crate) json: bool,
}

/// Says what a bucket has, or gives it a profile; and waits until all that it holds has it, where that is wished.
pub(crate) async fn run(
    host: &Host,
    member: &Member,
    bucket: &str,
    wanted: Option<&str>,
    how: How,
) -> Result<()> {
    let bucket = BucketName::parse(bucket)?;
    let How { dry_run, accept, wait, json } = how;
    let wish = match wanted {
        Some(named) => Some(ProfileWish { profile: profile_named(named)?, dry_run, accept }),
        None => None,
    };
    let report = member.bucket_profile(&AskProfile { bucket: bucket.clone(), wish }).await?;
    let is_last = !wait || !report.refusals.is_empty();
    if is_last || !json {
        print!("{}", redundancy(&report, json)?);
    }
    if !report.refusals.is_empty() {
        bail!("refused; nothing was changed: {}", report.refusals.join("; "));
    }
    if wait {
        print!("{}", redundancy(&await_recoding(host, member, &bucket, json).await?, json)?);
    }
    if wish.is_none() && !json {
        // Earlier releases lack the operation, and have no rules.
        let request = SelectBucket { bucket: bucket.to_string() };
        let rule = member.api().call(&GET_DEVICES, &request).await.unwrap_or_default();
        if rule.device.is_some() {
            let profile = report.now.profile.to_string();
            println!("{bucket} uses {}.", devices::placement(Some(&profile), &rule));
        }
    }
    Ok(())
}

/// Gives a bucket a profile on a device class.
pub(crate) async fn set_rule(
    host: &Host,
    member: &Member,
    bucket: &str,
    mut rule: SetDeviceRule,
    How { wait, json, .. }: How,
) -> Result<()> {
    let bucket = BucketName::parse(bucket)?;
    rule.bucket = Some(bucket.to_string());
    let info = member.api().call(&SET_DEVICE_RULE, &rule).await?;
    let text = if json { as_json(&info)? } else { devices::effect(bucket.as_str(), &rule, &info) };
    println!("{}", text.trim_end());
    if wait {
        await_recoding(host, member, &bucket, json).await?;
    }
    Ok(())
}

/// Shows progress until no extent of the bucket awaits re-encoding.
pub(super) async fn await_recoding(
    host: &Host,
    member: &Member,
    bucket: &BucketName,
    json: bool,
) -> Result<ProfileReport> {
    let mut display = Progress::new(json);
    loop {
        host.clock.sleep(COUNT_EVERY).await;
        let asked = AskProfile { bucket: bucket.clone(), wish: None };
        let report = member.bucket_profile(&asked).await?;
        let (waiting, all) = progress(&report.held);
        if waiting == 0 {
            return Ok(report);
        }
        display.update(waiting, format!("{waiting} of {all} extents left to re-encode"));
    }
}

fn progress(held: &[HeldAs]) -> (u64, u64) {
    held.iter().fold((0, 0), |(waiting, all), one| (waiting + one.waiting, all + one.extents))
}

/// `8+3`, or `default` for what the cluster has.
fn profile_named(text: &str) -> Result<Option<Profile>> {
    if text.eq_ignore_ascii_case("default") { Ok(None) } else { Ok(Some(text.parse()?)) }
}

fn redundancy(report: &ProfileReport, json: bool) -> Result<String> {
    if json {
        return as_json(report);
    }
    let lines = [Some((if report.done { "before" } else { "now" }, report.now)), {
        let word = if report.done { "now" } else { "proposed" };
        report.then.map(|then| (word, then))
    }];
    let row = |(when, one): (&str, Redundancy)| {
        let whose = if one.own { "custom" } else { "default" };
        let Profile { data, parity } = one.profile;
        vec![
            when.to_owned(),
            format!("{} ({whose})", one.profile),
            one.disks.to_string(),
            one.nodes.to_string(),
            one.zones.to_string(),
            format!("{:.2}", f64::from(data + parity) / f64::from(data)),
        ]
    };
    let heads = ["", "PROFILE", "SURVIVES DISKS", "NODES", "ZONES", "STORAGE FACTOR"];
    let mut text = table(&heads, lines.into_iter().flatten().map(row));
    if !report.held.is_empty() {
        let rows = report.held.iter().map(|held| {
            let HeldAs { profile, extents, bytes: length, waiting } = held;
            vec![profile.to_string(), bytes(*length), extents.to_string(), waiting.to_string()]
        });
        text.push('\n');
        text.push_str(&table(&["STORED AS", "BYTES", "EXTENTS", "TO RE-ENCODE"], rows));
    }
    text.push_str(
        "\nThe figures count further failures, given the nodes and disks that are online now.\nThey include the metadata: three voters tolerate one failure, fewer tolerate none (see `ashlar range ls`).\n",
    );
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_profile_survives_and_costs_is_a_table() {
        let wide = Profile { data: 8, parity: 3 };
        let now = Redundancy { profile: Profile::RS_4_2, own: false, disks: 2, nodes: 2, zones: 1 };
        let then = Redundancy { profile: wide, own: true, disks: 3, nodes: 1, zones: 0 };
        let (refusals, held) = (Vec::new(), Vec::new());
        let mut report = ProfileReport { now, then: Some(then), refusals, done: false, held };
        let text = redundancy(&report, false).expect("a table");
        let expected = [
            "          PROFILE        SURVIVES DISKS  NODES  ZONES  STORAGE FACTOR",
            "now       4+2 (default)  2               2      1      1.50",
            "proposed  8+3 (custom)   3               1      0      1.38",
        ];
        assert!(text.lines().take(3).eq(expected), "{text}");
        report.then = None;
        report.held = vec![HeldAs { profile: wide, extents: 2, bytes: 2048, waiting: 1 }];
        let text = redundancy(&report, false).expect("a table");
        assert!(text.contains("\n8+3        2.0 KiB  2        1\n"), "{text}");
        assert_eq!(profile_named("default").ok(), Some(None));
        assert_eq!(profile_named("8+3").ok(), Some(Some(wide)));
        assert!(profile_named("8").is_err());
    }
}
