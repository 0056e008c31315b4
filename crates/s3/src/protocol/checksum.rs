//! The checksums of S3: their names on the wire, computing them while bytes pass, and combining those of parts.

use super::error::{Code, S3Error, S3Result};
use ashlar_types::{Checksum, ChecksumAlgorithm, ChecksumType};
use aws_lc_rs::digest::{self, SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA512};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use md5::{Digest as _, Md5};
use xxhash_rust::xxh3::Xxh3Default;
use xxhash_rust::xxh64::Xxh64;

/// The checksum of an upload that names none, as in S3.
pub(crate) const DEFAULT: ChecksumAlgorithm = ChecksumAlgorithm::Crc64Nvme;

/// All algorithms, each with its name in headers and in elements.
pub(crate) const ALL: [(ChecksumAlgorithm, &str, &str, &str); 10] = [
    (ChecksumAlgorithm::Crc32, "CRC32", "x-amz-checksum-crc32", "ChecksumCRC32"),
    (ChecksumAlgorithm::Crc32c, "CRC32C", "x-amz-checksum-crc32c", "ChecksumCRC32C"),
    (ChecksumAlgorithm::Crc64Nvme, "CRC64NVME", "x-amz-checksum-crc64nvme", "ChecksumCRC64NVME"),
    (ChecksumAlgorithm::Sha1, "SHA1", "x-amz-checksum-sha1", "ChecksumSHA1"),
    (ChecksumAlgorithm::Sha256, "SHA256", "x-amz-checksum-sha256", "ChecksumSHA256"),
    (ChecksumAlgorithm::Sha512, "SHA512", "x-amz-checksum-sha512", "ChecksumSHA512"),
    (ChecksumAlgorithm::Md5, "MD5", "x-amz-checksum-md5", "ChecksumMD5"),
    (ChecksumAlgorithm::XxHash64, "XXHASH64", "x-amz-checksum-xxhash64", "ChecksumXXHASH64"),
    (ChecksumAlgorithm::XxHash3, "XXHASH3", "x-amz-checksum-xxhash3", "ChecksumXXHASH3"),
    (ChecksumAlgorithm::XxHash128, "XXHASH128", "x-amz-checksum-xxhash128", "ChecksumXXHASH128"),
];

fn row(
    algorithm: ChecksumAlgorithm,
) -> &'static (ChecksumAlgorithm, &'static str, &'static str, &'static str) {
    // the table has a row for each variant, in the order of the variants
    &ALL[algorithm as usize]
}

/// `CRC32`
pub(crate) fn name(algorithm: ChecksumAlgorithm) -> &'static str {
    row(algorithm).1
}

/// `x-amz-checksum-crc32`
pub(crate) fn header(algorithm: ChecksumAlgorithm) -> &'static str {
    row(algorithm).2
}

/// `ChecksumCRC32`
pub(crate) fn element(algorithm: ChecksumAlgorithm) -> &'static str {
    row(algorithm).3
}

/// The algorithm that a header or element value names.
pub(crate) fn parse_name(text: &str) -> S3Result<ChecksumAlgorithm> {
    ALL.iter().find(|row| row.1.eq_ignore_ascii_case(text)).map(|row| row.0).ok_or_else(|| {
        S3Error::new(Code::InvalidRequest, format!("'{text}' is not a checksum algorithm"))
    })
}

/// The algorithm whose header this is.
pub(crate) fn of_header(header: &str) -> Option<ChecksumAlgorithm> {
    ALL.iter().find(|row| row.2 == header).map(|row| row.0)
}

/// How many bytes a value has.
pub(crate) fn length(algorithm: ChecksumAlgorithm) -> usize {
    match algorithm {
        ChecksumAlgorithm::Crc32 | ChecksumAlgorithm::Crc32c => 4,
        ChecksumAlgorithm::Crc64Nvme | ChecksumAlgorithm::XxHash64 | ChecksumAlgorithm::XxHash3 => {
            8
        }
        ChecksumAlgorithm::Md5 | ChecksumAlgorithm::XxHash128 => 16,
        ChecksumAlgorithm::Sha1 => 20,
        ChecksumAlgorithm::Sha256 => 32,
        ChecksumAlgorithm::Sha512 => 64,
    }
}

/// `FULL_OBJECT`
pub(crate) fn kind_name(kind: ChecksumType) -> &'static str {
    match kind {
        ChecksumType::FullObject => "FULL_OBJECT",
        ChecksumType::Composite => "COMPOSITE",
    }
}

