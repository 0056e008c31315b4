//! The address guard and the limits of the outbound client.

use super::internet::{ISSUER, Internet, SERVER};
use crate::OutboundError;

async fn is_dialled(allowed: &[&str], url: &str, addresses: &[&'static str]) -> bool {
    let internet = Internet::new().await;
    *internet.addresses.lock() = addresses.to_vec();
    let error = internet.client(allowed).get(url, 10).await.unwrap_err();
    let is_dialled = !internet.dialled.lock().is_empty();
    assert_eq!(matches!(error, OutboundError::Refused(..)), !is_dialled, "{error}");
    is_dialled
}

#[tokio::test(start_paused = true)]
async fn only_public_or_allowed_addresses_are_dialled() {
    let all = &["0.0.0.0/0", "::/0"];
    for ip in ["11.0.0.1", "2600::1", "64:ff9b::b00:1"] {
        assert!(is_dialled(&[], ISSUER, &[ip]).await, "{ip}");
        assert!(!is_dialled(&[], "http://id.test", &[ip]).await, "{ip}");
        assert!(!is_dialled(all, "https://id.test:7400", &[ip]).await, "{ip}");
    }
    for ip in "10.0.0.1 127.0.0.1 172.31.0.1 192.168.0.1 100.64.0.1 ::1 fd12::1 ::ffff:10.0.0.1 ::10.0.0.1 64:ff9b::a00:1 2002:a00:1::".split(' ') {
        assert!(!is_dialled(&["10.1.0.0/16"], ISSUER, &["11.0.0.1", ip]).await, "{ip}");
        assert!(is_dialled(all, "http://id.test", &[ip]).await, "{ip}");
    }
    for ip in "169.254.0.1 ::ffff:169.254.0.1 fe80::1 fd00:ec2::1 0.0.0.0 :: 224.0.0.1".split(' ') {
        assert!(!is_dialled(all, ISSUER, &[ip]).await, "{ip}");
    }
    for url in ["https://2130706433", "https://0x7f.1", "https://[::1]"] {
        assert!(!is_dialled(&[], url, &["11.0.0.1"]).await, "{url}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_request_checks_the_address_and_the_certificate() {
    let internet = Internet::new().await;
    let client = internet.trusting_client();
    internet.publish("/", 200, "hello");
    *internet.addresses.lock() = vec!["10.1.0.2", "10.1.0.1"];
    assert_eq!(internet.serving(client.get(ISSUER, 5)).await.unwrap(), "hello");
    assert_eq!(*internet.dialled.lock(), ["10.1.0.2:443", SERVER]);
    for (client, url) in
        [(&client, "https://other.test"), (&internet.client(&["10.1.0.0/16"]), ISSUER)]
    {
        let error = internet.serving(client.get(url, 5)).await.unwrap_err();
        assert!(error.to_string().contains("certificate"), "{error}");
    }
    *internet.addresses.lock() = vec!["10.2.0.1"];
    assert!(matches!(client.get(ISSUER, 5).await, Err(OutboundError::Refused(..))));
}

#[tokio::test(start_paused = true)]
async fn redirects_large_bodies_and_silence_are_errors() {
    let internet = Internet::new().await;
    let client = internet.trusting_client();
    for (status, message) in
        [(302, "the server answered 302 Found"), (200, "length limit exceeded")]
    {
        internet.publish("/", status, "secret");
        assert_eq!(internet.serving(client.get(ISSUER, 5)).await.unwrap_err().to_string(), message);
    }
    assert_eq!(client.get(ISSUER, 5).await.unwrap_err().to_string(), "timed out");
    assert!(matches!(client.get("https://a:b@id.test", 5).await, Err(OutboundError::Url)));
    assert_eq!(internet.dialled.lock().len(), 3);
}
