//! Frames, sealed values, key files, KMS key ids and bucket encryption documents. Altered bytes never
//! decrypt, and a refused request stores nothing.

use crate::block_on;
use crate::requests::support::call;
use crate::websites::with_settings;
use ashlar_crypto::{Decryptor, Encryptor, Key};
use ashlar_types::encryption::segments;
use bytes::Bytes;

const PLAIN: &[u8] = b"plaintext";
const SIZE: u64 = PLAIN.len() as u64;

pub(crate) fn run(input: &[u8]) {
    let mut decryptor = Decryptor::new(key(), segments(SIZE, &[], (0, SIZE)));
    let opened = decryptor.push(&mut Bytes::copy_from_slice(input)).ok().flatten();
    assert_eq!(opened.as_deref(), input.starts_with(&frame()).then_some(PLAIN));
    assert_eq!(key().open("binding", input).as_deref(), (input == sealed()).then_some(PLAIN));
    if let Ok(parsed) = Key::from_text(input) {
        assert_eq!(parsed.expose(), key().expose());
    }
    block_on(Box::pin(configure(input)));
}

/// The backend has no keys, so it answers 501 to a default after parsing it and its key id.
async fn configure(document: &[u8]) {
    let client = with_settings().await;
    let put = client.send(call("PUT", "/bkt?encryption").body(document)).await;
    assert!(matches!(put.status.as_u16(), 200 | 400 | 403 | 501), "{}", put.text());
    client.get("/bkt?encryption").await.is(if put.status.is_success() { 200 } else { 404 });
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let rules = [
        "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>aws:kms</SSEAlgorithm>\
         <KMSMasterKeyID>arn:aws:kms:r:000000000000:key/k</KMSMasterKeyID></ApplyServerSideEncryptionByDefault>",
        "<BucketKeyEnabled>true</BucketKeyEnabled>\
         <BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType></BlockedEncryptionTypes>",
    ];
    let root = "ServerSideEncryptionConfiguration";
    let documents = rules.map(|rule| format!("<{root}><Rule>{rule}</Rule></{root}>").into_bytes());
    [frame(), sealed(), key().to_text().into_bytes()].into_iter().chain(documents).collect()
}

fn key() -> Key {
    Key::generate(|bytes| bytes.fill(1))
}

fn sealed() -> Vec<u8> {
    key().seal([2; 16], "binding", PLAIN)
}

fn frame() -> Vec<u8> {
    let mut encryptor = Encryptor::new(&key(), [2; 16], 0, SIZE);
    encryptor.push(&mut Bytes::from_static(PLAIN));
    encryptor.finish().expect("the content is not empty").into()
}