/// The type that a header or element value names.
pub(crate) fn parse_kind(text: &str) -> S3Result<ChecksumType> {
    match text {
        "FULL_OBJECT" => Ok(ChecksumType::FullObject),
        "COMPOSITE" => Ok(ChecksumType::Composite),
        other => Err(S3Error::new(
            Code::InvalidRequest,
            format!("'{other}' is not a checksum type: FULL_OBJECT or COMPOSITE is expected"),
        )),
    }
}

/// The value as it is written; the checksum of parts ends in their number.
pub(crate) fn encode(checksum: &Checksum, parts: usize) -> String {
    let text = STANDARD.encode(&checksum.value);
    match checksum.kind {
        ChecksumType::Composite if parts > 0 => format!("{text}-{parts}"),
        ChecksumType::Composite | ChecksumType::FullObject => text,
    }
}

/// The bytes of a value that a client gave.
pub(crate) fn decode(algorithm: ChecksumAlgorithm, text: &str) -> S3Result<Bytes> {
    let (header, length) = (header(algorithm), length(algorithm));
    let bad = |code| S3Error::new(code, format!("{header} must be {length} bytes in base64"));
    let bytes = STANDARD.decode(text).map_err(|_| bad(Code::BadDigest))?;
    if bytes.len() == length { Ok(bytes.into()) } else { Err(bad(Code::InvalidRequest)) }
}

/// Computes a checksum while the bytes pass.
pub(crate) struct Hasher {
    algorithm: ChecksumAlgorithm,
    state: State,
}

enum State {
    Crc(Box<crc_fast::Digest>),
    Crc64(u64),
    Sha(Box<digest::Context>),
    Md5(Box<Md5>),
    XxHash64(Box<Xxh64>),
    XxHash3(Box<Xxh3Default>),
    XxHash128(Box<Xxh3Default>),
}

/// The reflected polynomial of a CRC. `None` for hash functions, whose part checksums cannot be
/// combined into a full-object checksum.
pub(crate) fn crc(algorithm: ChecksumAlgorithm) -> Option<u64> {
    match algorithm {
        ChecksumAlgorithm::Crc32 => Some(0xedb8_8320),
        ChecksumAlgorithm::Crc32c => Some(0x82f6_3b78),
        ChecksumAlgorithm::Crc64Nvme => Some(0x9a6c_9329_ac4b_c9b5),
        _ => None,
    }
}

impl Hasher {
    pub(crate) fn new(algorithm: ChecksumAlgorithm) -> Self {
        let crc = |crc| State::Crc(Box::new(crc_fast::Digest::new(crc)));
        let sha = |sha| State::Sha(Box::new(digest::Context::new(sha)));
        let state = match algorithm {
            ChecksumAlgorithm::Crc32 => crc(CrcAlgorithm::Crc32IsoHdlc),
            ChecksumAlgorithm::Crc32c => crc(CrcAlgorithm::Crc32Iscsi),
            ChecksumAlgorithm::Crc64Nvme => State::Crc64(0),
            ChecksumAlgorithm::Sha1 => sha(&SHA1_FOR_LEGACY_USE_ONLY),
            ChecksumAlgorithm::Sha256 => sha(&SHA256),
            ChecksumAlgorithm::Sha512 => sha(&SHA512),
            ChecksumAlgorithm::Md5 => State::Md5(Box::default()),
            ChecksumAlgorithm::XxHash64 => State::XxHash64(Box::default()),
            ChecksumAlgorithm::XxHash3 => State::XxHash3(Box::default()),
            ChecksumAlgorithm::XxHash128 => State::XxHash128(Box::default()),
        };
        Self { algorithm, state }
    }

    pub(crate) fn algorithm(&self) -> ChecksumAlgorithm {
        self.algorithm
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match &mut self.state {
            State::Crc(digest) => crc_fast::Digest::update(digest, bytes),
            State::Crc64(crc) => *crc = ashlar_crc::crc64(*crc, bytes),
            State::Sha(hash) => hash.update(bytes),
            State::Md5(hash) => hash.update(bytes),
            State::XxHash64(hash) => hash.update(bytes),
            State::XxHash3(hash) | State::XxHash128(hash) => hash.update(bytes),
        }
    }

