//! Parses distinguished names (RFC 4514), and compares their values with `caseIgnoreMatch` (RFC 4518).

use std::collections::BTreeSet;
use stringprep::tables::{case_fold_for_nfkc, x520_mapped_to_nothing, x520_mapped_to_space};
use unicode_normalization::UnicodeNormalization as _;

const SEPARATORS: [char; 3] = [',', '+', '='];
/// The attribute types of RFC 4514, section 3, with their long names and OIDs.
const ALIASES: [[&str; 3]; 9] = [
    ["c", "countryname", "2.5.4.6"],
    ["cn", "commonname", "2.5.4.3"],
    ["dc", "domaincomponent", "0.9.2342.19200300.100.1.25"],
    ["l", "localityname", "2.5.4.7"],
    ["o", "organizationname", "2.5.4.10"],
    ["ou", "organizationalunitname", "2.5.4.11"],
    ["st", "stateorprovincename", "2.5.4.8"],
    ["street", "streetaddress", "2.5.4.9"],
    ["uid", "userid", "0.9.2342.19200300.100.1.1"],
];

/// The normalised types and values of each component.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dn(Vec<BTreeSet<(String, Vec<u8>)>>);

impl Dn {
    /// Returns `None` if `text` is not a distinguished name.
    pub fn parse(mut text: &str) -> Option<Self> {
        let (mut components, mut attributes) = (Vec::new(), BTreeSet::new());
        loop {
            let (kind, rest) = text.split_once('=')?;
            let mut bytes = rest.bytes();
            let (value, separator) = value(&mut bytes).filter(|_| is_attribute(kind.trim()))?;
            let prepared = str::from_utf8(&value).map(|value| prepare(value).into_bytes());
            attributes.insert((short_name(kind.trim()), prepared.unwrap_or(value)));
            if separator != Some(b'+') {
                components.push(std::mem::take(&mut attributes));
            }
            if separator.is_none() {
                return Some(Self(components));
            }
            text = rest.get(rest.len() - bytes.len()..)?;
        }
    }
}

/// Whether `text` has the form of an attribute's name or OID.
pub fn is_attribute(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
}

fn value(bytes: &mut impl Iterator<Item = u8>) -> Option<(Vec<u8>, Option<u8>)> {
    let mut value = Vec::new();
    let digit = |byte| char::from(byte).to_digit(16);
    loop {
        let next = bytes.next();
        let byte = match next {
            None | Some(b',' | b'+') => return Some((value, next)),
            Some(b'\\') => match bytes.next()? {
                high if high.is_ascii_hexdigit() => {
                    u8::try_from(digit(high)? * 16 + digit(bytes.next()?)?).ok()?
                }
                literal => literal,
            },
            Some(byte) => byte,
        };
        value.push(byte);
    }
}

fn short_name(kind: &str) -> String {
    let kind = kind.to_ascii_lowercase();
    let names = ALIASES.iter().find(|names| names.contains(&kind.as_str()));
    names.map_or(kind, |names| names[0].to_owned())
}

fn prepare(value: &str) -> String {
    fold(value).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Prepares a part of a name, such as the text between two wildcards. Escapes and attribute types are not resolved.
pub(crate) fn prepare_part(text: &str) -> String {
    let mut prepared = String::new();
    for character in fold(text).chars() {
        if SEPARATORS.contains(&character) && prepared.ends_with(' ') {
            prepared.pop();
        }
        if character != ' ' || !(prepared.ends_with(' ') || prepared.ends_with(SEPARATORS)) {
            prepared.push(character);
        }
    }
    prepared
}

/// Keeps the characters that the RFC prohibits, because a group that matched nothing would lose its `Deny`.
fn fold(value: &str) -> String {
    value
        .chars()
        .filter(|&c| !x520_mapped_to_nothing(c) && !is_format_control(c))
        .map(|c| if x520_mapped_to_space(c) { ' ' } else { c })
        // The RFC's table lacks the letters that were added after Unicode 3.2.
        .flat_map(char::to_lowercase)
        .flat_map(case_fold_for_nfkc)
        .nfkc()
        .collect()
}

/// The characters that RFC 4518, section 2.2, removes in addition to those in the library's table.
fn is_format_control(c: char) -> bool {
    matches!(
        u32::from(c),
        0x6dd | 0x70f | 0x180e | 0x200c..=0x200f | 0x202a..=0x202e | 0x2060..=0x2063
            | 0x206a..=0x206f | 0xfeff | 0xfff9..=0xfffb | 0x1d173..=0x1d17a | 0xe0001
            | 0xe0020..=0xe007f
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_prepared_as_in_rfc_4518() {
        for (one, other) in [
            ("cn=ärzte", "cn=Ärzte"),
            ("cn=ärzte", r"cn=\C3\84RZTE"),
            ("cn=ärzte", "cn=A\u{308}rzte"),
            ("cn=straße", "cn=STRASSE"),
            ("cn=straße", "cn=STRAẞE"),
            ("cn=οδος", "cn=ΟΔΟΣ"),
            ("cn=office", "cn=Ｏﬃce"),
            ("cn=a b", "cn=\\ a \u{a0}\tb\\20"),
            ("cn=ab", "cn=a\u{ad}\u{200e}b"),
            ("cn=a🙂", "cn=A🙂"),
            ("cn=a+ou=b,dc=c", "2.5.4.11=b+commonName=a,dc=c"),
        ] {
            assert_eq!(Dn::parse(one).unwrap(), Dn::parse(other).unwrap(), "{other}");
        }
        for (one, other) in [("cn=a b", "cn=ab"), (r"cn=\fe", r"cn=\ff"), ("o=a，o=b", "o=a,o=b")]
        {
            assert_ne!(Dn::parse(one).unwrap(), Dn::parse(other).unwrap(), "{other}");
        }
    }

    #[test]
    fn spelling_is_ignored_but_structure_is_not() {
        let dn = |text| Dn::parse(text).unwrap();
        assert_eq!(dn(r" CN = Doe\, René , DC=org"), dn(r"cn=doe\2C ren\c3\a9,dc=org"));
        for other in [r"cn=a\,dc=b", "cn=a+dc=b", "cn=ä,dc=b", "dc=b,cn=a", "cn=a"] {
            assert_ne!(dn("cn=a,dc=b"), dn(other));
        }
        for bad in ["", "admins", "cn=a,", "cn=a,b,dc=c", r"cn=a\", r"cn=\2x"] {
            assert_eq!(Dn::parse(bad), None, "{bad}");
        }
    }
}
