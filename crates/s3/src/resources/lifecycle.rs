//! The lifecycle configuration. A background job applies the rules.

pub(crate) mod foreign;
mod parse;
mod render;
mod tag_order;

pub use parse::parse_lifecycle;
pub(crate) use tag_order::parse_tag_order;

use super::{Resource, SettingResource};
use crate::protocol::error::{Code, S3Result};
use crate::protocol::response::{Answer, document, set};
use ashlar_types::lifecycle::TagOrder;
use ashlar_types::{BucketSetting, SettingKind};
use http::StatusCode;

pub(crate) const MINIMUM_SIZE: &str = "x-amz-transition-default-minimum-object-size";

pub(crate) const BUCKET: SettingResource = Resource {
    parameter: "lifecycle",
    kind: SettingKind::Lifecycle,
    parse: |body| Ok(Some(BucketSetting::Lifecycle(parse_lifecycle(body)?))),
    render: |setting| configuration(setting, None),
    put_status: StatusCode::OK,
};

pub(crate) fn configuration(
    setting: Option<&BucketSetting>,
    order: Option<&TagOrder>,
) -> S3Result<Answer> {
    let Some(BucketSetting::Lifecycle(lifecycle)) = setting else {
        return Err(Code::NoSuchLifecycleConfiguration.into());
    };
    let mut answer = document("LifecycleConfiguration", |xml| {
        for (rule, index) in lifecycle.rules.iter().zip(0..=u16::MAX) {
            let positions = order.and_then(|order| order.get(&index));
            xml.element("Rule", |xml| {
                render::rule(xml, rule, positions.map_or(&[], Vec::as_slice));
            });
        }
    });
    if let Some(value) = &lifecycle.minimum_size {
        set(&mut answer, MINIMUM_SIZE, value);
    }
    Ok(answer)
}
