//! Interprets another store's response to GetObject or HeadObject, so that the object can be stored here.

use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::{checksum, description, time};
use crate::resources::encryption::headers::key_name;
use crate::storage::Content;
use crate::storage::keys::{Concealer, KeyService, ObjectKeys};
use crate::storage::upload::Upload;
use ashlar_crypto::Encryptor;
use ashlar_types::encryption::{Encryption, KeyName, Scheme};
use ashlar_types::{
    Attribute, Checksum, ChecksumType, Description, PartSummary, STANDARD_CLASS, STORAGE_CLASSES,
};
use http::HeaderMap;

/// An object in another store.
#[derive(Debug, Default)]
pub struct ForeignObject {
    /// The entity tag, without quotes.
    pub etag: String,
    /// The version id.
    pub version: Option<String>,
    /// The length of the response body.
    pub length: Option<u64>,
    /// The offset of the response body in the object; `None` if the response is not a range.
    pub offset: Option<u64>,
    /// The modification time in milliseconds since 1970, rounded down to a second.
    pub modified_ms: u64,
    /// Content headers and user metadata.
    pub description: Description,
    /// The storage class and, after [`ForeignObject::encrypt`], the encryption.
    pub attributes: Vec<Attribute>,
    /// The checksum.
    pub checksum: Option<Checksum>,
    /// Whether the response announces tags.
    pub has_tags: bool,
    /// Whether the other store encrypts the object.
    pub is_encrypted: bool,
    /// The id of its SSE-KMS key.
    pub kms_key: Option<String>,
    /// Describes each property that cannot be preserved.
    pub losses: Vec<String>,
    keys: Option<ObjectKeys>,
}

impl ForeignObject {
    /// Reads the headers of a response.
    pub fn parse(headers: &HeaderMap) -> Self {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let seconds = text("last-modified").and_then(time::parse_http_date).unwrap_or(0);
        let range = text("content-range").and_then(|range| range.strip_prefix("bytes "));
        let encryption = text("x-amz-server-side-encryption");
        let key = text("x-amz-server-side-encryption-aws-kms-key-id").unwrap_or(KeyName::DEFAULT);
        let mut object = Self {
            etag: text("etag").unwrap_or_default().trim_matches('"').to_owned(),
            version: text("x-amz-version-id").map(str::to_owned),
            length: text("content-length").and_then(|length| length.parse().ok()),
            offset: range.and_then(|range| range.split('-').next()?.parse().ok()),
            modified_ms: u64::try_from(seconds).unwrap_or(0) * 1000,
            description: description::of_response(headers),
            checksum: parse_checksum(headers),
            has_tags: text("x-amz-tagging-count").is_some_and(|count| count != "0"),
            is_encrypted: encryption.is_some(),
            kms_key: encryption.filter(|it| it.starts_with("aws:kms")).map(|_| key.to_owned()),
            ..Self::default()
        };
        match text("x-amz-storage-class") {
            None | Some(STANDARD_CLASS) => {}
            Some(class) if STORAGE_CLASSES.contains(&class) => {
                object.attributes.push(Attribute::StorageClass(class.to_owned()));
            }
            Some(class) => object.losses.push(format!("the storage class {class} became STANDARD")),
        }
        if text("x-amz-missing-meta").is_some() {
            object.losses.push("the source did not return all user metadata".to_owned());
        }
        object
    }

    /// Creates the object's keys: under the account's KMS key of the same name, or else as SSE-S3.
    pub async fn encrypt(&mut self, keys: Option<&dyn KeyService>, account: &str) -> S3Result<()> {
        let service = keys.ok_or_else(|| S3Error::not_implemented("server-side encryption"))?;
        if let Some(id) = self.kms_key.clone() {
            if let Ok(name) = key_name(&id, account) {
                let name = KeyName { account: account.to_owned(), ..name };
                match service.generate_keys(Some(&name)).await {
                    Ok(generated) => {
                        self.set_keys(Scheme::Named(name), generated);
                        return Ok(());
                    }
                    Err(error)
                        if matches!(error.code, Code::ServiceUnavailable | Code::InternalError) =>
                    {
                        return Err(error);
                    }
                    Err(_) => {}
                }
            }
            self.losses
                .push(format!("the KMS key {id} is not available here; the copy uses SSE-S3"));
        }
        self.set_keys(Scheme::Managed, service.generate_keys(None).await?);
        Ok(())
    }

    /// The body of a part, or of the whole object if `part` is 0. `salt` must be random.
    pub fn body(&self, content: Content, length: u64, part: u16, salt: u128) -> Upload {
        let mut body = Upload::copied(content, length);
        if let Some(checksum) = &self.checksum {
            body.compute(checksum.algorithm);
        }
        if let Some(keys) = &self.keys {
            body.encrypt(Encryptor::new(&keys.data, salt.to_le_bytes(), part, length), None);
        }
        body
    }

    /// Computes the counterpart of [`ForeignObject::checksum`] from the parts.
    pub fn checksum_of(&self, parts: &[PartSummary]) -> Option<Checksum> {
        let Checksum { algorithm, kind, .. } = self.checksum.as_ref()?;
        let value = |part: &PartSummary| Some((part.checksum.as_ref()?.value.clone(), part.size));
        checksum::of_parts(*algorithm, *kind, &parts.iter().map(value).collect::<Option<Vec<_>>>()?)
    }

    /// A checksum in its stored form, which SSE-KMS encrypts.
    pub fn stored_checksum(&self, mut checksum: Option<Checksum>) -> Option<Checksum> {
        if let Some((concealer, checksum)) = self.concealer().zip(checksum.as_mut()) {
            concealer.seal(checksum);
        }
        checksum
    }

    /// An MD5 digest in its stored form, which SSE-KMS conceals.
    pub fn stored_md5(&self, md5: [u8; 16]) -> [u8; 16] {
        self.concealer().map_or(md5, |concealer| concealer.etag(md5))
    }

    fn concealer(&self) -> Option<Concealer> {
        let keys = self.keys.as_ref()?;
        Some(Concealer { key: keys.digests.clone()?, scope: keys.data.digest(b"import").to_vec() })
    }

    fn set_keys(&mut self, scheme: Scheme, (sealed_key, keys): (Vec<u8>, ObjectKeys)) {
        self.attributes.push(Attribute::Encryption(Box::new(Encryption { scheme, sealed_key })));
        self.keys = Some(keys);
    }
}

fn parse_checksum(headers: &HeaderMap) -> Option<Checksum> {
    checksum::ALL.iter().find_map(|&(algorithm, _, header, _)| {
        let text = headers.get(header)?.to_str().ok()?;
        let is_composite = text.contains('-')
            || headers.get("x-amz-checksum-type").is_some_and(|kind| kind == "COMPOSITE");
        let kind = if is_composite { ChecksumType::Composite } else { ChecksumType::FullObject };
        let value = checksum::decode(algorithm, text.split('-').next()?).ok()?;
        Some(Checksum { algorithm, kind, value })
    })
}
