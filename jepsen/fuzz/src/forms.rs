//! POST forms and their policies. A refused form stores nothing, and an accepted one stays within
//! the policy that was signed.

use crate::block_on;
use crate::requests::is_fault;
use crate::requests::support::{ACCESS, Form, SECRET, call, with_bucket};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha1::Sha1;

const POLICY: &str = r#"{"expiration": "2200-01-01T00:00:00Z", "conditions": [{"bucket": "bkt"},
["starts-with", "$key", "in/"], ["starts-with", "$tagging", ""], ["content-length-range", 2, 9],]}"#;

/// The first byte says whether the rest is a whole form (even) or a policy to be signed (odd).
pub(crate) fn run(input: &[u8]) {
    let Some((kind, text)) = input.split_first() else { return };
    if kind % 2 == 1 {
        post(form(text));
    } else if let Some((key, size)) = post(text.to_vec()) {
        assert!(key.starts_with("in/") && (2..=9).contains(&size), "stored {size} bytes at {key}");
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    vec![[vec![0], form(POLICY.as_bytes())].concat(), [&[1], POLICY.as_bytes()].concat()]
}

/// The key and size of the object that the form stores.
fn post(body: Vec<u8>) -> Option<(String, u64)> {
    block_on(async {
        let client = with_bucket().await;
        let request =
            call("POST", "/bkt").header("content-type", "multipart/form-data; boundary=b");
        let status = client.send(request.form(Form::Anonymous).body(body)).await.status;
        assert!(!is_fault(status), "{status}");
        let list = client.get("/bkt").await;
        assert_eq!(list.all("Key").len(), usize::from(status.is_success()), "{status}");
        status
            .is_success()
            .then(|| (list.one("Key").to_owned(), list.one("Size").parse().expect("a number")))
    })
}

fn form(policy: &[u8]) -> Vec<u8> {
    let policy = STANDARD.encode(policy);
    let mac = Hmac::<Sha1>::new_from_slice(SECRET.as_bytes()).expect("any key length is valid");
    let signature = STANDARD.encode(mac.chain_update(&policy).finalize().into_bytes());
    let fields = [
        ("key", "in/${filename}"),
        ("tagging", "<Tagging><TagSet/></Tagging>"),
        ("AWSAccessKeyId", ACCESS),
        ("policy", &policy),
        ("signature", &signature),
        ("file\"; filename=\"f", "content"),
    ];
    let parts = fields.map(|(name, value)| {
        format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
    });
    (parts.concat() + "--b--\r\n").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unchanged_form_is_accepted() {
        assert_eq!(post(form(POLICY.as_bytes())), Some(("in/f".to_owned(), 7)));
    }
}
