//! What the prefix and suffix of a rule mean in S3 and in MinIO. Part of apply: a change needs a new apply version.

use crate::search::{Pattern, PatternError};

/// MinIO's meaning: `*` stands for any text, and `?` for one character. Every other character is literal.
pub fn wildcard_filter(prefix: &str, suffix: &str) -> Result<Pattern, PatternError> {
    Pattern::new(&format!("{prefix}*{suffix}").replace('\\', r"\\"), false)
}

/// S3's meaning: `+` is a space, and `%XX` a byte. Any other `%` is literal.
pub(super) fn url_decoded(text: &str) -> Vec<u8> {
    let (mut rest, mut decoded) = (text.as_bytes(), Vec::with_capacity(text.len()));
    while let Some((&first, tail)) = rest.split_first() {
        let mut byte = [if first == b'+' { b' ' } else { first }];
        rest = match tail.split_at_checked(2) {
            Some((digits, after))
                if first == b'%' && hex::decode_to_slice(digits, &mut byte).is_ok() =>
            {
                after
            }
            _ => tail,
        };
        decoded.push(byte[0]);
    }
    decoded
}

#[cfg(test)]
mod tests {
    use crate::notification::Rule;

    const S3: &str = "arn:aws:sqs:::t";
    const MINIO: &str = "arn:minio:sqs::t:webhook";

    fn rule(arn: &str, prefix: &str, suffix: &str) -> Rule {
        Rule { arn: arn.into(), prefix: prefix.into(), suffix: suffix.into(), ..Rule::default() }
    }

    #[test]
    fn a_filter_means_what_it_means_in_the_store_of_the_arn() {
        for (arn, prefix, suffix, selected, other) in [
            (S3, "year%3D2026/", "", "year=2026/a", "year%3D2026/a"),
            (S3, "year=2026/", "", "year=2026/a", "year=2027/a"),
            (S3, "a+b%2b", "%C3%A9", "a b+\u{e9}", "a+b+\u{e9}"),
            (S3, "%2525%zz", "%", "%25%zz%", "%%zz%"),
            (S3, "a?", "%2A", "a?*", "ab*"),
            (MINIO, "", "*.jpg", "a/b.jpg", "a/b.jpeg"),
            (MINIO, "users/*/in/", ".???", "users/a/b/in/c.png", "users/a/out/c.png"),
            (MINIO, r"a\*", "", r"a\b", "a*"),
            (MINIO, "a+%3D", "", "a+%3D", "a ="),
        ] {
            let rule = rule(arn, prefix, suffix).without_literal_match();
            let results = [selected, other].map(|key| rule.selects_key(key.as_bytes()));
            assert_eq!(results, [true, false], "{rule:?}");
        }
    }

    #[test]
    fn a_rule_of_an_earlier_release_also_selects_the_keys_that_it_did() {
        let rule = rule(S3, "c++%3D", "");
        let results = ["c++%3D", "c  =", "c"].map(|key| rule.selects_key(key.as_bytes()));
        assert_eq!(results, [true, true, false]);
    }
}
