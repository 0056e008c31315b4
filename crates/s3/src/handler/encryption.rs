//! Server-side encryption: chooses the keys of a new object, and recovers those of a stored one.
//! Handlers call these methods only after the request has been authorised.

use super::Handler;
use crate::access::key_use::new_scheme;
use crate::access::{DECRYPT, GENERATE};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::resources::encryption::headers::{
    self, CustomerHeaders, SOURCE, TARGET, is_requested, resolve,
};
use crate::routing::Operation;
use crate::storage::failure::done;
use crate::storage::keys::{self, Concealer, KeyService, ObjectKeys, reveal};
use crate::storage::upload::Upload;
use crate::storage::{Found, Parts, PartsRequest};
use ashlar_crypto::{Encryptor, Key, Salt};
use ashlar_types::encryption::{BucketEncryption, DefaultEncryption, Encryption, KeyName, Scheme};
use ashlar_types::{Attribute, AttributeChange, Attributes, BucketSetting, SettingKind, UploadId};

const CUSTOMER_BINDING: &str = "data key";

fn named_key(scheme: &Scheme) -> Option<&KeyName> {
    if let Scheme::Named(key) = scheme { Some(key) } else { None }
}

impl Handler<'_> {
    /// Creates the keys of a new object or upload, if it is to be encrypted, and adds them to its attributes.
    pub(crate) async fn new_keys(
        &self,
        attributes: &mut Attributes,
    ) -> S3Result<Option<ObjectKeys>> {
        if !is_requested(&self.request) && self.bucket_encryption().is_none() {
            return Ok(None);
        }
        let scheme = new_scheme(&self.request, self.caller, self.state()?)?;
        let (encryption, keys) = match self.customer_key(&TARGET)? {
            Some(key) => self.new_customer_keys(key)?,
            None => match scheme {
                Some(scheme) => {
                    self.permitted_key(GENERATE, &scheme, false)?;
                    self.new_server_keys(scheme).await?
                }
                None => return Ok(None),
            },
        };
        self.encryption_headers.set(&self.request, &encryption.scheme);
        attributes.change(AttributeChange::Put(Attribute::Encryption(Box::new(encryption))));
        Ok(Some(keys))
    }

    /// Creates the keys of a replica: of the same kind and name as the original's, or else by the bucket's default.
    pub(crate) async fn new_replica_keys(
        &self,
        attributes: &mut Attributes,
    ) -> S3Result<Option<ObjectKeys>> {
        if self.authorizer.is_site_transfer() {
            return self.renew_keys(attributes).await;
        }
        let (account, bucket) = (self.state()?.account(), self.bucket_encryption());
        let wanted = match attributes.encryption().map(|encryption| &encryption.scheme) {
            Some(Scheme::Customer) => return self.check_customer_keys().map(|()| None),
            Some(Scheme::Managed) => DefaultEncryption::Managed,
            Some(Scheme::Named(key)) => DefaultEncryption::Named(Some(key.name.clone())),
            None => match bucket.and_then(|bucket| bucket.default.clone()) {
                Some(default) => default,
                None => return Ok(None),
            },
        };
        let scheme = resolve(&wanted, account)?;
        self.permitted_key(GENERATE, &scheme, false)?;
        let (encryption, keys) = self.new_server_keys(scheme).await?;
        attributes.change(AttributeChange::Put(Attribute::Encryption(Box::new(encryption))));
        Ok(Some(keys))
    }

    /// A version from the other site keeps its scheme, whatever the bucket's settings are now.
    async fn renew_keys(&self, attributes: &mut Attributes) -> S3Result<Option<ObjectKeys>> {
        let scheme = attributes.encryption().map(|encryption| encryption.scheme.clone());
        let Some(scheme) = scheme.filter(|scheme| *scheme != Scheme::Customer) else {
            return Ok(None);
        };
        let (sealed_key, keys) = self.key_service()?.generate_keys(named_key(&scheme)).await?;
        let encryption = Box::new(Encryption { scheme, sealed_key });
        attributes.change(AttributeChange::Put(Attribute::Encryption(encryption)));
        Ok(Some(keys))
    }

    /// The keys that [`Self::new_replica_keys`] has created for a staged upload.
    pub(crate) async fn staged_keys(
        &self,
        attributes: &Attributes,
    ) -> S3Result<Option<ObjectKeys>> {
        let Some(encryption) = attributes.encryption().filter(|it| it.scheme != Scheme::Customer)
        else {
            return Ok(None);
        };
        let key = match self.authorizer.is_site_transfer() {
            true => named_key(&encryption.scheme),
            false => self.permitted_key(GENERATE, &encryption.scheme, false)?,
        };
        self.key_service()?.unwrap_keys(key, &encryption.sealed_key).await.map(Some)
    }

    /// Makes the backend encrypt the body of an object, or of a part of an upload.
    pub(crate) fn encrypt(
        &self,
        body: &mut Upload,
        keys: Option<&ObjectKeys>,
        part: Option<(UploadId, u16)>,
    ) {
        let Some(keys) = keys else { return };
        let number = part.map_or(0, |(_, number)| number);
        let mut encryptor = Encryptor::new(&keys.data, self.new_salt(), number, body.length());
        // Replication sends these frames as they are, also to earlier releases.
        if TARGET.is_present(&self.request) {
            encryptor.forbid_compression();
        }
        body.encrypt(encryptor, self.concealer(keys, part));
    }

    /// A retry has the same scope, and so gets the same ETag and sealed checksums.
    pub(crate) fn concealer(
        &self,
        keys: &ObjectKeys,
        part: Option<(UploadId, u16)>,
    ) -> Option<Concealer> {
        let key = keys.digests.clone()?;
        let scope = match part {
            Some((upload, number)) => [&upload.0.to_le_bytes()[..], &number.to_le_bytes()].concat(),
            None => self.token().map_or_else(|| self.new_salt().to_vec(), |token| token.0.to_vec()),
        };
        Some(Concealer { key, scope })
    }

    /// Decrypts the content and checksums of the object in the URL.
    pub(crate) async fn decrypt(&self, found: Found, attributes: &Attributes) -> S3Result<Found> {
        if !is_requested(&self.request) && attributes.encryption().is_none() {
            return Ok(found);
        }
        headers::reject_on_read(&self.request)?;
        let is_read =
            matches!(self.operation, Operation::GetObject | Operation::GetTransformedObject);
        let keys = self.target_keys(attributes, is_read).await?;
        Ok(keys::decrypt(found, keys))
    }

    /// Decrypts the source of a copy.
    pub(crate) async fn decrypt_source(
        &self,
        found: Found,
        attributes: &Attributes,
    ) -> S3Result<Found> {
        Ok(keys::decrypt(found, self.stored_keys(attributes, &SOURCE, true).await?))
    }

    /// The open upload in the URL, the keys for a new part, and the upload's attributes.
    pub(crate) async fn open_upload(&self) -> S3Result<(Parts, Option<ObjectKeys>, Attributes)> {
        let (open, attributes) = done(
            self.storage.parts(PartsRequest::new(&self.place()?, self.upload_id()?, 0, 1)).await,
        )?;
        // Only the sender of a replica may add its parts.
        if attributes.stamps().replica_of.is_some() {
            return Err(Code::NoSuchUpload.into());
        }
        if let Some(encryption) = attributes.encryption() {
            self.permitted_key(GENERATE, &encryption.scheme, false)?;
        }
        Ok((open, self.target_keys(&attributes, true).await?, attributes))
    }

    /// Decrypts the checksums of an upload. As in S3, this needs the SSE-C key only if the upload has a
    /// checksum algorithm, or if the request `verifies` checksums.
    pub(crate) async fn decrypt_parts(
        &self,
        upload: &mut Parts,
        attributes: &Attributes,
        verifies: bool,
    ) -> S3Result<Option<ObjectKeys>> {
        if upload.completed.is_none() && attributes.stamps().replica_of.is_some() {
            return Err(Code::NoSuchUpload.into());
        }
        let Some(encryption) = attributes.encryption() else {
            // The object of a completed upload may have been deleted, together with its keys.
            upload.completed.iter_mut().for_each(|object| reveal(None, &mut object.checksums));
            return Ok(None);
        };
        if self.operation == Operation::CompleteMultipartUpload && upload.completed.is_none() {
            self.permitted_key(DECRYPT, &encryption.scheme, false)?;
        }
        let is_needed = verifies || upload.record.checksum.is_some();
        let is_omitted = encryption.scheme == Scheme::Customer && !TARGET.is_present(&self.request);
        let keys = if is_omitted && !is_needed {
            None
        } else {
            self.target_keys(attributes, is_needed).await?
        };
        let of_object = upload.completed.iter_mut().map(|object| &mut object.checksums);
        for checksums in upload.parts.iter_mut().map(|part| &mut part.checksums).chain(of_object) {
            reveal(keys.as_ref(), checksums);
        }
        Ok(keys)
    }

    /// Refuses a default with which every PUT would fail.
    pub(crate) async fn check_default_encryption(
        &self,
        setting: Option<&BucketSetting>,
    ) -> S3Result<()> {
        let Some(BucketSetting::Encryption(BucketEncryption { default: Some(default), .. })) =
            setting
        else {
            return Ok(());
        };
        self.new_server_keys(resolve(default, self.state()?.account())?).await.map(drop)
    }

    async fn target_keys(
        &self,
        attributes: &Attributes,
        is_needed: bool,
    ) -> S3Result<Option<ObjectKeys>> {
        let keys = self.stored_keys(attributes, &TARGET, is_needed).await?;
        if let Some(encryption) = attributes.encryption() {
            self.encryption_headers.set(&self.request, &encryption.scheme);
        }
        Ok(keys)
    }

    /// Unless `is_needed`, a server-side key that cannot be used gives `None`. An SSE-C key is always checked.
    async fn stored_keys(
        &self,
        attributes: &Attributes,
        names: &CustomerHeaders,
        is_needed: bool,
    ) -> S3Result<Option<ObjectKeys>> {
        let invalid =
            |problem: &str| S3Error::new(Code::InvalidRequest, format!("{problem} {}", names.key));
        match (attributes.encryption(), self.customer_key(names)?) {
            (Some(Encryption { scheme: Scheme::Customer, sealed_key }), key) => {
                let key = key.ok_or_else(|| {
                    invalid("the object is encrypted with SSE-C; send its key in")
                })?;
                let data = key.open_key(CUSTOMER_BINDING, sealed_key);
                let data = data.ok_or_else(|| {
                    invalid("the object was encrypted with a different key; check")
                })?;
                Ok(Some(ObjectKeys { data, digests: Some(key) }))
            }
            (_, Some(_)) => Err(invalid("the object is not encrypted with SSE-C; remove")),
            (Some(Encryption { scheme, sealed_key }), None) => {
                let unwrapping = async {
                    let key = self.permitted_key(DECRYPT, scheme, names.key == SOURCE.key)?;
                    self.key_service()?.unwrap_keys(key, sealed_key).await
                };
                let keys = unwrapping.await;
                if is_needed { keys.map(Some) } else { Ok(keys.ok()) }
            }
            (None, None) => Ok(None),
        }
    }

    fn check_customer_keys(&self) -> S3Result<()> {
        if self.bucket_encryption().is_some_and(|bucket| bucket.blocks_customer_keys == Some(true))
        {
            let message =
                "the bucket's encryption configuration blocks SSE-C; use SSE-S3 or SSE-KMS";
            return Err(S3Error::new(Code::AccessDenied, message));
        }
        Ok(())
    }

    fn new_customer_keys(&self, key: Key) -> S3Result<(Encryption, ObjectKeys)> {
        self.check_customer_keys()?;
        let data = Key::generate(|bytes| {
            bytes.chunks_mut(16).for_each(|half| half.copy_from_slice(&self.new_salt()));
        });
        let sealed_key = key.seal(self.new_salt(), CUSTOMER_BINDING, data.expose());
        Ok((
            Encryption { scheme: Scheme::Customer, sealed_key },
            ObjectKeys { data, digests: Some(key) },
        ))
    }

    pub(super) async fn new_server_keys(
        &self,
        scheme: Scheme,
    ) -> S3Result<(Encryption, ObjectKeys)> {
        let (sealed_key, keys) = self.key_service()?.generate_keys(self.own_key(&scheme)?).await?;
        Ok((Encryption { scheme, sealed_key }, keys))
    }

    /// The scheme's named key, if the caller may perform `action` on it.
    pub(super) fn permitted_key<'s>(
        &self,
        action: &str,
        scheme: &'s Scheme,
        is_source: bool,
    ) -> S3Result<Option<&'s KeyName>> {
        let Some(key) = self.own_key(scheme)? else { return Ok(None) };
        self.authorizer.require_key(action, key, is_source)?;
        Ok(Some(key))
    }

    /// The scheme's named key, which must belong to the caller's account.
    fn own_key<'s>(&self, scheme: &'s Scheme) -> S3Result<Option<&'s KeyName>> {
        let Scheme::Named(key) = scheme else { return Ok(None) };
        if self.caller.is_anonymous() || key.account != self.caller.account.id {
            let message =
                "an SSE-KMS key can be used only by its own account; use SSE-S3 for shared objects";
            return Err(S3Error::new(Code::AccessDenied, message));
        }
        Ok(Some(key))
    }

    fn customer_key(&self, names: &CustomerHeaders) -> S3Result<Option<Key>> {
        if !names.is_present(&self.request) {
            return Ok(None);
        }
        self.key_service()?;
        // A proxy that only terminates TLS adds no forwarding headers.
        let is_proxy = |source| {
            self.access_rules
                .trusted_proxies
                .iter()
                .any(|network| network.contains::<&std::net::IpAddr>(source))
        };
        let is_tunnelled = self.origin.source.as_ref().is_some_and(is_proxy)
            && !self.request.headers.contains_key("x-forwarded-proto");
        if !self.origin.is_secure && !is_tunnelled {
            let message =
                "SSE-C requires HTTPS; if a proxy terminates TLS, list it in s3.trusted_proxies";
            return Err(S3Error::new(Code::InvalidRequest, message));
        }
        names.parse(&self.request).map(Some)
    }

    fn bucket_encryption(&self) -> Option<&BucketEncryption> {
        match self.setting(SettingKind::Encryption)? {
            BucketSetting::Encryption(encryption) => Some(encryption),
            _ => None,
        }
    }

    fn key_service(&self) -> S3Result<&dyn KeyService> {
        self.storage
            .key_service()
            .ok_or_else(|| S3Error::not_implemented("server-side encryption in this backend"))
    }

    fn new_salt(&self) -> Salt {
        (self.config.random)().to_le_bytes()
    }
}
