//! Parses buckets and paths in buckets. Both may be written as `s3://` URLs.

use clap::Arg;

const SCHEME: &str = "s3://";

/// Parses every argument whose placeholder is `BUCKET` with [`bucket`].
pub(super) fn accept_bucket_url(arg: Arg) -> Arg {
    match arg.get_value_names() {
        Some([name]) if name == "BUCKET" => arg.value_parser(bucket),
        _ => arg,
    }
}

/// Returns the name in `BUCKET` or `s3://BUCKET`. The cluster validates the name itself.
fn bucket(text: &str) -> Result<String, String> {
    match split(&path(text)?) {
        (bucket, None) => Ok(bucket.to_owned()),
        (bucket, Some(key)) => Err(format!(
            "expected only a bucket, such as {SCHEME}{bucket}, without the key or prefix {key:?}; if the command takes one, use its --key or --prefix"
        )),
    }
}

/// Returns `BUCKET` or `BUCKET/KEY` for an `s3://` URL, and any other text unchanged.
pub(super) fn path(text: &str) -> Result<String, String> {
    let Some(path) = text.strip_prefix(SCHEME) else { return Ok(text.to_owned()) };
    match split(path) {
        ("", _) => Err(format!("expected a bucket name after {SCHEME}")),
        (bucket, None) => Ok(bucket.to_owned()),
        _ => Ok(path.to_owned()),
    }
}

/// Splits a path into its bucket and, unless it is empty, its key or prefix.
pub(super) fn split(path: &str) -> (&str, Option<&str>) {
    let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
    (bucket, Some(key).filter(|key| !key.is_empty()))
}

/// Parses `TARGET[/BUCKET]`. An `s3://` URL would name no target.
pub(super) fn destination(text: &str) -> Result<String, &'static str> {
    if text.starts_with(SCHEME) {
        return Err("expected TARGET/BUCKET, with a target from `ashlar target ls`");
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parser::parsed;

    const TAKE_BUCKET: [&str; 9] = [
        "bucket quota @ 1G",
        "bucket restore @ --at old",
        "bucket snapshot create @ old",
        "inventory ls @",
        "replication compare @",
        "site merge @",
        "trace --bucket @",
        "range split --bucket @ --key k",
        "migrate plan http://minio --source-access-key k --bucket @",
    ];
    const TAKE_PATH: [&str; 6] = [
        "find @",
        "watch @",
        "bucket log @",
        "bucket restore other --at old --to @",
        "key create app --read --bucket @",
        "policy explain s3:GetObject @ --anonymous",
    ];

    fn with(line: &str, place: &str) -> Result<String, String> {
        parsed(&line.replace('@', place))
    }

    #[test]
    fn a_url_means_the_same_as_a_name() {
        for line in TAKE_BUCKET.into_iter().chain(TAKE_PATH) {
            for url in ["s3://photos", "s3://photos/"] {
                assert_eq!(with(line, url).unwrap(), with(line, "photos").unwrap());
            }
            assert!(with(line, "s3://").unwrap_err().contains("expected a bucket name"));
        }
        for line in TAKE_PATH {
            assert_eq!(with(line, "s3://photos/a/").unwrap(), with(line, "photos/a/").unwrap());
        }
    }

    #[test]
    fn a_key_is_refused_where_only_a_bucket_is_allowed() {
        for line in TAKE_BUCKET {
            for place in ["s3://photos/a", "photos/a"] {
                let error = with(line, place).unwrap_err();
                assert!(error.contains("expected only a bucket, such as s3://photos,"), "{error}");
            }
        }
    }

    #[test]
    fn the_slashes_of_a_key_are_kept() {
        assert_eq!(split(&path("s3://photos//a//").unwrap()), ("photos", Some("/a//")));
    }

    #[test]
    fn a_destination_needs_a_target() {
        assert!(parsed("replication add photos s3://copy").unwrap_err().contains("TARGET/BUCKET"));
    }
}
