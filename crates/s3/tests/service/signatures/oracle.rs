//! The test signer produces the same signatures as AWS's `aws-sigv4`, and the service accepts them.

use super::crc32;
use super::wire::{NOW, Wire, populated, seeded};
use crate::support::{ACCESS, Form, REGION, SECRET, borrowed, call};
use aws_credential_types::Credentials;
use aws_sigv4::http_request::{
    self, PercentEncodingMode, SignableBody, SignableRequest, SignatureLocation, SigningSettings,
    UriPathNormalizationMode,
};
use aws_sigv4::sign::v4;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::time::Duration;

const FORMS: &[Form] = &[Form::Hashed, Form::Unsigned, Form::Presigned(60), Form::ChunksTrailer];

/// AWS's signatures for the head of `wire`, then for `body` as one chunk, the final chunk and the trailer.
fn aws_signatures(wire: &Wire, target: &str, body: &str, service: &str) -> Vec<String> {
    let identity = Credentials::new(ACCESS, SECRET, None, None, "test").into();
    let is_presigned = wire.header("authorization").is_empty();
    let parameters = || {
        let mut settings = SigningSettings::default();
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        settings.excluded_headers = Some(vec!["authorization".into(), "content-length".into()]);
        if is_presigned {
            settings.signature_location = SignatureLocation::QueryParams;
            settings.expires_in = Some(Duration::from_secs(60));
        }
        let builder =
            v4::SigningParams::builder().identity(&identity).time(NOW.try_into().unwrap());
        builder.region(REGION).name(service).settings(settings).build().unwrap()
    };
    let payload = match is_presigned {
        true => SignableBody::UnsignedPayload,
        false => SignableBody::Precomputed(wire.header("x-amz-content-sha256").into()),
    };
    let headers = borrowed(&wire.headers).into_iter();
    let request = SignableRequest::new(&wire.method, target, headers, payload).unwrap();
    let head = http_request::sign(request, &parameters().into()).unwrap().into_parts().1;
    let chunk = |bytes: Bytes, previous: &str| {
        v4::sign_chunk(&bytes, previous, &parameters()).unwrap().into_parts().1
    };
    let first = chunk(body.to_owned().into(), &head);
    let last = chunk(Bytes::new(), &first);
    let (name, value) = crc32(body.as_bytes());
    let trailers: http::HeaderMap =
        [(name.parse().unwrap(), value.parse().unwrap())].into_iter().collect();
    let trailer = v4::sign_trailer(&trailers.try_into().unwrap(), &last, &parameters());
    vec![head, first, last, trailer.unwrap().into_parts().1]
}

proptest! {
    #![proptest_config(seeded(200))]

    #[test]
    fn signatures_equal_those_of_aws(
        form in proptest::sample::select(FORMS),
        key in "([ -~]|[/.%+ ü雪]){1,12}",
        query in vec(("q[-a%=ü]{0,2}", "[ -~ü]{0,6}"), 0..5),
        metadata in vec(("x-amz-meta-[-a1]{1,2}", "( |[ -~]){0,8}"), 0..5),
        body in "[ -~]{1,40}",
    ) {
        let path = ashlar_sign::path("bkt", &key);
        let target = format!("{path}?{}", ashlar_sign::query(&borrowed(&query)));
        let is_chunked = form == Form::ChunksTrailer;
        let wire = Wire::of(call("PUT", &target).form(form).body(body.as_str()).with(|call| {
            call.headers = metadata;
            call.trailer = is_chunked.then(|| crc32(body.as_bytes()));
        }));
        let sent = [&wire.target, wire.header("authorization"), &wire.body].join("\n");
        let ours: Vec<_> = sent.split("ignature").skip(1).map(|rest| &rest[1..65]).collect();
        let theirs = aws_signatures(&wire, &target, &body, "s3");
        prop_assert_eq!(&ours[..], &theirs[..if is_chunked { 4 } else { 1 }]);

        let client = populated();
        wire.send(&client).is(200);
        let stored = Wire::of(call("GET", &path)).send(&client);
        prop_assert_eq!(stored.text(), body);
    }
}

#[test]
fn a_valid_signature_for_another_service_is_rejected() {
    let mut wire = Wire::of(call("GET", "/bkt/k"));
    let fields = wire.header("authorization").rsplit_once('=').unwrap().0.replace("/s3/", "/sts/");
    let signature = &aws_signatures(&wire, "/bkt/k", "", "sts")[0];
    wire.set("authorization", &format!("{fields}={signature}"));
    wire.send(&populated()).is_error(400, "AuthorizationHeaderMalformed");
}
