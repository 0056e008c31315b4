//! Compares distinguished names (RFC 4514), ignoring ASCII case, the form of escapes and spaces around separators.

/// Each attribute's type and value, and the separator that follows it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dn(Vec<(String, Vec<u8>, Option<u8>)>);

impl Dn {
    pub(super) fn parse(mut text: &str) -> Option<Self> {
        let mut attributes = Vec::new();
        loop {
            let (kind, rest) = text.split_once('=')?;
            let mut bytes = rest.trim_ascii_start().bytes();
            let (value, separator) = value(&mut bytes).filter(|_| is_attribute(kind.trim()))?;
            attributes.push((kind.trim().to_ascii_lowercase(), value, separator));
            if separator.is_none() {
                return Some(Self(attributes));
            }
            text = rest.get(rest.len() - bytes.len()..)?;
        }
    }
}

/// Whether `text` has the form of an attribute's name or OID.
pub(super) fn is_attribute(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
}

fn value(bytes: &mut impl Iterator<Item = u8>) -> Option<(Vec<u8>, Option<u8>)> {
    let (mut value, mut length) = (Vec::new(), 0);
    let digit = |byte| char::from(byte).to_digit(16);
    loop {
        let next = bytes.next();
        value.push(match next {
            None | Some(b',' | b'+') => return Some((value[..length].to_ascii_lowercase(), next)),
            Some(b'\\') => match bytes.next()? {
                high if high.is_ascii_hexdigit() => {
                    u8::try_from(digit(high)? * 16 + digit(bytes.next()?)?).ok()?
                }
                literal => literal,
            },
            Some(byte) => byte,
        });
        if next != Some(b' ') {
            length = value.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spelling_is_ignored_but_structure_is_not() {
        let dn = |text| Dn::parse(text).unwrap();
        assert_eq!(dn(r" CN = Doe\, René , DC=org"), dn(r"cn=doe\2C ren\c3\a9,dc=org"));
        for other in [r"cn=a\,dc=b", "cn=a+dc=b", r"cn=a\ ,dc=b", "cn=a"] {
            assert_ne!(dn("cn=a,dc=b"), dn(other));
        }
        for bad in ["", "admins", "cn=a,", "cn=a,b,dc=c", r"cn=a\", r"cn=\2x"] {
            assert_eq!(Dn::parse(bad), None, "{bad}");
        }
    }
}
