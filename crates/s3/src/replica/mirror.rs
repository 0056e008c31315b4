//! Describes an object to another kind of S3 store.

use crate::protocol::xml::Xml;
use crate::protocol::{description, url};
use crate::resources::tagging::render_set;
use ashlar_types::{Attribute, AttributeKind, Attributes, Description, Tags};

/// The headers of a PutObject or CreateMultipartUpload that give a copy the same metadata and tags.
pub fn mirror_headers(description: &Description, attributes: &Attributes) -> Vec<(String, String)> {
    let mut headers = description::headers(description);
    if let Some(Attribute::Tags(tags)) = attributes.get(AttributeKind::Tags) {
        headers.push(("x-amz-tagging".to_owned(), url::query(tags)));
    }
    headers
}

/// The body of a PutObjectTagging that gives a copy the same tags.
pub fn tagging_document(attributes: &Attributes) -> String {
    let tags = match attributes.get(AttributeKind::Tags) {
        Some(Attribute::Tags(tags)) => tags,
        _ => &Tags::new(),
    };
    Xml::document("Tagging", |xml| xml.element("TagSet", |xml| render_set(xml, tags)))
}
