//! The options and the text for device classes, which several commands share.

use ashlar_api::buckets::ProfileInfo;
use ashlar_api::devices::{Devices, SetDeviceRule};
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct DeviceArgs {
    /// Use only disks of this class: ssd or hdd.
    #[arg(long, value_name = "CLASS", requires = "profile")]
    device: Option<String>,
    /// Write to this class while the first is full or unavailable. Otherwise such writes fail.
    #[arg(long, value_name = "CLASS", requires = "device")]
    spill_to: Option<String>,
}

impl DeviceArgs {
    /// The request without its bucket or storage class. `None` without --device.
    pub(crate) fn rule(self, profile: &str, accept: bool, dry_run: bool) -> Option<SetDeviceRule> {
        let mut rule = SetDeviceRule::default();
        (rule.device, rule.spill_to) = (self.device?, self.spill_to);
        (rule.profile, rule.accept, rule.dry_run) = (profile.to_owned(), accept, dry_run);
        Some(rule)
    }
}

/// Such as `4+2 on ssd, spills to hdd`.
pub(crate) fn placement(
    profile: Option<&str>,
    Devices { device, spill_to, .. }: &Devices,
) -> String {
    let device = device.as_ref().map(|class| format!(" on {class}")).unwrap_or_default();
    let spill = spill_to.as_ref().map(|class| format!(", spills to {class}")).unwrap_or_default();
    format!("{}{device}{spill}", profile.unwrap_or("default"))
}

/// The result of a request that set a rule for `subject`.
pub(crate) fn effect(subject: &str, rule: &SetDeviceRule, info: &ProfileInfo) -> String {
    let mut devices = Devices::default();
    devices.device = Some(rule.device.to_ascii_lowercase());
    devices.spill_to = rule.spill_to.as_deref().map(str::to_ascii_lowercase);
    let (verb, tolerance) = (if rule.dry_run { "would use" } else { "now uses" }, &info.tolerance);
    format!(
        "{subject} {verb} {}. It tolerates {}/{}/{} failed disks/nodes/zones, metadata included.",
        placement(Some(&info.profile), &devices),
        tolerance.disks,
        tolerance.nodes,
        tolerance.zones
    )
}