    pub(crate) fn finish(self) -> Checksum {
        let Self { algorithm, state } = self;
        let value = match state {
            State::Crc(digest) => crc_bytes(algorithm, crc_fast::Digest::finalize(&digest)),
            State::Crc64(crc) => crc_bytes(algorithm, crc),
            State::Sha(hash) => Bytes::copy_from_slice(hash.finish().as_ref()),
            State::Md5(hash) => Bytes::copy_from_slice(&hash.finalize()),
            State::XxHash64(hash) => Bytes::copy_from_slice(&hash.digest().to_be_bytes()),
            State::XxHash3(hash) => Bytes::copy_from_slice(&hash.digest().to_be_bytes()),
            State::XxHash128(hash) => Bytes::copy_from_slice(&hash.digest128().to_be_bytes()),
        };
        Checksum { algorithm, kind: ChecksumType::FullObject, value }
    }
}

/// The last bytes of a CRC, big endian.
fn crc_bytes(algorithm: ChecksumAlgorithm, value: u64) -> Bytes {
    let bytes = value.to_be_bytes();
    Bytes::copy_from_slice(&bytes[bytes.len() - length(algorithm)..])
}

fn crc_value(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |value, byte| (value << 8) | u64::from(*byte))
}

/// The checksum of an object from those of its parts (value and length), or `None` where the kind has no such rule.
pub(crate) fn of_parts(
    algorithm: ChecksumAlgorithm,
    kind: ChecksumType,
    parts: &[(Bytes, u64)],
) -> Option<Checksum> {
    let value = match (kind, crc(algorithm)) {
        (ChecksumType::Composite, _) => {
            let mut hasher = Hasher::new(algorithm);
            parts.iter().for_each(|(value, _)| hasher.update(value));
            hasher.finish().value
        }
        (ChecksumType::FullObject, Some(polynomial)) => {
            let combine = |sum, (value, bytes): &(Bytes, u64)| {
                shift(polynomial, sum, *bytes) ^ crc_value(value)
            };
            crc_bytes(algorithm, parts.iter().fold(0, combine))
        }
        (ChecksumType::FullObject, None) => return None,
    };
    Some(Checksum { algorithm, kind, value })
}

/// Multiplies a CRC by x^(8 * bytes). `crc_fast::checksum_combine` squares bit matrices for this,
/// which is too slow for 10,000 parts.
fn shift(polynomial: u64, mut sum: u64, mut bytes: u64) -> u64 {
    // In reflected form, the highest bit is the constant term.
    let highest = polynomial.ilog2();
    let multiply = |left: u64, mut right: u64| {
        let mut product = 0;
        for bit in (0..=highest).rev() {
            product ^= right * ((left >> bit) & 1);
            right = (right >> 1) ^ (polynomial * (right & 1));
        }
        product
    };
    let mut power = 1 << (highest - 8);
    while bytes > 0 {
        if bytes & 1 == 1 {
            sum = multiply(power, sum);
        }
        power = multiply(power, power);
        bytes >>= 1;
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn whole(algorithm: ChecksumAlgorithm, bytes: &[u8]) -> Checksum {
        let mut hasher = Hasher::new(algorithm);
        hasher.update(bytes);
        hasher.finish()
    }

    #[test]
    fn the_check_values_of_the_catalogues() {
        let expect = [
            (ChecksumAlgorithm::Crc32, "y/Q5Jg=="),
            (ChecksumAlgorithm::Crc32c, "4waSgw=="),
            (ChecksumAlgorithm::Crc64Nvme, "rosUhgp5mIg="),
            (ChecksumAlgorithm::Sha1, "98O8HYCOBHMq32eZZczDTKeuNEE="),
            (ChecksumAlgorithm::Sha256, "FeKw08M4keuw8e9gnsQZQgwg4yDOlMZfvIwzEkSOsiU="),
        ];
        for (algorithm, text) in expect {
            assert_eq!(row(algorithm).0, algorithm);
            assert_eq!(encode(&whole(algorithm, b"123456789"), 0), text, "{algorithm:?}");
        }
    }

    proptest! {
        #[test]
        fn full_object_crcs_of_parts_are_those_of_the_whole(
            parts in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..300), 0..6),
        ) {
            for algorithm in [ChecksumAlgorithm::Crc32, ChecksumAlgorithm::Crc32c, ChecksumAlgorithm::Crc64Nvme] {
                let sums: Vec<_> =
                    parts.iter().map(|part| (whole(algorithm, part).value, part.len() as u64)).collect();
                let combined = of_parts(algorithm, ChecksumType::FullObject, &sums);
                prop_assert_eq!(combined, Some(whole(algorithm, &parts.concat())));
            }
        }
    }
}
